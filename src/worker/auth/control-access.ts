/** Decides which clients may call each method of the worker's control port. */
import { WeirError } from "../../lib/errors.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import type { CallContext, CallOutcome } from "../../rpc/tcp/calls.ts";
import type { AuditLog } from "../../security/audit-log.ts";
import { hasRole, type Principal } from "../../security/principal.ts";

/**
 * Returns whether a client may see the tier directories and attempt short-circuit I/O. The client
 * must still prove local access by reading a random value from a file in a tier, which only the
 * worker's uid and root can do.
 */
export function maySeeTiers(principal: Principal): boolean {
  if (principal.kind === "token" && principal.uid === process.geteuid?.())
    return isClient(principal);
  return hasRole(principal, "mount", "gateway", "admin");
}

function isClient(principal: Principal): boolean {
  return hasRole(principal, "mount", "gateway", "admin", "user", "read-only");
}

function isAdmin(principal: Principal): boolean {
  return hasRole(principal, "admin");
}

const rules: Record<keyof typeof workerApi, (principal: Principal) => boolean> = {
  // Any client may call the next three methods. Their handlers apply further limits to ordinary
  // users.
  tiers: isClient,
  status: isClient,
  syncBlockFiles: isClient,
  proveLocal: maySeeTiers,
  locatePages: maySeeTiers,
  verifyBlock: maySeeTiers,
  touchPages: maySeeTiers,
  renewLeases: maySeeTiers,
  openWhole: maySeeTiers,
  closeWhole: maySeeTiers,
  beginBlockFile: maySeeTiers,
  growBlockFile: maySeeTiers,
  flushBlockFile: maySeeTiers,
  put: maySeeTiers,
  endBlockFile: maySeeTiers,
  readUnclaimed: isAdmin,
  discardUnclaimed: isAdmin,
  processInfo: isAdmin,
  processCredentials: isAdmin,
  processConfig: isAdmin,
  processLogs: isAdmin,
  processMetrics: isAdmin,
  setLogLevel: isAdmin,
  auditTail: isAdmin,
};

/**
 * The RPC methods that let a local client read block files directly. They reveal no paths until the
 * client has proved its access by reading a random value from a tier directory.
 */
const readMethods = new Set<string>([
  "proveLocal",
  "locatePages",
  "verifyBlock",
  "touchPages",
] satisfies (keyof typeof workerApi)[]);

/** Like `authorizeControl`, but lets any user attempt short-circuit reads. */
export function authorizeContainerReads<Q>(method: string, request: Q, context: CallContext): Q {
  if (readMethods.has(method) && isClient(context.principal)) return request;
  return authorizeControl(method, request, context);
}

/** Returns the request if the client may call the method. @throws WeirError `NotPermitted` */
export function authorizeControl<Q>(method: string, request: Q, { principal }: CallContext): Q {
  if (Object.hasOwn(rules, method) && rules[method as keyof typeof rules](principal))
    return request;
  throw new WeirError(
    "NotPermitted",
    `Cannot call "${method}" on a worker: the role "${principal.role}" does not allow it`,
  );
}

const auditedMethods = new Set<string>([
  "setLogLevel",
  "readUnclaimed",
  "discardUnclaimed",
] satisfies (keyof typeof workerApi)[]);

/** Writes denied calls, log level changes and the fate of unclaimed data to the audit log. */
export function auditControl(audit: AuditLog, call: CallOutcome): void {
  const { principal, peer, method: operation, request, result } = call;
  audit.recordIfDenied({ principal, peer, operation }, result);
  if (!auditedMethods.has(operation) || result instanceof WeirError) return;
  const details = () => ({ target: { ...(request as object) } });
  audit.record("admin", { principal, peer, operation, result: "ok", details });
}

/**
 * Authorizes every call to a master by role (roles.ts), and sets the request's `caller`.
 *
 * Invariants
 * 1. Behind the gate, a request without a caller comes from a file superuser: an admin, a worker,
 *    or root on a trusted mount. That does not imply the right to administer the cluster.
 * 2. A token that is not an admin's acts as its own user, whichever caller the request claims.
 */
import { WeirError } from "../../lib/errors.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import type { Caller } from "../../rpc/protocol/namespace.ts";
import type { Principal } from "../../security/principal.ts";
import type { Identities } from "./identities.ts";
import { type Roles, rolesOfCommand, rolesOfMethod } from "./roles.ts";

interface GatedFields {
  readonly caller?: Caller;
  readonly commands?: readonly ClientCommand[];
}

/** Returns the request to execute. @throws WeirError `NotPermitted` */
export function authorize<Q>(
  identities: Identities,
  principal: Principal,
  method: string,
  received: Q,
): Q {
  const request = withCaller(identities, principal, received);
  if (principal.kind === "insecure") return request;
  const { caller, commands = [] } = request as GatedFields;
  const role = principal.role === "admin" && caller !== undefined ? "user" : principal.role;
  requireRole(role, rolesOfMethod(method), method);
  for (const command of commands) requireRole(role, rolesOfCommand(command), command.kind);
  return request;
}

function withCaller<Q>(identities: Identities, principal: Principal, request: Q): Q {
  if (principal.kind !== "token" || principal.role === "admin") {
    return identities.identified(request);
  }
  const { uid, gid, groups } = principal;
  return { ...request, caller: { uid, gid, groups }, isUntrusted: true };
}

function requireRole(role: Principal["role"], allowed: Roles, operation: string): void {
  if (allowed.includes(role)) return;
  throw new WeirError(
    "NotPermitted",
    `Cannot run "${operation}" with the role ${role}: it requires ${allowed.join(" or ")}`,
  );
}

/**
 * Authorizes every call to a master by role (roles.ts), and sets the request's `caller`: the uid
 * and groups used for file permission checks.
 *
 * Invariants
 * 1. After authorization, no `caller` field is empty. The superuser, who bypasses file permissions,
 *    is an admin, a server, or root on a trusted mount. Bypassing file permissions does not imply
 *    the right to administer the cluster. A mount or gateway that names no user is anonymous.
 * 2. A request with a non-admin token always runs as the token's user, whichever caller it claims.
 * 3. An S3 access key allows only the calls that both its user and a gateway may make.
 */
import { WeirError } from "../../lib/errors.ts";
import { callerOfUser } from "../../rpc/inode-rules/access.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import { isAccessKey, ordinaryUserOf, type Principal } from "../../security/principal.ts";
import type { Identities } from "./identities.ts";
import { type Roles, users } from "../state/access/roles.ts";
import { rolesOfMethod } from "./roles.ts";
import { rolesOfCommand } from "../state/command-table.ts";

const superusers: Roles = ["admin", "master", "worker"];

interface GatedFields {
  readonly caller: Actor;
  readonly commands?: readonly ClientCommand[];
  readonly keep?: unknown;
}

/**
 * Checks that the principal's role allows the request, and returns the request with its effective
 * caller. @throws WeirError `NotPermitted` if the role does not allow it
 */
export function authorize<Q>(
  identities: Identities,
  principal: Principal,
  method: string,
  received: Q,
): Q {
  const request = withCaller(identities, principal, received);
  if (principal.kind === "insecure") return request;
  const { caller, commands = [] } = request as GatedFields;
  const role = principal.role === "admin" && caller !== "superuser" ? "user" : principal.role;
  requireAllowed(role, method, request as GatedFields);
  if (isAccessKey(principal)) requireAllowed("gateway", method, request as GatedFields);
  for (const each of commands) if (each.kind === "addUser") identities.checkNewUser(each.user);
  return request;
}

function requireAllowed(
  role: Principal["role"],
  method: string,
  { commands = [], keep }: GatedFields,
): void {
  requireRole(role, rolesOfMethod(method), method);
  if (method === "resolveFiles" && keep === "load") requireRole(role, users, "load");
  for (const command of commands) requireRole(role, rolesOfCommand(command), command.kind);
}

function withCaller<Q>(identities: Identities, principal: Principal, request: Q): Q {
  // Modify the request in place, which is safe because nothing else refers to it yet. Copying the
  // object would make later field accesses slower in V8.
  const fields = request as { caller?: Actor; isUntrusted?: boolean };
  const user = ordinaryUserOf(principal);
  if (user !== undefined) {
    fields.caller = callerOfUser(user, fields.caller);
    fields.isUntrusted = true;
  } else if (typeof fields.caller === "object") {
    return identities.identified(request, fields.caller);
  } else if (superusers.includes(principal.role)) fields.caller = "superuser";
  else if ("caller" in fields) fields.caller = identities.anonymous;
  return request;
}

function requireRole(role: Principal["role"], allowed: Roles, operation: string): void {
  if (allowed.includes(role)) return;
  throw new WeirError(
    "NotPermitted",
    `Cannot run "${operation}" with the role ${role}: it requires ${allowed.join(" or ")}`,
  );
}

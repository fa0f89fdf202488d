/** The caller's identity, for requests and client-side permission checks. */
import type { SecurityConfig } from "../lib/config/config.ts";
import { callerOfUser, isMember, mayAccess } from "../rpc/inode-rules/access.ts";
import { type Actor, type Caller, type FileStatus, uidOf } from "../rpc/protocol/namespace.ts";
import { WeirError } from "../lib/errors.ts";
import { signOnPrefix } from "../security/principal.ts";
import type { Credentials, TokenUser } from "../security/tls/credentials.ts";

/** The user of this process, by its effective ids. */
export function processCaller(): Caller {
  const uid = process.geteuid?.() ?? 0;
  const gid = process.getegid?.() ?? 0;
  const groups = (process.getgroups?.() ?? []).filter((each) => each !== gid);
  return { uid, gid, groups };
}

/** Returns the user behind a caller. For the superuser, that is the token's user, or else this process's. */
export function personOf(caller: Actor, credentials: Credentials | undefined) {
  const { uid, gid } = caller === "superuser" ? (credentials?.user ?? processCaller()) : caller;
  return { uid, gid };
}

/** Returns the identity to use when the client's options specify none. */
export function defaultCaller(credentials: Credentials | undefined): Actor {
  const user = credentials?.user;
  if ((user ?? credentials)?.role === "admin") return "superuser";
  return user === undefined ? processCaller() : callerOfUser(user);
}

/**
 * Checks that the credential allows acting as the user `wanted`, and returns the identity to use.
 * @throws WeirError `NotPermitted` if the token belongs to a different user who is not an admin
 */
export function permittedCaller(credentials: Credentials | undefined, wanted: Actor): Actor {
  const user = credentials?.user;
  if (user === undefined || user.role === "admin") return wanted;
  if (uidOf(wanted) === user.uid) return callerOfUser(user);
  throw new WeirError(
    "NotPermitted",
    `Cannot act as another user: the token belongs to "${user.name}" (uid ${user.uid}), who is not an admin`,
  );
}

/** Returns whether the masters may check other groups than those in the user's token. */
export function hasChangingGroups(user: TokenUser | undefined): boolean {
  return user !== undefined && user.role !== "admin" && user.name.startsWith(signOnPrefix);
}

/**
 * Predicts the identity that the masters will use for permission checks, or "unknown" if they
 * remap users or groups. A client-side check may use the result to allow access, but must ask the
 * masters before denying it.
 */
export function callerToMasters(
  caller: Actor,
  security: SecurityConfig,
  user?: TokenUser,
): Actor | "unknown" {
  if (user !== undefined && user.role !== "admin") return callerOfUser(user, caller);
  if (caller === "superuser") return caller;
  const { groupMapping, squash, superusers, supergroup } = security;
  if (squash !== "none" || groupMapping !== "client") return "unknown";
  const isSuperuser =
    superusers.includes(caller.uid) || (supergroup !== undefined && isMember(caller, supergroup));
  return isSuperuser ? "superuser" : caller;
}

/** Returns whether the mode grants `access`. Only the masters can evaluate an ACL, or deny access. */
export function may(caller: Actor | "unknown", status: FileStatus, access: number): boolean {
  if (caller === "superuser") return true;
  return caller !== "unknown" && status.hasAcl !== true && mayAccess(caller, status, access);
}

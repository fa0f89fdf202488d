/** The caller's identity, for requests and client-side permission checks. */
import type { SecurityConfig } from "../lib/config/config.ts";
import { isMember } from "../rpc/posix/access.ts";
import type { Caller } from "../rpc/protocol/namespace.ts";

/** The user of this process, by its effective ids. */
export function processCaller(): Caller {
  const uid = process.geteuid?.() ?? 0;
  const gid = process.getegid?.() ?? 0;
  const groups = (process.getgroups?.() ?? []).filter((each) => each !== gid);
  return { uid, gid, groups };
}

/**
 * Returns the identity that the masters will use: undefined for the superuser, "unknown" if it
 * depends on server-side mapping. Use it only to allow access; only the masters may deny it.
 */
export function callerToMasters(
  caller: Caller | undefined,
  security: SecurityConfig,
): Caller | undefined | "unknown" {
  if (caller === undefined || !security.permissionChecks) return undefined;
  const { groupMapping, squash, superusers, supergroup } = security;
  if (squash !== "none" || groupMapping !== "client") return "unknown";
  const isSuperuser =
    superusers.includes(caller.uid) || (supergroup !== undefined && isMember(caller, supergroup));
  return isSuperuser ? undefined : caller;
}

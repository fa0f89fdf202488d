/**
 * Ties each client session to the authenticated user or role that opened it. To anyone else, the
 * session appears not to exist.
 */
import type { SessionId } from "../../../lib/ids.ts";
import type { CallContext } from "../../../rpc/tcp/calls.ts";
import { isAccessKey, type Principal } from "../../../security/principal.ts";
import { type MasterParts, readBarrier } from "../context.ts";
import { sessionOf } from "../../state/core/queries.ts";
import { userOwnerPrefix } from "../../state/commands/sessions.ts";

/**
 * Returns the owner name to record in a session. The name depends only on the user or role, so the
 * session stays usable after a token or certificate is renewed. All certificates of one role have
 * the same rights and count as one owner. A user's S3 access keys are a separate owner, because
 * every gateway can use them.
 */
export function sessionOwnerOf(principal: Principal): string {
  if (principal.kind !== "token") return principal.role;
  // The uid must come last: `isVisible` recognizes a user's sessions by it.
  const scope = isAccessKey(principal) ? ":s3" : "";
  return `${userOwnerPrefix}${principal.name}${scope}:${principal.uid}`;
}

/**
 * Returns whether this master's possibly stale state shows the principal as the session's owner. A
 * true result needs no confirmation from the leader, because the owner never changes.
 */
export function isKnownOwner(parts: MasterParts, principal: Principal, id: SessionId): boolean {
  if (principal.kind === "insecure") return true;
  return sessionOf(parts.metastore, id)?.owner === sessionOwnerOf(principal);
}

/**
 * Returns whether the session exists and belongs to the caller. A session that does not exist yet
 * is refused too: ids are predictable, so another client could open that session before the request
 * is applied.
 */
export async function ownsSession(
  parts: MasterParts,
  call: CallContext,
  id: SessionId,
): Promise<boolean> {
  if (isKnownOwner(parts, call.principal, id)) return true;
  await readBarrier(parts, "linearizable", call);
  return isKnownOwner(parts, call.principal, id);
}

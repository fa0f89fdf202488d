/** Binds sessions to principals. To anyone but its owner, a session appears not to exist. */
import type { SessionId } from "../../lib/ids.ts";
import type { CallContext } from "../../rpc/transport/server.ts";
import type { Principal } from "../../security/principal.ts";
import { type MasterParts, readBarrier } from "../handlers/context.ts";
import { sessionOf } from "../state/core/queries.ts";
import { userOwnerPrefix } from "../state/sessions/commands.ts";

/**
 * Returns the owner to record in a session. It survives the renewal of a credential. Certificates
 * of one role have the same rights, so they count as one owner.
 */
export function sessionOwnerOf(principal: Principal): string {
  return principal.kind === "token"
    ? `${userOwnerPrefix}${principal.name}:${principal.uid}`
    : principal.role;
}

/** Checks the local state. True is final, because a session's owner never changes. */
export function isKnownOwner(parts: MasterParts, principal: Principal, id: SessionId): boolean {
  if (principal.kind === "insecure") return true;
  return sessionOf(parts.metastore, id)?.owner === sessionOwnerOf(principal);
}

/**
 * Returns whether the session exists and is the caller's. A missing session must be refused too:
 * ids are predictable, and it could be opened before the request is applied.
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

/**
 * Keeps a session alive while its client waits for a new token, so that the client can commit its
 * writes afterwards. The session's hold key allows nothing else.
 *
 * A revoked client is held too, because an identity provider gives the same answer for a login that
 * has merely ended as for a removed user. Its write leases yield to other writers (expiry.ts). Its
 * locks do not: a client can lose a lock safely only with its whole session, so anyone who may read
 * one locked file could destroy its writes to all others.
 */
import { WeirError } from "../../lib/errors.ts";
import type { SessionId } from "../../lib/ids.ts";
import { withTimeout } from "../../lib/abort.ts";
import { publicApi } from "../../rpc/protocol/master/logins.ts";
import type { RpcServer } from "../../rpc/tcp/server.ts";
import { hashOf } from "../auth/token-keys.ts";
import type { MasterParts } from "./context.ts";
import { execute } from "../runtime/leader-loop.ts";
import { accountOf } from "../state/access/users.ts";
import type { Account } from "../state/core/model.ts";
import type { Session } from "../state/core/records/sessions.ts";
import { isHeldAfterRevocation, sessionOf } from "../state/core/queries.ts";

export function serveSessionHolds(server: RpcServer, parts: MasterParts): void {
  const { metastore, leadership } = parts;
  const renewals = new Map<SessionId, Promise<unknown>>();
  server.handlePublic(publicApi.holdSession, async ({ session: id, holdKey }, { signal }) => {
    await parts.leader(signal);
    const session = sessionOf(metastore, id);
    const account = session?.hold && accountOf(metastore, session.hold.user);
    const nowMs = leadership.clusterTimeMs();
    if (
      session?.hold?.keyHash !== hashOf(holdKey) ||
      session.closing ||
      account === undefined ||
      account.addedAt !== session.hold.userAddedAt ||
      nowMs - (session.heldSinceMs ?? nowMs) >= session.hold.graceMs
    ) {
      throw new WeirError("SessionExpired", `${operationOn(id)}: it has ended`);
    }
    // These calls bypass the fair queues, so a flood of them must not reach the log.
    if (!renewals.has(id) && session.expiresAtMs - nowMs < 0.9 * session.timeoutMs) {
      const renewal = renew(parts, id, session, account).finally(() => renewals.delete(id));
      renewals.set(id, renewal);
    }
    await renewals.get(id);
    return {};
  });
}

async function renew(parts: MasterParts, id: SessionId, session: Session, { tokens }: Account) {
  const { token } = session.hold!;
  // Expired tokens are deleted too, so a revocation can be recognized only until the expiry.
  const isUnexpired = token !== undefined && token.expiresAtMs > parts.clock.wallMs();
  const isRevoked =
    isHeldAfterRevocation(session) || (isUnexpired && !tokens.some((each) => each.id === token.id));
  const command = { kind: "touchSessions", sessions: [id], isHold: true, isRevoked } as const;
  const hold = (signal: AbortSignal) => execute(parts.proposer, command, operationOn(id), signal);
  await withTimeout(session.timeoutMs, undefined, hold, parts.clock);
}

function operationOn(id: SessionId): string {
  return `Cannot keep session ${id} without a valid token`;
}

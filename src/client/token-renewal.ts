/**
 * Renews the expiring tokens that authorize block reads and writes on workers. A token is renewed
 * when it is used, so idle files cost nothing: before a read if it has expired by the client's clock,
 * and after a worker has rejected it, because that clock may be wrong. One renewal extends all read
 * tokens of the same owner, so the cost does not grow with the number of files.
 */
import type { BlockClient } from "../blocks/types.ts";
import { type Clock, systemClock, waitAtMost } from "../lib/clock.ts";
import { lru } from "../lib/collections/lru.ts";
import { hasCode } from "../lib/errors.ts";
import { type BlockToken, type TokenRenewal, withExtension } from "../security/block-tokens.ts";

/** Limits the write tokens and the owners of read tokens whose renewals are remembered. */
const maxRenewals = 10_000;
/** A token is renewed in the background during this last part of its lifetime. */
const earlyPart = 1 / 10;
/** How long a read waits for a renewal before it tries the token that seems to have expired. */
const renewalWaitMs = 3000;

interface Renewals {
  latest?: TokenRenewal;
  /** When `latest` expires by the client's wall clock. */
  untilMs: number;
  running?: Promise<void> | undefined;
}

/** Returns a client that renews tokens, and repeats a request once if its token is rejected. */
export function withTokenRenewal(
  client: BlockClient,
  renew: (token: BlockToken) => Promise<TokenRenewal>,
  clock: Pick<Clock, "wallMs"> = systemClock,
): BlockClient {
  const renewals = lru<string, Renewals>(maxRenewals);
  const extended = new WeakMap<BlockToken, { renewed: TokenRenewal; token: BlockToken }>();

  function latest(token: BlockToken): BlockToken {
    const renewed = renewals.get(keyOf(token))?.latest;
    if (renewed === undefined) return token;
    if (token.dataSet !== undefined) {
      const isNewer = renewed.token.expiresAtMs > token.expiresAtMs;
      return isNewer ? { ...renewed.token, grants: token.grants } : token;
    }
    if (renewed.extensionKey === undefined) return renewed.token;
    if (extended.get(token)?.renewed !== renewed)
      extended.set(token, { renewed, token: withExtension(token, renewed.extensionKey) });
    return extended.get(token)!.token;
  }

  function startRenewal(token: BlockToken): Promise<void> {
    const known = renewals.get(keyOf(token)) ?? { untilMs: 0 };
    renewals.set(keyOf(token), known);
    const run = async () => {
      const askedMs = clock.wallMs();
      known.latest = await renew(token);
      // Count from the request, or a clock that is ahead would renew the token for every read.
      known.untilMs = askedMs + lifetimeMsOf(known.latest.token);
    };
    return (known.running ??= run().finally(() => (known.running = undefined)));
  }

  async function currentToken(token: BlockToken): Promise<BlockToken> {
    const untilMs = Math.max(renewals.get(keyOf(token))?.untilMs ?? 0, token.expiresAtMs);
    const leftMs = untilMs - clock.wallMs();
    if (leftMs <= earlyPart * lifetimeMsOf(token)) {
      const renewal = startRenewal(token).catch(() => undefined);
      if (leftMs <= 0) await waitAtMost(renewalWaitMs, renewal);
    }
    return latest(token);
  }

  async function renewAfter(error: unknown, token: BlockToken | undefined): Promise<BlockToken> {
    if (token === undefined || !hasCode(error, "Unauthenticated")) throw error;
    // The shared renewal of another token fails if that one's secret has been retired.
    for (;;) {
      const isShared = renewals.get(keyOf(token))?.running !== undefined;
      try {
        await startRenewal(token);
        return latest(token);
      } catch (failure) {
        if (!isShared || !hasCode(failure, "Unauthenticated")) throw failure;
      }
    }
  }

  return {
    currentToken,
    async *read(worker, request, options) {
      let hasData = false;
      try {
        const first = { ...request, token: request.token && (await currentToken(request.token)) };
        options.signal?.throwIfAborted();
        for await (const chunk of client.read(worker, first, options)) {
          hasData = true;
          yield chunk;
        }
      } catch (error) {
        if (hasData) throw error;
        const token = await renewAfter(error, request.token);
        options.signal?.throwIfAborted();
        yield* client.read(worker, { ...request, token }, options);
      }
    },
    async openBlockFile(chain, blockFile, options) {
      try {
        return await client.openBlockFile(chain, blockFile, {
          ...options,
          token: options.token && latest(options.token),
        });
      } catch (error) {
        const token = await renewAfter(error, options.token);
        options.signal.throwIfAborted();
        return await client.openBlockFile(chain, blockFile, { ...options, token });
      }
    },
    putWhole: client.putWhole,
    close: () => client.close(),
  };
}

/** Callers keep passing the original token, because a layout or lease is never updated. */
function keyOf({ mode, owner, signature, dataSet }: BlockToken): string {
  if (dataSet !== undefined) return `${owner} ${dataSet}`;
  return mode === "read" ? owner : signature;
}

function lifetimeMsOf({ issuedAtMs, expiresAtMs }: BlockToken): number {
  return expiresAtMs - issuedAtMs;
}

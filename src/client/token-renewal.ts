/**
 * Renews the expiring tokens that authorize block reads and writes on workers. A token is renewed
 * only after a worker has rejected it, so idle files cost nothing and the client's clock does not
 * matter.
 */
import type { BlockClient } from "../blocks/types.ts";
import { hasCode } from "../lib/errors.ts";
import type { BlockToken } from "../security/block-tokens.ts";

/** Returns a client that repeats a request once, with a renewed token, if its token is rejected. */
export function withTokenRenewal(
  client: BlockClient,
  renew: (token: BlockToken) => Promise<BlockToken>,
): BlockClient {
  // Both maps are keyed by the original token, because callers keep passing that one: the token
  // stored in a layout or lease is never updated.
  const renewed = new WeakMap<BlockToken, BlockToken>();
  const renewing = new WeakMap<BlockToken, Promise<BlockToken>>();
  const latest = (token: BlockToken | undefined) => token && (renewed.get(token) ?? token);

  async function renewAfter(error: unknown, token: BlockToken | undefined): Promise<BlockToken> {
    if (token === undefined || !hasCode(error, "Unauthenticated")) throw error;
    const renewal = renewing.get(token) ?? renew(token).finally(() => renewing.delete(token));
    renewing.set(token, renewal);
    const fresh = await renewal;
    renewed.set(token, fresh);
    return fresh;
  }

  return {
    async readBatch(worker, { files, token }) {
      const read = async (token: BlockToken | undefined) =>
        (await client.readBatch?.(worker, { files, token })) ?? [];
      return read(latest(token)).catch(async (error: unknown) =>
        read(await renewAfter(error, token)),
      );
    },
    async *read(worker, request, options) {
      let hasData = false;
      try {
        const first = { ...request, token: latest(request.token) };
        for await (const chunk of client.read(worker, first, options)) {
          hasData = true;
          yield chunk;
        }
      } catch (error) {
        if (hasData) throw error;
        const token = await renewAfter(error, request.token);
        options.signal.throwIfAborted();
        yield* client.read(worker, { ...request, token }, options);
      }
    },
    async openBlockFile(chain, blockFile, options) {
      try {
        return await client.openBlockFile(chain, blockFile, {
          ...options,
          token: latest(options.token),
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

/**
 * Asks the other masters whether they have replaced an unresponsive leader. Silence alone is no
 * reason to fail over, because the leader may just be slow.
 */
import type { RpcClient } from "../tcp/client.ts";
import { masterApi } from "../protocol/master-api.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";

/** Long-poll time: how long a master waits to learn of another leader before it responds. */
const waitMs = 500;
/** Extra time allowed for the response. */
const graceMs = 500;

/**
 * Returns the address of the first leader other than `suspect` that one of `others` reports.
 * Returns undefined if the suspect responds again or there is no other master.
 */
export async function otherLeader(
  suspect: RpcClient,
  others: readonly RpcClient[],
): Promise<string | undefined> {
  const found = new AbortController();
  const { signal } = found;
  const ask = async (master: RpcClient): Promise<string | undefined> => {
    const retry = new Retry(policies.busy, { signal });
    while (suspect.isSilent && !signal.aborted) {
      try {
        const { leaderAddress } = await master.call(
          masterApi.otherLeader,
          { than: suspect.address, waitMs },
          { deadlineMs: waitMs + graceMs, signal },
        );
        if (leaderAddress !== undefined && leaderAddress !== suspect.address) return leaderAddress;
      } catch {
        await retry.pause();
      }
    }
    return undefined;
  };
  return new Promise((resolve) => {
    const asked = others.map(async (master) => {
      const address = await ask(master);
      if (address !== undefined) {
        resolve(address);
        found.abort();
      }
    });
    void Promise.all(asked).then(() => resolve(undefined));
  });
}

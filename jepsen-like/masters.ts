/** The harness's direct queries to the masters. */
import type { RpcClient } from "../src/rpc/tcp/client.ts";
import { masterApi } from "../src/rpc/protocol/master-api.ts";
import type { MasterConnection } from "../src/rpc/leader-discovery/master-connection.ts";
import { eventually } from "../test/support/eventually.ts";
import { damageIn } from "../test/support/fsck.ts";

/** Allows for freshly restarted masters on a busy machine. */
const attemptTimeoutMs = 60_000;

/** Returns the leader's name according to the first master that responds. */
export async function leaderOf(masters: MasterConnection): Promise<string | undefined> {
  for (const master of masters.each) {
    const status = await master
      .call(masterApi.status, { exact: false }, { deadlineMs: 500 })
      .catch(() => undefined);
    if (status?.leader !== undefined) return status.leader;
  }
  return undefined;
}

/**
 * Waits until every master has written a new entry to its metastore, or `hasExited` returns true.
 * @throws Error on timeout
 */
export async function untilFlushed(
  masters: MasterConnection,
  hasExited: () => boolean,
): Promise<void> {
  const limits = { deadlineMs: 2000, idempotent: true };
  let earlier: number | undefined;
  await eventually(
    "all masters to write their state",
    async () => {
      if (hasExited()) return true;
      const all = await Promise.all(
        masters.each.map((master) => master.call(masterApi.status, { exact: true }, limits)),
      );
      if (earlier !== undefined) return all.every(({ flushedIndex }) => flushedIndex > earlier!);
      await masters.call(masterApi.openSession, { clientName: "jepsen-flush" }, limits);
      earlier = Math.max(...all.map(({ flushedIndex }) => flushedIndex));
      return false;
    },
    attemptTimeoutMs,
  );
}

/**
 * Waits for the masters to catch up and returns any inconsistencies in their state. Orphaned
 * replicas are ignored, since they await garbage collection.
 * @throws Error if the masters accept no write or do not catch up
 */
export async function wrongStates(
  masters: MasterConnection,
  { mayLose }: { readonly mayLose: boolean },
): Promise<string[]> {
  const patiently = { deadlineMs: attemptTimeoutMs, idempotent: true };
  await masters.call(masterApi.openSession, { clientName: "jepsen-last" }, patiently);
  const diverging = await divergence(masters);
  // Returning workers may still be reporting their replicas.
  const backMs = performance.now() + attemptTimeoutMs / 2;
  const findingsOf = async (master: RpcClient) => {
    const found = await damageIn(master, mayLose ? ["lost", "orphan"] : ["orphan"]);
    return (performance.now() > backMs || found.every(({ check }) => check !== "lost")) && found;
  };
  // On a busy machine a request may time out in mid-response.
  const findings = await Promise.all(
    masters.each.map((master) =>
      eventually("a master to check its metadata", () => findingsOf(master), attemptTimeoutMs),
    ),
  );
  return [
    ...(diverging.length > 0 ? [`masters diverge: ${diverging.join(", ")}`] : []),
    ...findings
      .flat()
      .map(({ check, subject, is, wanted }) => `${check}: ${subject} ${is}, expected ${wanted}`),
  ];
}

/** The masters whose state differs at an equal index; empty when all agree. */
export async function divergence(masters: MasterConnection): Promise<string[]> {
  const reach = async () => {
    const all = await Promise.all(
      masters.each.map((master) =>
        master.call(masterApi.status, { exact: true }, { deadlineMs: 2000 }),
      ),
    );
    return all.every((each) => each.hashIndex === all[0]!.hashIndex) && all;
  };
  const statuses = await eventually("all masters to reach one index", reach, attemptTimeoutMs);
  return statuses
    .filter((each) => each.stateHash !== statuses[0]!.stateHash)
    .map((each) => each.nodeId);
}

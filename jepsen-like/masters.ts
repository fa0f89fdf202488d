/** What a run asks the masters themselves. */
import type { RpcClient } from "../src/rpc/transport/client.ts";
import { masterApi } from "../src/rpc/protocol/master-api.ts";
import type { MasterConnection } from "../src/rpc/discovery/master-connection.ts";
import { eventually } from "../test/support/eventually.ts";
import { damageIn } from "../test/support/fsck.ts";

/** With masters that have just come back, on a busy machine. */
const attemptTimeoutMs = 60_000;

/** Name of the present leader, as the first master has it that answers. */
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
 * What is wrong with the states of the masters, in lines, once they have caught up with each other. Copies that nothing names any more
 * are nothing wrong: they wait for their sweep.
 * @throws Error when they take no write, or do not catch up
 */
export async function wrongStates(
  masters: MasterConnection,
  { mayLose }: { readonly mayLose: boolean },
): Promise<string[]> {
  const patiently = { deadlineMs: attemptTimeoutMs, idempotent: true };
  await masters.call(masterApi.openSession, { clientName: "jepsen-last" }, patiently);
  const diverging = await divergence(masters);
  // Workers that were away may still be telling what they have.
  const backMs = performance.now() + attemptTimeoutMs / 2;
  const findingsOf = async (master: RpcClient) => {
    const found = await damageIn(master, mayLose ? ["lost", "orphan"] : ["orphan"]);
    return (performance.now() > backMs || found.every(({ check }) => check !== "lost")) && found;
  };
  // On a busy machine a master may be given up in the middle of its answer.
  const findings = await Promise.all(
    masters.each.map((master) =>
      eventually("a master to look through its state", () => findingsOf(master), attemptTimeoutMs),
    ),
  );
  return [
    ...(diverging.length > 0 ? [`masters diverge: ${diverging.join(", ")}`] : []),
    ...findings
      .flat()
      .map(({ check, subject, is, wanted }) => `${check}: ${subject} ${is}, wanted ${wanted}`),
  ];
}

/** The masters whose state differs at an equal index; empty when all agree. */
async function divergence(masters: MasterConnection): Promise<string[]> {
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

/** Master replacement and leadership transfer. */
import { join } from "node:path";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import type { MasterConnection } from "../../src/rpc/leader-discovery/master-connection.ts";
import { eventually } from "../../test/support/eventually.ts";
import type { ControlledProcess } from "../../test/support/local-cluster.ts";
import type { Strikes, Struck } from "../nemesis.ts";
import { wipe } from "./files.ts";
import { kill, longestStartMs } from "./processes.ts";
import { one, type Victims } from "./victims.ts";

const answerMs = 5000;

export function memberStrikes(victims: Victims) {
  return {
    "replace-master": async (random) => {
      const master = one(victims.cluster.masters, random);
      await kill(master);
      return { victim: master.name, heal: () => joinAnew(master, victims) };
    },
    "move-lead": () => handOver(victims.masters),
  } satisfies Strikes;
}

/**
 * Wipes a master and rejoins it as its own replacement. Resolves when it is a voter again. No other
 * master may lose data until then.
 */
export async function joinAnew(
  master: ControlledProcess,
  { cluster: { config, directory }, masters }: Victims,
): Promise<void> {
  const { name, host, raftPort, rpcPort } = config.masters.find(
    (each) => each.name === master.name,
  )!;
  const options = { deadlineMs: answerMs, idempotent: true };
  const member = async () => {
    const { members } = await masters.call(masterApi.clusterMembers, {}, options);
    return members.find((each) => each.name === name && each.role !== "outgoing");
  };
  const former = await eventually(`${name} among the members`, member);
  await master.kill();
  await wipe(join(directory, master.name));
  master.start();
  await eventually(
    `${name} to become a voter again`,
    async () => {
      const now = await member();
      if (now !== undefined && now.nodeId !== former.nodeId) return now.role === "voter";
      const request = { name, host, raftPort, rpcPort, caller: undefined };
      await masters.call(masterApi.replaceMember, request, options);
      return false;
    },
    longestStartMs,
  );
  await master.ready(longestStartMs);
}

/** Transfers leadership to the most up-to-date follower. Returns undefined on failure. */
async function handOver(masters: MasterConnection): Promise<Struck | undefined> {
  const options = { deadlineMs: answerMs, idempotent: false };
  const answer = await masters
    .call(masterApi.transferLeadership, { to: undefined, caller: undefined }, options)
    .catch(() => undefined);
  return answer && { victim: answer.from, heal: () => Promise.resolve() };
}

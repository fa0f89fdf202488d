/** Faults of the process that serves a client's FUSE mount. Its supervisor must replace it. */
import { requestRestart } from "../../src/lib/os/mount-control.ts";
import { mountAt } from "../../src/lib/os/mount-table.ts";
import { eventually } from "../../test/support/eventually.ts";
import type { ControlledProcess } from "../../test/support/local-cluster.ts";
import { signalProcess } from "../../src/lib/os/process-identity.ts";
import type { Strikes } from "../nemesis.ts";
import { mayBeKilled } from "./kinds.ts";
import { longestStartMs } from "./processes.ts";
import { one } from "./victims.ts";

export interface ClientMount {
  readonly client: number;
  readonly mountPoint: string;
  readonly supervisor: ControlledProcess;
}

export function mountStrikes(mounts: readonly ClientMount[]) {
  return {
    "kill-fuse": async (random) => {
      const killable = mounts.filter(({ client }) => mayBeKilled(client));
      const { supervisor, mountPoint } = one(killable, random);
      const takeovers = async () => (await supervisor.log()).split("took over the mount").length;
      const before = await takeovers();
      for (const server of supervisor.servers) signalProcess(server, "SIGKILL");
      const isGone = () => mountAt(mountPoint) === undefined;
      const heal = async () => {
        const isOver = async () => isGone() || (await takeovers()) > before;
        await eventually(`a new process to serve ${mountPoint}`, isOver, longestStartMs);
        if (isGone()) throw new Error(`the mount of ${supervisor.name} has disappeared`);
      };
      return { victim: supervisor.name, heal };
    },
    "restart-fuse": async (random) => {
      const { supervisor, mountPoint } = one(mounts, random);
      const restarting = requestRestart(mountAt(mountPoint)!.device);
      const heal = async () => {
        const outcome = await restarting;
        if ("error" in outcome) throw new Error(outcome.error);
      };
      return { victim: supervisor.name, heal };
    },
  } satisfies Strikes;
}

/** Faults of the process that serves a client's FUSE mount. */
import { sleep } from "../../src/lib/clock.ts";
import { revokeAfterMs } from "../../src/rpc/protocol/directory-leases.ts";
import { requestRestart } from "../../src/lib/os/mount-control.ts";
import { mountAt } from "../../src/lib/os/mount-table.ts";
import { eventually } from "../../test/support/eventually.ts";
import type { ControlledProcess } from "../../test/support/local-cluster.ts";
import { signalProcess } from "../../src/lib/os/process-identity.ts";
import type { Strikes } from "../nemesis.ts";
import { mayBeKilled } from "./kinds.ts";
import { between } from "./partitions.ts";
import { longestStartMs } from "./processes.ts";
import { one, type Victims } from "./victims.ts";

export interface ClientMount {
  readonly client: number;
  readonly mountPoint: string;
  readonly supervisor: ControlledProcess;
}

/** Added to the scheduled duration, so that conflicting changes commit during the fault. */
const extraSilenceMs = revokeAfterMs + 2000;

export function holderStrikes({ links, names }: Victims, mounts: readonly ClientMount[]) {
  return {
    "pause-mount": async (random) => {
      const { supervisor } = one(mounts, random);
      supervisor.pause();
      await sleep(extraSilenceMs);
      return { victim: supervisor.name, heal: async () => supervisor.resume() };
    },
    "isolate-mount": async (random) => {
      const { name } = one(mounts, random).supervisor;
      const heal = await links.drop(between([name], names.masters));
      await sleep(extraSilenceMs);
      return { victim: `${name} from the masters`, heal };
    },
  } satisfies Strikes;
}

/** After each of these, the supervisor must replace the process. */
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
      const restarting = requestRestart(mountAt(mountPoint)!);
      const heal = async () => {
        const outcome = await restarting;
        if ("error" in outcome) throw new Error(outcome.error);
      };
      return { victim: supervisor.name, heal };
    },
  } satisfies Strikes;
}

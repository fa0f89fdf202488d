/** Describes processes that are starved of CPU, and the frequent elections that this can cause. */
import type { WorkerId } from "../../lib/ids.ts";
import { type CpuUse, isThrottled } from "../../lib/os/cpu-starvation.ts";
import type { Election } from "../../rpc/protocol/master/cluster.ts";
import { newProblem, type Problem } from "../../rpc/protocol/problems.ts";

const maxNamedWorkers = 10;
const electionWindowMs = 600_000;
/** More than a rolling restart of five masters causes. */
const frequentElections = 6;

export function starvedMaster(name: string, use: CpuUse): Problem {
  return newProblem({ kind: "starvedMaster", ...describe(`Master ${name}`, use) });
}

/** Returns one warning for all starved workers, with the measurements of the worst. */
export function starvedWorkers(
  workers: readonly { id: WorkerId; address: string; use: CpuUse }[],
): Problem[] {
  const lossOf = ({ waitPercent, throttledPercent }: CpuUse) => waitPercent + throttledPercent;
  const [worst, ...others] = workers.toSorted((a, b) => lossOf(b.use) - lossOf(a.use));
  if (worst === undefined) return [];
  const { message, hint } = describe(`Worker ${worst.id} at ${worst.address}`, worst.use);
  const named = others.slice(0, maxNamedWorkers).map(({ id }) => `worker ${id}`);
  if (others.length > named.length) named.push(`${others.length - named.length} more`);
  return [
    newProblem({
      kind: "starvedWorker",
      worker: worst.id,
      count: workers.length,
      message: others.length === 0 ? message : `${message}. Also starved: ${named.join(", ")}`,
      hint,
    }),
  ];
}

function describe(subject: string, use: CpuUse): Pick<Problem, "message" | "hint"> {
  const start = `${subject} is starved of CPU`;
  if (isThrottled(use)) {
    return {
      message: `${start}: its cgroup's CPU limit throttled it in ${use.throttledPercent}% of recent periods`,
      hint: "Raise or remove the CPU limit of its container or service. A restart does not help",
    };
  }
  return {
    message: `${start}: it recently waited for a CPU ${use.waitPercent}% of the time, and ran ${use.runPercent}%`,
    hint:
      "Reduce the load on its machine, or give it priority with a CPU request, CPUWeight or " +
      "nice. A restart does not help",
  };
}

/** `seen` lists the leaders that a master has seen. The first may be older than that master. */
export function findFrequentElections(seen: readonly Election[], wallMs: number): Problem[] {
  const count = seen.slice(1).filter(({ atMs }) => wallMs - atMs < electionWindowMs).length;
  if (count < frequentElections) return [];
  return [
    newProblem({
      kind: "frequentElections",
      count,
      message: `The masters have held ${count} elections in the last ${electionWindowMs / 60_000} minutes, and each interrupts write-back`,
      hint:
        "Look for CPU starvation, slow disks, crashes and packet loss on the masters. " +
        "If they stall for seconds, raise master.electionGraceTicks",
    }),
  ];
}

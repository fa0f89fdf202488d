/** The anonymous memory of a mount and of the workers under 200 readers, with a limit of 512 MiB. */
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { using } from "../everyday/systems.ts";
import { compare, type Figure, figure } from "../figure.ts";
import { WeirReader } from "../reads/systems.ts";
import { logged } from "../throughput/figures.ts";
import { mib } from "../throughput/workload.ts";
import type { Part } from "./part.ts";
import { runCase, shardsOf } from "./workload.ts";

const limitMib = 512;
/** Long enough for idle threads to end, and for their memory to be returned. */
const restMs = 20_000;

export function memoryUnderLoad({ home, bucket, shardMib }: Part): Promise<Figure[]> {
  const sizes = { ranks: 200, shardMib: Math.min(16, Math.ceil(shardMib / 8)), images: 0 };
  const settings = {
    memoryLimitBytes: limitMib * mib,
    client: { dataThreads: 8, shortCircuit: false },
    worker: { dataThreads: 8 },
  };
  return using(new WeirReader(home, settings), async (weir) => {
    const root = await weir.attach(bucket, bucket.add(shardsOf(sizes)));
    const pids = await weir.pids();
    const processes = {
      mount: [Number((await weir.mount.ready())["pid"])],
      worker: [pids["worker-1"]!, pids["worker-2"]!],
    };
    const peaks = { mount: 0, worker: 0 };
    const now = (name: keyof typeof peaks) => Math.max(...processes[name].map(anonymousMib));
    const names = ["mount", "worker"] as const;
    {
      using sampling = new DisposableStack();
      const sample = () => {
        for (const name of names) peaks[name] = Math.max(peaks[name], now(name));
      };
      sampling.use(setInterval(sample, 50));
      for (const each of ["streams", "forget", "streams"] as const)
        await runCase(each, root, sizes);
    }
    await sleep(restMs);
    return logged(
      names.map((name) => {
        const setup = `${sizes.ranks} readers, cold and cached, on remote workers; ${Math.round(now(name))} MiB after ${restMs / 1000} s`;
        const peer = { name: "the limit", value: limitMib, lowerIsBetter: true };
        return compare(figure("node", `memory-${name}`, peaks[name], "MiB", setup), peer);
      }),
    );
  });
}

function anonymousMib(pid: number): number {
  return (
    Number(/^RssAnon:\s+(\d+)/m.exec(readFileSync(`/proc/${pid}/status`, "latin1"))![1]) / 1024
  );
}

/** A real Dask scheduler with one worker, on loopback. Requires root. */
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { freePorts } from "../free-ports.ts";
import type { ControlledProcess } from "../local-cluster.ts";
import { startSealed } from "../sealed-process.ts";

/** The Python that has Debian's packages. Another may come first in PATH. */
export const python = "/usr/bin/python3";

/** Scheduler and worker share a process, because importing Dask dominates their cost. */
const program = `
import asyncio, sys
from distributed import Scheduler, Worker

async def main(port, directory):
    on_loopback = dict(host="127.0.0.1", dashboard=False, dashboard_address="127.0.0.1:0")
    async with Scheduler(port=int(port), **on_loopback) as scheduler:
        async with Worker(scheduler.address, nthreads=4, resources={"weir": 4}, local_directory=directory, **on_loopback):
            print("READY {}", flush=True)
            await scheduler.finished()

asyncio.run(main(*sys.argv[1:]))
`;

export interface DaskCluster {
  readonly address: string;
  /** Contains the scheduler, the worker and their jobs. */
  readonly process: ControlledProcess;
  stop(): Promise<void>;
}

export async function startDask(): Promise<DaskCluster> {
  const directory = await mkdtemp(join(tmpdir(), "weir-dask-"));
  const port = String((await freePorts(1))[0]);
  const process = startSealed(
    { directory, name: "dask" },
    [python, "-c", program, port, directory],
    {
      DASK_DISTRIBUTED__WORKER__PROFILE__ENABLED: "False",
    },
  );
  const stop = async () => {
    await process.kill();
    await rm(directory, { recursive: true, force: true, maxRetries: 5 });
  };
  await process.ready(60_000).catch(async (error: unknown) => {
    await stop();
    throw error;
  });
  return { address: `tcp://127.0.0.1:${port}`, process, stop };
}

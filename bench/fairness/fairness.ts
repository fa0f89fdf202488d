/**
 * `fairness`: the throughput of a modest user beside a flooding one, against the same user alone.
 * The flood comes from a child process, so that the users share only the servers and the machine.
 */
import { fork } from "node:child_process";
import { once } from "node:events";
import { mkdtemp } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { WeirClient } from "../../src/client/client.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { startGateway } from "../../test/support/gateway.ts";
import { withCluster } from "../../test/support/local-cluster.ts";
import { s3KeyOf } from "../../test/support/s3-api.ts";
import { configOfUser } from "../../test/support/users.ts";
import { type Job, rateOf, withOperation, type Workload, workloads } from "./load.ts";
import { compare, type Figure, figure, percentile } from "../figure.ts";
import type { BenchOptions } from "../options.ts";

const flooder = fileURLToPath(new URL("flooder.ts", import.meta.url));
const modestStreams = 2;
const rounds = 3;

export async function run({ seconds, only }: BenchOptions): Promise<Figure[]> {
  const directory = await mkdtemp(join(tmpdir(), "weir-bench-fairness-"));
  const overrides = { client: { shortCircuit: false } };
  return withCluster({ directory, overrides, masters: 3, workers: 1 }, async (cluster) => {
    const { config } = cluster;
    const admin = await WeirClient.connect({ config, logger: silentLogger, name: "bench" });
    await admin.setAttributes("/", { mode: 0o777 }).finally(() => admin.close());
    const gateway = await startGateway(cluster);
    const userOf = async (uid: number) => ({
      uid,
      config: await configOfUser(cluster, { uid }),
      s3: { endpoint: gateway.s3Url, credentials: await s3KeyOf(cluster, { uid }) },
    });
    try {
      const [modest, flooding] = [await userOf(15_001), await userOf(15_002)];
      const figures: Figure[] = [];
      for (const workload of Object.keys(workloads) as Workload[]) {
        if (only.length > 0 && !only.includes(workload)) continue;
        const jobs = {
          modest: { ...modest, workload, isFlood: false },
          flood: { ...flooding, workload, isFlood: true },
        };
        figures.push(...(await measure(jobs, seconds / (2 * rounds))));
      }
      return figures;
    } finally {
      await gateway.stop();
    }
  });
}

/** Alternates between the modest user alone and both users, so that other load affects both. */
function measure(jobs: { modest: Job; flood: Job }, seconds: number): Promise<Figure[]> {
  const { workload } = jobs.modest;
  return withOperation(jobs.modest, async (operation) => {
    const child = fork(flooder, { execArgv: ["--import", "tsx"], serialization: "advanced" });
    const exited = once(child, "exit");
    const failed = exited.then(() => Promise.reject(new Error("the flooding process has ended")));
    const ask = async (message: Job | "start" | "stop") => {
      child.send(message);
      return ((await Promise.race([once(child, "message"), failed])) as [number])[0];
    };
    const rate = () => {
      const endMs = performance.now() + seconds * 1000;
      return rateOf(operation, modestStreams, () => performance.now() >= endMs);
    };
    try {
      await ask(jobs.flood);
      const rates = { alone: [] as number[], beside: [] as number[], flood: [] as number[] };
      for (let round = 0; round <= rounds; round++) {
        rates.alone.push(await rate());
        await ask("start");
        rates.beside.push(await rate());
        rates.flood.push(await ask("stop"));
      }
      // The first round warms up both sides.
      const median = (values: number[]) => percentile(values.slice(1), 0.5);
      const { modest, flood, floodStreams } = workloads[workload];
      const row = (name: string, values: number[], setup: string) =>
        figure("fairness", name, median(values), "requests/s", `${setup}, median of ${rounds}`);
      return [
        compare(row(workload, rates.beside, `${modestStreams} streams, ${modest}`), {
          name: "the same user alone",
          value: median(rates.alone),
        }),
        row(`${workload}-flood`, rates.flood, `${floodStreams} streams, ${flood}`),
      ];
    } finally {
      child.kill();
      await exited;
    }
  });
}

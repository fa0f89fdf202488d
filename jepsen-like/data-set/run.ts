/**
 * One run of the "data-set" workload: a data set is synced again and again, so that faults strike its
 * builds and switches, while clients read it. Afterwards only the indexes of the last two generations may remain.
 */
import { mkdir, readdir } from "node:fs/promises";
import { join } from "node:path";
import { WeirClient } from "../../src/client/client.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { indexesDirectory } from "../../src/lib/reserved-names.ts";
import { eventually } from "../../test/support/eventually.ts";
import { withThreads, wrongThreads } from "../data-threads.ts";
import { needing, survivable, threadFaults } from "../faults/kinds.ts";
import { linesOf } from "../history.ts";
import { complaintsOf, verdictOf, wrongWith } from "../verdict.ts";
import type { Verdict, Workload } from "../workload.ts";
import { type Setup, withWorld, workUnderFaults, type World } from "../world.ts";
import { checkDataSet, type DataSetOperation, filesPerBatch, root } from "./operations.ts";

const healingMs = 120_000;
const maxReported = 10;

const setup: Setup = {
  workers: 3,
  settings: {
    master: { workerTimeoutMs: 4000, retiredGraceMs: 5000 },
    worker: { heartbeatMs: 500, ...withThreads },
    client: { operationTimeoutMs: 10_000, shortCircuit: false, ...withThreads },
  },
};

export const dataSet: Workload = {
  faults: [...survivable, ...threadFaults].filter((kind) => needing("bucket", [kind]).length === 0),
  usualFaults: ["kill-leader", "kill-worker", "pause-leader"],
  seconds: 20,
  clients: 3,
  needsMount: false,
  run: (options) => withWorld(options, setup, runIn),
};

async function runIn(world: World): Promise<Verdict> {
  const { cluster, options } = world;
  const { config } = cluster;
  const client = await WeirClient.connect({ config, logger: silentLogger, name: "control" });
  try {
    const ufs = join(options.directory, "data");
    await mkdir(ufs);
    await client.mounts.add(root, `file://${ufs}`, { immutable: true });
    const { history, faults } = await workUnderFaults<DataSetOperation>(
      world,
      "data-set/client.ts",
    );
    let generations = 0;
    const unfinished = await complaintsOf(async () => {
      const { generation } = await eventually(
        "a last sync",
        () => client.dataSets.sync(root),
        healingMs,
      );
      generations = generation.number;
      const parts = () => readdir(join(cluster.directory, "root", indexesDirectory));
      await eventually(
        "the removal of old indexes",
        async () => (await parts()).length === Math.min(2, generation.number),
        healingMs,
      );
      const wanted = (await readdir(ufs)).length * filesPerBatch;
      return generation.files === wanted
        ? []
        : [`the last generation has ${generation.files} of ${wanted} files`];
    });
    const violations = checkDataSet(history);
    return verdictOf(options, {
      shown: { history, faults, violations, isWrite: ({ client: each }) => each === 0 },
      details: violations.slice(0, maxReported).flatMap(linesOf),
      wrong: [
        ...unfinished,
        ...(await wrongWith(world, { mayLose: false })),
        ...(await wrongThreads(world, { isDue: options.faults.includes("crash-threads") })),
      ],
      remark: `${generations} generations`,
    });
  } finally {
    await client.close();
  }
}

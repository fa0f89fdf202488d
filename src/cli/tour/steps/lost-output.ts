/**
 * Step 4: kills and wipes the worker with the only replica of a job's output. Checks that reading
 * the file reruns the job and returns the correct content.
 */
import { createHash, randomUUID } from "node:crypto";
import { join } from "node:path";
import { locationsOf } from "../../../api/files.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { durationText } from "../../../lib/units.ts";
import type { SupervisedChild } from "../../start/child.ts";
import { workerTiers } from "../../start/local-config.ts";
import { removeTree } from "../../start/remove-tree.ts";
import {
  expectEqual,
  readAndCheck,
  type Step,
  StepFailure,
  type TourContext,
  withoutRestarts,
} from "../step.ts";

const input = "/tour/lines";
const output = "/tour/lines.sorted";
const lineCount = 200_000;
const job = {
  argv: ["sort", "-o", "{out}", "{in}"],
  environment: { LC_ALL: "C" },
  timeoutMs: 60_000,
  captureStdout: false,
  // Without this, the output would have a second replica.
  checkpoint: "lazy" as const,
};

export const lostOutput: Step = {
  title: "A lost file recomputed",
  async run(tour) {
    const { client, signal } = tour;
    const lines = Array.from({ length: lineCount }, () => `${randomUUID()}\n`);
    const content = Buffer.from(lines.join(""));
    await client.writeFile(input, content, { exclusive: true });
    const sha256 = createHash("sha256").update(lines.sort().join("")).digest("hex");
    // The job's output must be the only file that the wipe destroys.
    await client.replicas.persist("/tour", { wait: true });
    const id = await client.lineages.record({ inputs: [input], outputs: [output], job });
    const first = await client.lineages.run(id, signal);

    const holder = await onlyHolder(tour);
    return withoutRestarts(tour, holder, async () => {
      await holder.kill();
      wipeTiers(tour, holder.name);
      const durationMs = await readAndCheck(tour, { path: output, sha256 });
      const { attempts } = await client.lineages.get(id);
      if (attempts.length <= first.attempts.length) {
        throw new StepFailure("the job to be run again", "no further attempt");
      }
      return [
        `a recorded sort job wrote ${output} (${bytesText(content.length)}), held only by ${holder.name}`,
        `kill -9 of ${holder.name}, and its cache erased`,
        `a read waited ${durationText(durationMs)} while Weir noticed and reran the job: same SHA-256`,
      ];
    });
  },
};

async function onlyHolder({ cluster, client }: TourContext): Promise<SupervisedChild> {
  const layout = await client.replicas.locations(output);
  const { workers } = locationsOf(layout, { offset: 0, length: Infinity });
  expectEqual("replicas of the output", workers.length, 1);
  const { address } = workers[0]!;
  const child = cluster.workers.find((each) => address.endsWith(`:${each.readiness()?.port}`));
  if (child === undefined) throw new StepFailure("a worker of this cluster", address);
  return child;
}

function wipeTiers({ cluster }: TourContext, worker: string): void {
  for (const tier of workerTiers(cluster.config, worker)) {
    // Delete only the data and keep the worker's identity file. Otherwise it would restart as a new
    // worker, and the cluster would list the old one as lost forever.
    for (const directory of tier.directories) removeTree(join(directory, "block-files"));
  }
}

/**
 * Step 5: kills and wipes the worker with the only replica of a job's output. Checks that reading
 * the file reruns the job and returns the correct content.
 */
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { SupervisedChild } from "../../start/child.ts";
import { removeTree } from "../../start/remove-tree.ts";
import { workerTiers } from "../../start/local-config.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { durationText } from "../../format/output.ts";
import { filesBelow } from "../data.ts";
import { expectEqual, type Step, type TourContext } from "../step.ts";
import { StepFailure, hashOf } from "../run.ts";

const input = "/tour/text";
const output = "/tour/text.sorted";
const inputBytes = 8_000_000;
const recoveryLimitMs = 120_000;

interface Location {
  readonly worker: number;
  readonly address: string;
}

interface Lineage {
  readonly id: number;
  readonly state: string;
  readonly attempts: readonly {
    readonly worker: number;
    readonly durationMs?: number;
    readonly exitCode?: number;
  }[];
}

export const lostOutput: Step = {
  title: "Lost output recomputed",
  async run(tour) {
    const { cluster, runner } = tour;
    const text = await makeInput(tour);
    await runner.weir(["fs", "mkdir", "--parents", "/tour"]);
    await runner.weir(["fs", "put", text, input]);
    await runner.weir(["fs", "persist", "--wait", input]);
    const expected = hashOf(await runner.run("sh", ["-c", 'sort "$1" | sha256sum', "sh", text]));

    const { id } = await runner.weirJson<Lineage>([
      ...["lineage", "record", "--in", input, "--out", output, "--env", "LC_ALL=C"],
      ...["--", "sort", "-o", "{out}", "{in}"],
    ]);
    const first = await runner.weirJson<Lineage>(["lineage", "run", String(id)]);
    expectEqual("state of the lineage", first.state, "done", cluster.layout.logs);

    const locations = await runner.weirJson<{ locations: Location[] }>(["fs", "locations", output]);
    expectEqual("replicas of the output", locations.locations.length, 1, cluster.layout.logs);
    const holder = childAt(tour, locations.locations[0]!);
    const lostMs = performance.now();
    holder.suspend();
    await holder.kill();
    wipeTiers(tour, holder.name);
    try {
      const got = hashOf(await readOutput(tour));
      const recoveredMs = performance.now() - lostMs;
      expectEqual("sha256 of the output", got, expected, cluster.layout.logs);
      const after = await runner.weirJson<Lineage>(["lineage", "show", String(id)]);
      const again = after.attempts.length - first.attempts.length;
      if (again < 1) {
        throw new StepFailure("the job to be run again", "no further attempt", cluster.layout.logs);
      }
      const jobMs = after.attempts.at(-1)?.durationMs;
      return [
        `killed and wiped ${holder.name}, which held the only replica (${bytesText(inputBytes)})`,
        `read back correctly by ${tour.mount === undefined ? "weir fs checksum" : "cat"} after ${durationText(recoveredMs)}`,
        `job run again${jobMs === undefined ? "" : ` (${durationText(jobMs)})`}`,
      ];
    } finally {
      await holder.start();
      await holder.ready(30_000, tour.signal);
    }
  },
};

/** Builds the job's input by concatenating local files, repeating them if necessary. */
async function makeInput({ data, scratch }: TourContext): Promise<string> {
  const parts: Buffer[] = [];
  let bytes = 0;
  for await (const { path, size } of filesBelow(data)) {
    if (size === 0 || size > inputBytes / 4) continue;
    const part = await readFile(path);
    parts.push(part);
    bytes += part.length;
    if (bytes >= inputBytes) break;
  }
  if (bytes === 0) throw new StepFailure(`some files in ${data}`, "none with content");
  const text = join(scratch, "text");
  await writeFile(text, Buffer.alloc(inputBytes, Buffer.concat(parts)));
  return text;
}

function childAt({ cluster }: TourContext, { address, worker }: Location): SupervisedChild {
  const port = Number(address.slice(address.lastIndexOf(":") + 1));
  const child = cluster.workers.find((each) => each.readiness()?.port === port);
  if (child !== undefined) return child;
  throw new StepFailure(
    `worker ${worker} at ${address} to belong to this cluster`,
    "none has that port",
  );
}

function wipeTiers({ cluster }: TourContext, worker: string): void {
  for (const tier of workerTiers(cluster.config, worker)) {
    // Delete only the data and keep the worker's identity file. Otherwise it would restart as a new
    // worker, and the cluster would list the old one as lost forever.
    for (const directory of tier.directories) removeTree(join(directory, "block-files"));
  }
}

async function readOutput({ runner, mount }: TourContext) {
  const options = { limitMs: recoveryLimitMs };
  if (mount === undefined) return runner.weir(["fs", "checksum", output], options);
  return runner.run("sh", ["-c", 'cat "$1" | sha256sum', "sh", join(mount, output)], options);
}

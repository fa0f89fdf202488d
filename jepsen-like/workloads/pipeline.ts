/**
 * The "pipeline" workload: programs on FUSE mounts read the outputs of recorded jobs (a split, 100
 * maps and two reduce stages) while workers are wiped and leaders killed. A read may block, but
 * must return the same bytes as a run on local disk. The split writes a directory, and the reduce
 * stages read globs and a directory. No listing may show half a directory (generations.ts).
 * The first generation is tagged, and must survive to be checked out at the end.
 * A deleted tree must come back whole from the trash (trashed-tree.ts).
 */
import { createHash } from "node:crypto";
import { constants } from "node:fs";
import { mkdir, readFile, stat, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { WeirClient } from "../../src/client/client.ts";
import { Weir } from "../../src/client/sdk.ts";
import { sleep } from "../../src/lib/clock.ts";
import { WeirError } from "../../src/lib/errors.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { run } from "../cluster/command.ts";
import { type ClientOptions, type MastersWorkload, perform } from "../masters-workload.ts";
import { keepFirst, observe, publish, restoreFirst, whole } from "./generations.ts";
import { keepDeleting, plantTree, restoredTree, wholeTree } from "./trashed-tree.ts";

/** `wanted` is the expected output: for a read, the hex SHA-256 of the local reference file. */
export interface Input {
  readonly kind: "read" | "list";
  readonly name: string;
  readonly wanted: string;
}
type Options = ClientOptions<Input, string>;

/** A shell script whose arguments are the inputs followed by the outputs. */
interface Step {
  readonly script: string;
  readonly inputs: readonly string[];
  readonly outputs: readonly string[];
}

const lineCount = 200_000;
const numbered = (what: string, length: number) => Array.from({ length }, (_, i) => `${what}-${i}`);
const parts = numbered("parts/part", 100);
const counts = parts.map((_, i) => `counts/${i % 10}-${i}`);
const sums = numbered("sums/sum", 10);

const split = `awk -v to="$2" '{ print > (to "/part-" NR % 100) }' "$1"`;
const map = `sort "$1" | uniq -c | gzip -n > "$2"`;
// `$1` is unquoted, so that the shell expands a glob in the local run.
const reduce = `for out; do :; done
  while [ $# -gt 1 ]; do find $1 -type f -exec gzip -dc {} +; shift; done |
    awk '{ n[$2] += $1 } END { for (word in n) print n[word], word }' | sort | gzip -n > "$out"`;

const steps: readonly Step[] = [
  { script: split, inputs: ["words"], outputs: ["parts/"] },
  ...parts.map((part, i) => ({ script: map, inputs: [part], outputs: [counts[i]!] })),
  ...sums.map((sum, i) => ({ script: reduce, inputs: [`counts/${i}-*`], outputs: [sum] })),
  { script: reduce, inputs: ["sums"], outputs: ["total"] },
];
const outputs = [...parts, ...counts, ...sums, "total"];

export const pipeline: MastersWorkload<Input, string> = {
  seconds: 20,
  clients: 2,
  faults: ["lose-workers", "kill-worker", "kill-leader"],
  setup: { workers: 3, mounted: () => true, settings: { master: { workerTimeoutMs: 2000 } } },
  isWrite: ({ kind }) => kind === "read",
  prepare: async (options) => {
    await runLocally(options);
    await withClient(options, async (client) => {
      await runRecorded(new Weir(client), options);
      await publish(client, 0);
      // Tagging an incomplete generation fails, which would end the run before it is judged.
      if ((await observe(client, false)) === whole) await keepFirst(client);
      await plantTree(client);
    });
  },
  run: (options) =>
    withClient(options, async (client) => {
      const other = options.client === 0 ? keepPublishing : keepListing;
      const deleting = options.client === 0 && keepDeleting(client, options.isRunning);
      await Promise.all([keepReading(options), other(client, options), deleting]);
    }),
  lastLook: (options) =>
    withClient(options, async (client) => {
      for (const name of outputs)
        await read(options, name, () => buffer(client.readFile(`/${name}`)));
      await perform(options, { kind: "list", name: "the trash", wanted: wholeTree }, async () => ({
        kind: "ok",
        position: 0,
        output: await restoredTree(client),
      }));
      await list(client, options, { readsFiles: true });
      await perform(options, { kind: "list", name: "generation/", wanted: whole }, async () => {
        await publish(client, Number.MAX_SAFE_INTEGER);
        return { kind: "ok", position: 0, output: await observe(client, false) };
      });
      await perform(options, { kind: "list", name: "generation/", wanted: whole }, async () => ({
        kind: "ok",
        position: 0,
        output: await restoreFirst(client),
      }));
    }),
  remark: async (options) => `${(await stat(tallyOf(options))).size - steps.length} jobs run again`,
  judge: (history) =>
    history.flatMap((operation) => {
      const { input, result } = operation;
      const violation = (what: string) => ({
        explanation: `${input.name} ${what}`,
        operations: [operation],
      });
      if (result.kind !== "ok") return violation("cannot be read");
      if (result.output === input.wanted) return [];
      return violation(input.kind === "read" ? "has other bytes" : `has ${result.output}`);
    }),
};

async function keepReading(options: Options): Promise<void> {
  // Bypass the page cache, which would hide lost data.
  const flag = constants.O_RDONLY | constants.O_DIRECT;
  while (options.isRunning()) {
    const name = outputs[options.random.below(outputs.length)]!;
    await read(options, name, () =>
      readFile(join(options.mountPoint!, name), { flag }).catch((cause: unknown) => {
        throw new WeirError("Unavailable", (cause as Error).message, { cause });
      }),
    );
  }
}

async function keepPublishing(client: WeirClient, { isRunning }: Options): Promise<void> {
  for (let generation = 1; isRunning(); generation++) {
    // An update may fail under faults. The previous generation must then stay complete.
    const update = generation % 4 === 0 ? restoreFirst(client) : publish(client, generation);
    await update.catch((error: unknown) => {
      if (!(error instanceof WeirError)) throw error;
    });
    await sleep(500);
  }
}

async function keepListing(client: WeirClient, options: Options): Promise<void> {
  while (options.isRunning()) {
    await list(client, options, { readsFiles: false });
    await sleep(20);
  }
}

async function list(client: WeirClient, options: Options, { readsFiles = false }): Promise<void> {
  await perform(options, { kind: "list", name: "generation/", wanted: whole }, async () => ({
    kind: "ok",
    position: 0,
    output: await observe(client, readsFiles),
  }));
}

async function runLocally(options: Options): Promise<void> {
  const local = (name: string) => localOf(options, name);
  for (const name of ["", "parts", "counts", "sums"]) await mkdir(local(name));
  const words = Array.from({ length: lineCount }, () => `w${options.random.below(5000)}\n`);
  await writeFile(local("words"), words.join(""));
  for (const { script, inputs, outputs } of steps) {
    const files = [...inputs, ...outputs].map(local);
    await run(["env", "LC_ALL=C", "sh", "-c", script, "sh", ...files]);
  }
}

async function runRecorded(weir: Weir, options: Options): Promise<void> {
  const words = await readFile(localOf(options, "words"));
  await weir.writeFile("/words", words, { writeType: "CACHE_THROUGH" });
  for (const path of ["/counts", "/sums"]) await weir.mkdir(path);
  const environment = { LC_ALL: "C", TALLY: tallyOf(options) };
  const inRoot = (name: string) => `/${name}`;
  for (const { script, inputs, outputs } of steps) {
    await weir.recordLineage({
      inputs: inputs.map(inRoot),
      outputs: outputs.map(inRoot),
      // Eager checkpoints would leave nothing to recompute in a long run.
      job: {
        checkpoint: "lazy",
        shell: true,
        argv: [`echo >> "$TALLY"; ${script}`, "{in}", "{out}"],
        environment,
      },
    });
  }
  await weir.recover("/total");
}

async function read(options: Options, name: string, bytes: () => Promise<Buffer>): Promise<void> {
  const hashOf = (of: Buffer) => createHash("sha256").update(of).digest("hex");
  const wanted = hashOf(await readFile(localOf(options, name)));
  await perform(options, { kind: "read", name, wanted }, async () => ({
    kind: "ok",
    position: 0,
    output: hashOf(await bytes()),
  }));
}

async function withClient({ config }: Options, use: (client: WeirClient) => Promise<void>) {
  const client = await WeirClient.connect({ config, logger: silentLogger, name: "pipeline" });
  await use(client).finally(() => client.close());
}

function localOf({ directory }: Options, name: string): string {
  return join(directory, "local", name);
}

/** Returns the path of a counter file, to which each job execution appends one byte. */
function tallyOf({ directory }: Options): string {
  return join(directory, "jobs-run");
}

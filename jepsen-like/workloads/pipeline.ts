/**
 * The "pipeline" workload: programs on FUSE mounts read the outputs of recorded jobs (a split, 100
 * maps and two reduce stages) while workers are wiped and leaders killed. A read may block, but
 * must return the same bytes as a run on local disk.
 */
import { createHash } from "node:crypto";
import { constants } from "node:fs";
import { mkdir, readFile, stat, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { WeirClient } from "../../src/client/client.ts";
import { Weir } from "../../src/client/sdk.ts";
import { WeirError } from "../../src/lib/errors.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { run } from "../cluster/command.ts";
import { type ClientOptions, type MastersWorkload, perform } from "../masters-workload.ts";

/** `wanted` is the hex SHA-256 of the local reference file. The output has the same format. */
export interface Input {
  readonly kind: "read";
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
const [parts, counts, checksums] = [
  numbered("part", 100),
  numbered("count", 100),
  numbered("sum", 10),
];

const split = `awk 'BEGIN { n = ARGC - 2; ARGC = 2 } { print > ARGV[2 + NR % n] }' "$@"`;
const map = `sort "$1" | uniq -c | gzip -n > "$2"`;
const reduce = `for out; do :; done
  while [ $# -gt 1 ]; do gzip -dc "$1"; shift; done |
    awk '{ n[$2] += $1 } END { for (word in n) print n[word], word }' | sort | gzip -n > "$out"`;

const steps: readonly Step[] = [
  { script: split, inputs: ["words"], outputs: parts },
  ...parts.map((part, i) => ({ script: map, inputs: [part], outputs: [counts[i]!] })),
  ...checksums.map((sum, i) => ({
    script: reduce,
    inputs: counts.slice(10 * i, 10 * (i + 1)),
    outputs: [sum],
  })),
  { script: reduce, inputs: checksums, outputs: ["total"] },
];
const outputs = steps.flatMap((step) => step.outputs);

export const pipeline: MastersWorkload<Input, string> = {
  seconds: 20,
  clients: 2,
  faults: ["lose-workers", "kill-worker", "kill-leader"],
  setup: { workers: 3, mounted: () => true, settings: { master: { workerTimeoutMs: 2000 } } },
  isWrite: () => true,
  prepare: async (options) => {
    await runLocally(options);
    await withClient(options, (weir) => runRecorded(weir, options));
  },
  run: async (options) => {
    // Bypass the page cache, which would hide lost data.
    const flag = constants.O_RDONLY | constants.O_DIRECT;
    while (process.hrtime.bigint() < options.untilNs) {
      const name = outputs[options.random.below(outputs.length)]!;
      await read(options, name, () =>
        readFile(join(options.mountPoint!, name), { flag }).catch((cause: unknown) => {
          throw new WeirError("Unavailable", (cause as Error).message, { cause });
        }),
      );
    }
  },
  lastLook: (options) =>
    withClient(options, async (weir) => {
      for (const name of outputs)
        await read(options, name, () => buffer(weir.readFile(`/${name}`)));
    }),
  remark: async (options) => `${(await stat(tallyOf(options))).size - steps.length} jobs run again`,
  judge: (history) =>
    history.flatMap((operation) => {
      const { input, result } = operation;
      if (result.kind === "ok" && result.output === input.wanted) return [];
      const what = result.kind === "ok" ? "has other bytes" : "cannot be read";
      return { explanation: `${input.name} ${what}`, operations: [operation] };
    }),
};

async function runLocally(options: Options): Promise<void> {
  const local = (name: string) => localOf(options, name);
  await mkdir(local(""));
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
  const environment = { LC_ALL: "C", TALLY: tallyOf(options) };
  const inRoot = (name: string) => `/${name}`;
  for (const { script, inputs, outputs } of steps) {
    await weir.recordLineage({
      inputs: inputs.map(inRoot),
      outputs: outputs.map(inRoot),
      job: { shell: true, argv: [`echo >> "$TALLY"; ${script}`, "{in}", "{out}"], environment },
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

async function withClient({ config }: Options, use: (weir: Weir) => Promise<void>): Promise<void> {
  const weir = new Weir(
    await WeirClient.connect({ config, logger: silentLogger, name: "pipeline" }),
  );
  await use(weir).finally(() => weir.close());
}

function localOf({ directory }: Options, name: string): string {
  return join(directory, "local", name);
}

/** Returns the path of a counter file, to which each job execution appends one byte. */
function tallyOf({ directory }: Options): string {
  return join(directory, "jobs-run");
}

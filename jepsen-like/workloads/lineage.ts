/**
 * The "lineage" workload: clients record jobs and read their outputs. Most outputs have one replica,
 * so a brief worker outage loses them, and readers wait for recomputation. checkers/rebuilt.ts
 * verifies the content.
 */
import { WeirClient } from "../../src/client/client.ts";
import { Weir } from "../../src/client/sdk.ts";
import { hasCode } from "../../src/lib/errors.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { checkRebuilt, type LineageInput, type LineageOutput } from "../checkers/rebuilt.ts";
import { clusterFaults } from "../faults/kinds.ts";
import {
  type Answer,
  type ClientOptions,
  type MastersWorkload,
  outOfOrder,
  perform,
} from "../masters-workload.ts";

type Options = ClientOptions<LineageInput, LineageOutput>;
/** A job output or a directly written file. */
type Made = Pick<LineageInput, "path" | "lines">;

/** Maximum length of a dependency chain, including its source file. */
const longestChain = 5;
/** Files that a client goes on reading. */
const maxKept = 12;
const healingMs = 90_000;
/** Copies the input, and adds a line. */
const script = 'cat "$1" > "$2" && echo "$3" >> "$2"';

export const lineage: MastersWorkload<LineageInput, LineageOutput> = {
  seconds: 20,
  faults: clusterFaults,
  /** Shorter than a worker restart, so that a kill loses files. */
  setup: { settings: { master: { workerTimeoutMs: 2000 } } },
  // Clients record nothing while they wait for jobs, which counts as unavailability.
  isWrite: ({ kind }) => kind === "record",
  run: async (options) => {
    const { client, random } = options;
    const weir = await connect(options);
    const directory = `/lineage-${String(client)}`;
    const first = { path: `${directory}/0`, lines: [`${String(client)}-0`] };
    await until(options, async () => {
      await weir.mkdir(directory, { parents: true });
      await weir.writeFile(first.path, `${first.lines[0]!}\n`, { writeType: "CACHE_THROUGH" });
    });
    let made: readonly Made[] = [first];
    for (let i = 1; options.isRunning(); i++) {
      const of = made[random.below(made.length)]!;
      if (random.below(3) > 0 || of.lines.length >= longestChain) await read(options, weir, of);
      else {
        const line = `${String(client)}-${String(i)}`;
        const next = { path: `${directory}/${String(i)}`, lines: [...of.lines, line] };
        const result = await record(options, weir, { of, next, line });
        if (result.kind === "ok") made = [first, ...made.slice(1).slice(1 - maxKept), next];
      }
    }
    await weir.close();
  },
  lastLook: async (options, history) => {
    const weir = await connect(options);
    const untilMs = performance.now() + healingMs;
    for (const { input, result } of history) {
      if (input.kind !== "record" || result.kind !== "ok") continue;
      // Only the last answer counts.
      let last: Parameters<Options["record"]>[0] | undefined;
      const trying = { ...options, record: (each: typeof last) => (last = each) };
      do await read(trying, weir, input);
      while (last?.result.kind !== "ok" && performance.now() < untilMs);
      if (last !== undefined) options.record(last);
    }
    await weir.close();
  },
  judge: checkRebuilt,
};

async function connect({ config, client }: Options): Promise<Weir> {
  const name = `lineage-${String(client)}`;
  return new Weir(await WeirClient.connect({ config, logger: silentLogger, name }));
}

/** Retries a setup step while masters or workers are unavailable. */
async function until({ isRunning }: Options, act: () => Promise<void>): Promise<void> {
  while (isRunning()) {
    try {
      await act();
      return;
    } catch (error) {
      if (!hasCode(error, ...outOfOrder, "NoSpace")) throw error;
    }
  }
}

function record(
  options: Options,
  weir: Weir,
  { of, next, line }: { readonly of: Made; readonly next: Made; readonly line: string },
) {
  return perform(options, { kind: "record", ...next }, async (): Promise<Answer<LineageOutput>> => {
    await weir.recordLineage({
      inputs: [of.path],
      outputs: [next.path],
      job: {
        argv: ["sh", "-c", script, "sh", "{in}", "{out}", line],
        // Only the outputs of lazy jobs are lost with one worker.
        checkpoint: next.lines.length % 3 === 0 ? "eager" : "lazy",
      },
    });
    return { kind: "ok", position: 0, output: { kind: "done" } };
  });
}

function read(options: Options, weir: Weir, { path, lines }: Made) {
  return perform(
    options,
    { kind: "read", path, lines },
    async (): Promise<Answer<LineageOutput>> => {
      const chunks: Uint8Array[] = [];
      for await (const chunk of weir.readFile(path)) chunks.push(chunk);
      const text = Buffer.concat(chunks).toString();
      const found = text.split("\n").slice(0, -1);
      const { version } = await weir.stat(path);
      return { kind: "ok", position: 0, output: { kind: "lines", lines: found, version } };
    },
  );
}

/**
 * The "descriptors" workload: programs use FUSE mounts whose serving processes are killed and
 * restarted. Lines acknowledged by fsync or close must be in Weir exactly once. A descriptor of an
 * unlinked file must stay readable. A change may fail only with EIO, and only on a killed mount.
 * Meanwhile each client writes and rereads large files, to keep its mount's data threads busy.
 */
import { createHash } from "node:crypto";
import { constants } from "node:fs";
import { mkdir, open, rmdir, unlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { WeirClient } from "../../src/client/client.ts";
import { sleep } from "../../src/lib/clock.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { remoteMount, withThreads } from "../data-threads.ts";
import { mayBeKilled, mountFaults, threadFaults } from "../faults/kinds.ts";
import { type Operation, type Violation } from "../history.ts";
import { type ClientOptions, type MastersWorkload, performOnMount } from "../masters-workload.ts";

export type Input =
  | { readonly kind: "append"; readonly file: string; readonly lines: readonly string[] }
  | { readonly kind: "read-unlinked" | "mkdir-rmdir" | "write-large" | "read-large" }
  /** After the faults, without a mount. */
  | { readonly kind: "read-log"; readonly file: string };
type Options = ClientOptions<Input, string>;
type Op = Operation<Input, string>;

const unlinkedText = "still here";
const appendsPerFile = 50;
const largeBytes = 2 * 2 ** 20;
const readsPerLargeFile = 4;

export const descriptors: MastersWorkload<Input, string> = {
  seconds: 20,
  clients: 3,
  faults: [...mountFaults, ...threadFaults],
  setup: {
    mounted: () => true,
    mountEnvironment: (client) => (client % 4 < 2 ? remoteMount : {}),
    settings: { client: withThreads, worker: withThreads },
  },
  isWrite: ({ kind }) => kind === "append",
  run: async (options) => {
    await Promise.all([useSmallFiles(options), useLargeFiles(options)]);
  },
  lastLook: async (options, history) => {
    const { config } = options;
    const client = await WeirClient.connect({ config, logger: silentLogger, name: "last-look" });
    const files = new Set(history.flatMap(({ input }) => ("file" in input ? input.file : [])));
    for (const file of files) {
      await performOnMount(options, { kind: "read-log", file }, async () =>
        (await client.exists(`/${file}`)) ? text(client.readFile(`/${file}`)) : "",
      );
    }
    await client.close();
  },
  judge: (history) => [...wrongAppends(history), ...history.flatMap(wrongResult)],
};

async function useSmallFiles(options: Options): Promise<void> {
  const { client, random, isRunning } = options;
  const path = (name: string) => join(options.mountPoint!, name);
  await writeFile(path(`unlinked-${client}`), unlinkedText);
  // Bypasses the page cache, which would answer without any process.
  const unlinked = await open(path(`unlinked-${client}`), constants.O_DIRECT);
  await unlink(path(`unlinked-${client}`));
  for (let turn = 0; isRunning(); turn++) {
    const file = `log-${client}-${Math.floor(turn / appendsPerFile)}`;
    const lines = Array.from({ length: 1 + random.below(4) }, (_, i) => `${client}.${turn}.${i}`);
    await performOnMount(options, { kind: "append", file, lines }, async () => {
      const log = await open(path(file), "a");
      try {
        for (const line of lines) {
          await log.write(`${line}\n`);
          if (random.below(4) === 0) await log.sync();
          await sleep(random.below(10));
        }
      } finally {
        await log.close();
      }
      return "";
    });
    await performOnMount(options, { kind: "read-unlinked" }, async () => {
      const { buffer, bytesRead } = await unlinked.read({ position: 0 });
      return buffer.toString("utf8", 0, bytesRead);
    });
    await performOnMount(options, { kind: "mkdir-rmdir" }, async () => {
      await mkdir(path(`directory-${client}-${turn}`));
      await rmdir(path(`directory-${client}-${turn}`));
      return "";
    });
  }
  await unlinked.close();
}

async function useLargeFiles(options: Options): Promise<void> {
  const { client, random, isRunning } = options;
  const buffer = Buffer.alloc(largeBytes);
  for (let turn = 0; isRunning(); turn++) {
    const path = join(options.mountPoint!, `large-${client}-${turn}`);
    const content = createHash("shake128", { outputLength: largeBytes }).update(path).digest();
    const write = () => writeFile(path, content).then(() => "");
    const isWritten = await performOnMount(options, { kind: "write-large" }, write);
    for (let left = isWritten ? readsPerLargeFile : 0; left > 0; left--) {
      await performOnMount(options, { kind: "read-large" }, async () => {
        const file = await open(path, constants.O_DIRECT);
        const { bytesRead } = await file.read({ buffer, position: 0 }).finally(() => file.close());
        return content.equals(buffer.subarray(0, bytesRead)) ? "" : `${bytesRead} other bytes`;
      });
    }
    // This only frees space, and may fail like any other change.
    await unlink(path).catch(() => undefined);
    await sleep(random.below(200));
  }
}

function wrongAppends(history: readonly Op[]): Violation[] {
  const stored = history.flatMap(({ input, result }) =>
    input.kind === "read-log" && result.kind === "ok" ? result.output.split("\n") : [],
  );
  const replicas = Map.groupBy(stored, (line) => line);
  return history.flatMap((operation) => {
    const { input, result } = operation;
    if (input.kind !== "append") return [];
    const counts = input.lines.map((line) => replicas.get(line)?.length ?? 0);
    const isLost = result.kind === "ok" && counts.includes(0);
    if (!isLost && Math.max(...counts) <= 1) return [];
    const explanation = isLost ? "an acknowledged line is not in Weir" : "a line was written twice";
    return { explanation, operations: [operation] };
  });
}

function wrongResult(operation: Op): Violation[] {
  const { client, input, result } = operation;
  const violation = (explanation: string) => [{ explanation, operations: [operation] }];
  if (result.kind === "ok") {
    if (input.kind === "read-large" && result.output !== "")
      return violation("a large file has the wrong content");
    const isWrong = input.kind === "read-unlinked" && result.output !== unlinkedText;
    return isWrong ? violation("an unlinked file has the wrong content") : [];
  }
  const isChange = ["append", "mkdir-rmdir", "write-large"].includes(input.kind);
  const mayFail = isChange && result.code === "EIO" && mayBeKilled(client);
  return mayFail ? [] : violation(`${input.kind} failed with ${result.code}`);
}

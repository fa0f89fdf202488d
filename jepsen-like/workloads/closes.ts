/**
 * The "closes" workload: programs write files on FUSE mounts and never call fsync, while all machines
 * lose their power, and with it their memory and their unsynced disk writes. A file has everything whose
 * close has returned. A change whose close has not returned may be missing, but destroys nothing.
 */
import { createHash, hash } from "node:crypto";
import { appendFile, open, rename, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { WeirClient } from "../../src/client/client.ts";
import { sleep } from "../../src/lib/clock.ts";
import { toWeirError, undefinedOn } from "../../src/lib/errors.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { eventually } from "../../test/support/eventually.ts";
import { remoteMount } from "../data-threads.ts";
import type { Operation, Violation } from "../history.ts";
import {
  type ClientOptions,
  directoryOf,
  type MastersWorkload,
  performOnMount,
} from "../masters-workload.ts";

interface Change {
  readonly kind: "create" | "append" | "overwrite" | "edit" | "replace";
  readonly file: string;
  /** Determines the written bytes. */
  readonly seed: string;
  readonly length: number;
}
export type Input = Change | { readonly kind: "read"; readonly file: string };
/** What the final read has found: a size and a hash, or an error code. */
type Output = { readonly size: number; readonly hash: string } | string;
type Options = ClientOptions<Input, Output>;
type Op = Operation<Input, Output>;

/** One for each way to store a file: in one message, in a memory tier first, and straight on disk. */
const lengths = [100, 100, 20_000, 20_000, 100_000, 400_000, 1_500_000];
/** A longer write can reach the mount in several requests. */
const maxEditBytes = 4096;
/** Covers the end of the dead mounts' sessions, and the write-back that their rollbacks wait for. */
const recoveryMs = 120_000;

export const closes: MastersWorkload<Input, Output> = {
  seconds: 20,
  clients: 2,
  faults: ["blackout"],
  setup: {
    mounted: () => true,
    mountEnvironment: (client) => (client % 2 === 0 ? {} : remoteMount),
  },
  isWrite: ({ kind }) => kind !== "read",
  prepare: async (options) => {
    for (let client = 0; client < options.clients; client++)
      await directoryOf(options, `client-${client}`);
  },
  run: async (options) => {
    await Promise.all([0, 1, 2].map((program) => runProgram(options, program)));
  },
  lastLook,
  judge: (history) =>
    [...Map.groupBy(history, ({ input }) => input.file).values()].flatMap(wrongContent),
};

/** Changes each file a few times. After a failure its content is uncertain, so it is left alone. */
async function runProgram(options: Options, program: number): Promise<void> {
  const { client, random, isRunning } = options;
  const later = ["append", "overwrite", "edit", "replace"] as const;
  for (let turn = 0; isRunning(); turn++) {
    // The directory does not exist below the mount point, so nothing is written while the mount is gone.
    const file = `client-${client}/${program}-${turn}`;
    for (let step = 0, steps = 1 + random.below(4); step < steps; step++) {
      const kind = step === 0 ? "create" : later[random.below(later.length)]!;
      const wanted = lengths[random.below(lengths.length)]!;
      const length = kind === "edit" ? Math.min(wanted, maxEditBytes) : wanted;
      const change = { kind, file, seed: `${file} ${step}`, length } as const;
      if (
        await performOnMount(options, change, () => apply(change, join(options.mountPoint!, file)))
      )
        continue;
      await sleep(500);
      break;
    }
    await sleep(random.below(40));
  }
}

async function apply(change: Change, path: string): Promise<Output> {
  const bytes = bytesOf(change);
  if (change.kind === "append") await appendFile(path, bytes);
  else if (change.kind === "edit") {
    await using file = await open(path, "r+");
    await file.write(bytes, { position: 0 });
  } else if (change.kind === "replace") {
    await writeFile(`${path}.new`, bytes);
    await rename(`${path}.new`, path);
  } else await writeFile(path, bytes);
  return "";
}

function bytesOf({ seed, length }: Change): Buffer {
  return createHash("shake128", { outputLength: length }).update(seed).digest();
}

function contentAfter(before: Buffer, change: Change): Buffer {
  const bytes = bytesOf(change);
  if (change.kind === "append") return Buffer.concat([before, bytes]);
  return change.kind === "edit" ? Buffer.concat([bytes, before.subarray(bytes.length)]) : bytes;
}

async function lastLook(options: Options, history: readonly Op[]): Promise<void> {
  const { config } = options;
  const client = await WeirClient.connect({ config, logger: silentLogger, name: "last-look" });
  const files = new Set(history.map(({ input }) => input.file));
  try {
    for (const file of files) {
      const status = () => client.stat(`/${file}`).catch(undefinedOn("NotFound"));
      const isFinished = async () => (await status())?.draft === undefined;
      await eventually(`the writer of ${file} to end`, isFinished, recoveryMs);
    }
    // The upload of a lost file never ends. The reads then say which it is.
    const isDrained = async () => (await client.writeback.count()) === 0;
    await eventually("write-back to end", isDrained, recoveryMs).catch(() => undefined);
    for (const file of files) {
      await performOnMount(options, { kind: "read", file }, () =>
        buffer(client.readFile(`/${file}`)).then(
          (bytes) => ({ size: bytes.length, hash: hash("sha256", bytes) }),
          (error: unknown) => toWeirError(error, "Cannot read").code,
        ),
      );
    }
  } finally {
    await client.close();
  }
}

/** Judges the operations on one file: its changes in order, and then the final read. */
function wrongContent(operations: readonly Op[]): Violation[] {
  let closed: Buffer = Buffer.alloc(0);
  let unfinished: Change | undefined;
  let found: Output = "unread";
  for (const { input, result } of operations) {
    if (input.kind === "read") found = result.kind === "ok" ? result.output : result.code;
    else if (result.kind === "ok") closed = contentAfter(closed, input);
    else unfinished = input;
  }
  const allowed = [closed];
  if (unfinished !== undefined) {
    const whole = contentAfter(closed, unfinished);
    const mayBeCut = unfinished.kind === "create" || unfinished.kind === "append";
    const size = typeof found === "string" || !mayBeCut ? whole.length : found.size;
    allowed.push(whole.subarray(0, Math.max(size, mayBeCut ? closed.length : 0)));
  }
  const isRight =
    typeof found === "string"
      ? found === "NotFound" && unfinished?.kind === "create"
      : allowed.map((each) => hash("sha256", each)).includes(found.hash);
  const explanation =
    typeof found === "string" ? `a file is unreadable: ${found}` : "a file has lost closed data";
  return isRight ? [] : [{ explanation, operations }];
}

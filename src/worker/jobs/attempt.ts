/**
 * Runs a recorded job once: copies its inputs to local files, runs it, and stores its outputs as
 * dirty block files. The outputs stay invisible until the leader commits this attempt.
 */
import { createHash, type Hash } from "node:crypto";
import { constants } from "node:fs";
import { type FileHandle, open, utimes } from "node:fs/promises";
import { join } from "node:path";
import type { BlockFileId } from "../../blocks/types.ts";
import { WeirError } from "../../lib/errors.ts";
import type { WriteId } from "../../lib/ids.ts";
import type { JobUser, JobAttempt, JobFile } from "../../lineage/runner.ts";
import type { Extent, FileLayout, Job } from "../../rpc/protocol/namespace.ts";
import type { Task, TaskResult } from "../../rpc/protocol/tasks.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { BlockFileWriters } from "../storage/sink.ts";
import { type JobUsers, userFor } from "./job-user.ts";
import { createJobDirectories } from "./staging-paths.ts";
import { inputTime, type JobTreeOptions, runInTree } from "./traced-job.ts";
import type { ScratchSweeper } from "./scratch-sweeper.ts";

export type RunJobTask = Extract<Task, { kind: "runJob" }>;
type Output = NonNullable<Extract<TaskResult, { kind: "jobDone" }>["outputs"]>[number];

/** Uploads a job output of `size` bytes to a temporary UFS object, and returns its fingerprint. */
export type StageOutput = (
  output: BlockFileId,
  source: AsyncIterable<Uint8Array>,
  options: { readonly size: number; readonly signal: AbortSignal },
) => Promise<string>;

export interface JobOptions extends JobTreeOptions, JobUsers {
  readonly blockStore: BlockStore;
  readonly writers: BlockFileWriters;
  /** The path under which this worker can show a job its files as if Weir were mounted there. */
  readonly jobMountPoint?: string | undefined;
  /** Parent of the per-attempt directories. */
  readonly scratchDir: string;
  readonly sweeper: ScratchSweeper;
  /**
   * Uploads an output to the UFS if it is too large for the tiers. Without this callback, such an
   * output fails with `NoSpace`.
   */
  readonly stageOutput?: StageOutput;
  readonly readFile: (layout: FileLayout, signal: AbortSignal) => AsyncIterable<Uint8Array>;
}

/** Inputs fetched concurrently, to hide the round-trip latency of small files. */
const stagingConcurrency = 4;

/**
 * Runs the job once.
 * @throws WeirError if fetching the inputs, starting the job or storing its outputs fails
 */
export async function runJob(
  task: RunJobTask,
  options: JobOptions,
  signal: AbortSignal,
): Promise<TaskResult> {
  const { job, owner } = task;
  const user = userFor(owner, options);
  requireMountPoint(job, options);
  const root = join(options.scratchDir, String(task.epoch));
  const beganMs = performance.now();
  try {
    const places = await createJobDirectories(root, task);
    const { inputs, outputs } = places;
    await stageAll(task, inputs, options, signal);
    const attempt = { job, user, ...places, signal };
    const hasChecksums = task.outputs.every(({ hash }) => hash !== undefined);
    const ran =
      job.mount === undefined
        ? await options.runner.run(attempt)
        : await runInTree(attempt, { ...options, owner, hasChecksums });
    const stored: Output[] = [];
    if (ran.exitCode === 0) {
      // No output can be evicted until all are committed, so they must fit in a tier together.
      // Track the remaining space, and upload outputs that exceed it to the UFS instead.
      let spaceBytes = Math.max(...options.blockStore.tiers.map(({ limitBytes }) => limitBytes));
      for (const [place, { inode }] of task.outputs.entries()) {
        const id = { inode, writeId: task.epoch };
        const output = await storeOutput(outputs[place]!.path, id, options, {
          user,
          spaceBytes,
          signal,
        });
        if (output.staged === undefined) spaceBytes -= output.size;
        stored.push(output);
      }
    }
    const { taskId, lineage, epoch } = task;
    const answer = { kind: "jobDone", taskId, lineage, epoch, ...ran } as const;
    return { ...answer, outputs: ran.exitCode === 0 ? stored : undefined };
  } finally {
    await options.sweeper.remove(root, performance.now() - beganMs);
  }
}

/**
 * Rejects any mount point but the configured one. Otherwise a job could mount its own files over
 * system programs that root runs.
 */
function requireMountPoint({ mount }: Job, { jobMountPoint }: JobOptions): void {
  if (mount === undefined || mount.point === jobMountPoint) return;
  const reason =
    jobMountPoint === undefined
      ? "this worker's job runner does not support mount points"
      : `this worker supports only "${jobMountPoint}" (fuse.mountPoint)`;
  throw new WeirError("NotSupported", `Cannot mount job files at "${mount.point}": ${reason}`);
}

/** Copies all job inputs to local files. Even on failure, waits until all writes have stopped. */
async function stageAll(
  task: RunJobTask,
  places: readonly JobFile[],
  options: JobOptions,
  signal: AbortSignal,
): Promise<void> {
  // Deduplicate by path. In a job with a mount point, an input that is listed twice has the same
  // path both times and must be written only once.
  const left = new Map(places.map(({ path }, i) => [path, task.inputs[i]!.layout!]));
  const lanes = Array.from({ length: stagingConcurrency }, async () => {
    for (const [path, layout] of left) {
      left.delete(path);
      await stage(path, layout, options, signal);
      if (task.job.mount !== undefined) await utimes(path, inputTime, inputTime);
    }
  });
  try {
    await Promise.all(lanes);
  } finally {
    left.clear();
    await Promise.allSettled(lanes);
  }
}

async function stage(
  path: string,
  layout: FileLayout,
  options: JobOptions,
  signal: AbortSignal,
): Promise<void> {
  // Make every input executable, because it may be the job's program and may have lost its execute
  // bit since the job was recorded.
  const file = await open(path, "wx", 0o700);
  try {
    let size = 0;
    for await (const chunk of options.readFile(layout, signal)) {
      await file.writeFile(chunk);
      size += chunk.length;
    }
    if (size !== layout.status.size) {
      throw new WeirError(
        "Corrupt",
        `Cannot stage inode ${layout.status.inode}: got ${size} bytes, expected ${layout.status.size}`,
      );
    }
  } finally {
    await file.close();
  }
}

async function storeOutput(
  path: string,
  id: BlockFileId,
  options: JobOptions,
  { user, spaceBytes, signal }: Pick<JobAttempt, "user" | "signal"> & { spaceBytes: number },
): Promise<Output> {
  const { inode, writeId: epoch } = id;
  // An earlier run of the same attempt may have left a block file.
  const leftover = await options.blockStore.lookUp(id);
  if (leftover !== undefined) options.blockStore.drop(leftover);
  const hash = createHash("sha256");
  const file = await openOutput(path, user);
  try {
    const { size } = await file.stat();
    let staged: string | undefined;
    if (size > spaceBytes && options.stageOutput !== undefined) {
      staged = await options.stageOutput(id, hashed(chunksOf(file, size), hash), { size, signal });
    } else if (size > 0) {
      const sink = await options.writers.open(id, { resumeAt: 0 });
      try {
        for await (const chunk of chunksOf(file, size)) {
          hash.update(chunk);
          await sink.append(chunk);
        }
      } catch (error) {
        await sink.abort();
        throw error;
      }
      await sink.close({ keep: true });
      if (sink.length !== size) {
        throw new WeirError("JobFailed", `The output "${path}" changed after the job had ended`);
      }
    }
    const extents = extentsOf(size, epoch, options.blockStore.blockSizeBytes);
    return { inode, size, hash: hash.digest("hex"), extents, staged };
  } finally {
    await file.close();
  }
}

/** Adds each chunk to `hash` and yields a copy, because the source reuses its buffer. */
async function* hashed(chunks: AsyncIterable<Uint8Array>, hash: Hash): AsyncGenerator<Uint8Array> {
  for await (const chunk of chunks) {
    hash.update(chunk);
    yield Buffer.from(chunk);
  }
}

/** Reads a file through one reused buffer. Each chunk is valid until the next is requested. */
async function* chunksOf(file: FileHandle, size: number): AsyncGenerator<Uint8Array> {
  const buffer = Buffer.allocUnsafe(Math.min(size, 1024 * 1024));
  for (;;) {
    const { bytesRead } = await file.read(buffer, 0, buffer.length);
    if (bytesRead === 0) return;
    yield buffer.subarray(0, bytesRead);
  }
}

/**
 * Opens a job output without letting the job exploit the worker's privileges. Checks the open
 * descriptor rather than the path, to avoid a TOCTOU race.
 * @throws WeirError `JobFailed` unless it is a regular file owned by the job's user
 */
export async function openOutput(path: string, user: JobUser | undefined): Promise<FileHandle> {
  const refusal = (what: string, cause?: unknown) =>
    new WeirError("JobFailed", `Cannot use the output "${path}": ${what}`, { cause });
  // O_NONBLOCK prevents hanging on a FIFO.
  const flags = constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK;
  const file = await open(path, flags).catch((cause: unknown) => {
    const isLink = (cause as NodeJS.ErrnoException).code === "ELOOP";
    throw refusal(isLink ? "it is a symbolic link" : "it cannot be opened", cause);
  });
  const stat = await file.stat();
  const isOwn = user === undefined || stat.uid === user.uid;
  if (stat.isFile() && isOwn) return file;
  await file.close();
  throw refusal(
    isOwn ? "it is not a regular file" : `it belongs to uid ${stat.uid}, not to the job`,
  );
}

/** Returns the extents, one per block, of a file that is stored entirely in one block file. */
function extentsOf(size: number, writeId: WriteId, blockSizeBytes: number): Extent[] {
  const extents: Extent[] = [];
  for (let fileOffset = 0; fileOffset < size; fileOffset += blockSizeBytes) {
    const length = Math.min(blockSizeBytes, size - fileOffset);
    const blockIndex = fileOffset / blockSizeBytes;
    extents.push({ fileOffset, length, writeId, blockIndex, offset: 0 });
  }
  return extents;
}

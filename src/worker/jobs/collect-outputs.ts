/**
 * Stores the outputs of a successful job. A block file is named after its inode, so the worker
 * first asks the leader for the inodes of a directory's files, one page at a time.
 *
 * A rerun hashes a whole directory before it stores anything, so that it never mixes the files of
 * two results.
 *
 * Invariant: when a job is rerun, its output is stored under the original inodes only if it is
 * identical to the recorded output. An output that differs gets new inodes, and the leader keeps it
 * separate from the original.
 */
import { createOutputHash } from "../../lib/codec/output-hash.ts";
import type { JobAttempt } from "../../lineage/runner.ts";
import type { OutputEntry, StoredFile } from "../../rpc/protocol/lineage/job-files.ts";
import { maxOutputBatch } from "../../rpc/protocol/lineage/job-outputs.ts";
import type { LineageOutput } from "../../rpc/protocol/lineage/jobs.ts";
import { textOf } from "../../ufs/paths.ts";
import type { AttemptLeader } from "./attempt-leader.ts";
import { inLanes } from "./lanes.ts";
import { type OpenOutput, type OuterTarget, OutputDirectory, openOutput } from "./output-files.ts";
import { changedOutput, type Digest, type OutputStore } from "./output-store.ts";

/**
 * Limit on the total path length in one page of output files, so that it fits in a Raft log entry.
 */
const pagePathBytes = 64 * 1024;

export interface Collection extends Pick<JobAttempt, "outputs" | "user" | "signal"> {
  readonly store: Pick<OutputStore, "digest" | "store" | "discard">;
  readonly leader: Pick<AttemptLeader, "beginOutputs" | "finishOutputs">;
  /** The job's run time. The leader uses it to decide how many replicas the outputs get. */
  readonly durationMs: number;
  readonly outerTarget?: OuterTarget;
}

/** The local content of one declared output. */
interface Content {
  readonly output: number;
  readonly entries: readonly OutputEntry[];
  readonly open: (path: string) => Promise<OpenOutput>;
  /** The files that have been hashed so far, by relative path. */
  readonly digests: Map<string, Digest>;
}

/**
 * Stores a job's outputs and returns one result per declared output. A result has no extents if its
 * files were already reported to the leader in separate calls.
 * @throws WeirError `JobFailed` if an output is unusable; `NoSpace`; the leader's errors
 */
export async function collectOutputs(
  recorded: readonly LineageOutput[],
  collection: Collection,
): Promise<StoredFile[]> {
  const results: StoredFile[] = [];
  for (const [index, output] of recorded.entries()) {
    const collect = output.kind === "directory" ? collectDirectory : collectFile;
    results.push(await collect(index, output, collection));
  }
  return results;
}

async function collectFile(
  output: number,
  { path, inode, hash }: LineageOutput,
  collection: Collection,
): Promise<StoredFile> {
  const { store, outputs, user } = collection;
  const open = () => openOutput(outputs[output]!.path, user, textOf(path));
  // Store the file before comparing its hash with the recorded one. A rerun's output rarely
  // differs, and hashing first would mean reading the file twice.
  const opened = await open();
  const stored = await store.store(opened, inode);
  if (hash === undefined || hash === stored.hash) return { ...stored, mode: opened.mode };
  await store.discard(stored);
  const entries = [{ path: "", kind: "file" }] as const;
  const content = { output, entries, open, digests: new Map([["", stored]]) };
  await storeInPages(content, { differs: true }, collection);
  return { inode, size: stored.size, hash: stored.hash, extents: [] };
}

async function collectDirectory(
  output: number,
  { path, inode, hash }: LineageOutput,
  collection: Collection,
): Promise<StoredFile> {
  const { store, outputs, user, signal, outerTarget } = collection;
  const directory = await OutputDirectory.at(outputs[output]!.path, user, textOf(path));
  const entries = await directory.list(signal, { outerTarget });
  const open = (file: string) => directory.open(file);
  const content: Content = { output, entries, open, digests: new Map() };
  const digestAll = async () => {
    await inLanes(entries.values(), async (entry) => {
      if (entry.kind !== "file" || content.digests.has(entry.path)) return;
      content.digests.set(entry.path, await store.digest(await open(entry.path)));
    });
    return manifestDigest(content);
  };
  const rerun = hash === undefined ? undefined : await digestAll();
  await storeInPages(content, { differs: rerun?.hash !== hash }, collection);
  return { inode, ...(rerun ?? (await digestAll())), extents: [], mode: await directory.mode() };
}

/** Returns a directory's total size, and a hash of all its paths and contents. */
function manifestDigest({ entries, digests }: Content): Digest {
  const hash = createOutputHash();
  let size = 0;
  for (const { path, target } of entries) {
    const file = digests.get(path);
    const content = target === undefined ? (file?.hash ?? "") : `->${target}`;
    hash.update(Buffer.from(`${path}\0${content}\0`, "latin1"));
    size += file?.size ?? 0;
  }
  return { size, hash: hash.digest("hex") };
}

async function storeInPages(
  { output, entries: all, open, digests }: Content,
  { differs }: { differs: boolean },
  { store, leader, durationMs }: Collection,
): Promise<void> {
  for (const { from, entries } of pagesOf(all)) {
    const inodes = await leader.beginOutputs({ output, differs, from, entries });
    const files: StoredFile[] = [];
    await inLanes(entries.entries(), async ([index, { path }]) => {
      const inode = inodes[index];
      if (inode === undefined) return;
      const opened = await open(path);
      const stored = await store.store(opened, inode);
      const { size, hash } = digests.get(path) ?? stored;
      if (hash !== stored.hash) throw changedOutput(opened.shown);
      digests.set(path, { size, hash });
      files.push(stored);
    });
    if (files.length > 0) await leader.finishOutputs(files, durationMs);
  }
}

/** Splits entries into pages. An empty directory has one empty page. */
function* pagesOf(entries: readonly OutputEntry[]) {
  let [from, bytes] = [0, 0];
  for (const [index, { path, target = "" }] of entries.entries()) {
    if (index - from === maxOutputBatch || bytes >= pagePathBytes) {
      yield { from, entries: entries.slice(from, index) };
      [from, bytes] = [index, 0];
    }
    bytes += path.length + target.length;
  }
  yield { from, entries: entries.slice(from) };
}

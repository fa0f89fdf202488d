/**
 * Finds, checks and reads the versions that a bucket keeps of a job's inputs. Reads bypass the
 * cache, which identifies data by inode and write id. An old version may have neither any more.
 */
import { buffer } from "node:stream/consumers";
import pMap from "p-map";
import { createOutputHash } from "../../lib/codec/output-hash.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import { isRefusal } from "../../lib/ufs-failures.ts";
import { pickRights } from "../../rpc/inode-rules/rights.ts";
import type { PinnedObject } from "../../rpc/protocol/lineage/bucket-versions.ts";
import type { Task } from "../../rpc/protocol/tasks.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import { textOf } from "../../ufs/paths.ts";
import type { UfsMounts } from "../mounts/ufs-mounts.ts";

export type Buckets = Pick<UfsMounts, "get">;

/** These requests carry no data, so more of them run at once than files are hashed. */
const concurrency = 32;

/** Looks up the version ids of objects. An object that has changed gets none. */
export async function findVersions(
  { taskId, mountId, objects }: Extract<Task, { kind: "findVersions" }>,
  mounts: Buckets,
  signal: AbortSignal,
): Promise<TaskResult> {
  const ufs = await mounts.get(mountId);
  const find = async ({ path, fingerprint }: (typeof objects)[number]) => {
    try {
      const found = await ufs.versionOf?.(path, fingerprint);
      return found && found !== "unversioned"
        ? { ...found, path, rights: pickRights(found) }
        : found;
    } catch (thrown) {
      if (isRefusal(thrown)) return undefined;
      throw thrown;
    }
  };
  const first = await find(objects[0]!);
  if (first === "unversioned") return { kind: "versionsFound", taskId, versions: undefined };
  const found = [first, ...(await pMap(objects.slice(1), find, { concurrency, signal }))];
  const versions = found.map((each) => (each === "unversioned" ? undefined : each));
  return { kind: "versionsFound", taskId, versions };
}

/** Reads a byte of each version, and reports why those that have expired or are forbidden fail. */
export async function checkVersions(
  { taskId, objects }: Extract<Task, { kind: "checkVersions" }>,
  mounts: Buckets,
  signal: AbortSignal,
): Promise<TaskResult> {
  const check = async ({ mountId, path, fingerprint, size }: PinnedObject) => {
    const range = { offset: 0, length: Math.min(1, size), buffered: true };
    try {
      const ufs = await mounts.get(mountId);
      await buffer(ufs.read(path, { ...range, fingerprint, signal }));
      return undefined;
    } catch (thrown) {
      if (!isUnreadable(thrown)) throw thrown;
      // The message names UFS addresses, which are not for all users.
      return toWeirError(thrown, "Cannot read a version").code;
    }
  };
  const errors = await pMap(objects, check, { concurrency, signal });
  return { kind: "versionsChecked", taskId, errors };
}

function isUnreadable(thrown: unknown): boolean {
  return hasCode(thrown, "Stale", "NotFound") || isRefusal(thrown);
}

/**
 * Yields the content of a version. `input` is the file's path, for messages.
 * @throws WeirError `Stale` if it is unreadable; `JobFailed`, at the end, if it has other content
 */
export async function* readVersion(
  { mountId, path, fingerprint, size, hash }: PinnedObject,
  { input, mounts, signal }: { input: string; mounts: Buckets; signal: AbortSignal },
): AsyncIterable<Uint8Array> {
  const operation = `Cannot read the recorded version of "${textOf(input)}"`;
  const digest = createOutputHash();
  try {
    const ufs = await mounts.get(mountId);
    for await (const chunk of ufs.read(path, { offset: 0, length: size, fingerprint, signal })) {
      digest.update(chunk);
      yield chunk;
    }
  } catch (cause) {
    if (!isUnreadable(cause)) throw cause;
    // This code makes the leader check the versions again, and explain the failure.
    throw new WeirError("Stale", `${operation}: the bucket no longer serves it`, { cause });
  }
  if (digest.digest("hex") === hash) return;
  throw new WeirError("JobFailed", `${operation}: its content does not have the recorded hash`);
}

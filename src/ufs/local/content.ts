/**
 * Reads local files with fingerprint checks, and replaces them atomically.
 *
 * A retried write starts over. Attempts would otherwise share a temporary file, through which a
 * stale one could still write after its successor has published the file.
 */
import { constants } from "node:fs";
import { type FileHandle, link, lstat, open, rename, unlink } from "node:fs/promises";
import { setImmediate as nextTurn } from "node:timers/promises";
import { ignoring, writeAll, syncPath } from "../../lib/os/file-io.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { pooledBuffer, recycle, retain } from "../../lib/memory/buffer-pool.ts";
import { type Anchor, temporaryName } from "./anchor.ts";
import { conflictError, requireExpected } from "../conditions.ts";
import { requirePermit, refuseIfAborted } from "../errors.ts";
import { applyToHandle } from "./attributes.ts";
import { ownChanges } from "./own-changes.ts";
import { keepReplaced } from "./replaced.ts";
import {
  areOfOneFile,
  differInChangeTime,
  findEntry,
  fingerprintOf,
  type Place,
  statMatchesFingerprint,
} from "./stat.ts";
import type { HiddenKey } from "../object-store/encrypting-store.ts";
import { applyProperties, readProperties } from "./xattrs.ts";
import { assertLength, splitPath } from "../paths.ts";
import { checksumOnThread, isForThread } from "../transfers/movers.ts";
import type { ByteRange, Conditional, Expected, ReadOptions, WriteOptions } from "../types.ts";

const readChunkBytes = 1024 ** 2;
/** The most that is read into the caller's memory at once. Each chunk costs the main thread three calls. */
const lentChunkBytes = 4 * 1024 ** 2;
/** The usual file system block size. A smaller hole saves no space. */
const smallestHoleBytes = 4096;
/** Bytes of zeros to skip before yielding to the event loop. */
const skippedPerTurnBytes = 16 * 1024 ** 2;

/** Opens a file to read it. O_NONBLOCK: opening a fifo must not wait for a writer. */
export async function openRegular(host: Buffer, operation: string): Promise<FileHandle> {
  try {
    return await open(host, constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK);
  } catch (thrown) {
    const code = (thrown as NodeJS.ErrnoException).code;
    if (code !== "ELOOP" && code !== "ENXIO") throw thrown;
    throw new WeirError("InvalidArgument", `${operation}: it is not a regular file`, {
      cause: thrown,
    });
  }
}

/** Reads a range, and verifies the file's fingerprint after reading each chunk. */
export async function* readOpened(
  handle: FileHandle,
  options: ReadOptions,
  operation: string,
): AsyncIterable<Uint8Array> {
  const stat = await handle.stat({ bigint: true });
  if (!stat.isFile()) {
    throw new WeirError(
      stat.isDirectory() ? "IsDirectory" : "InvalidArgument",
      `${operation}: it is not a regular file`,
    );
  }
  const expected = options.fingerprint ?? fingerprintOf(stat);
  let offset = options.offset;
  const end = offset + options.length;
  for (;;) {
    refuseIfAborted(options.signal, operation);
    // Take another buffer for each chunk, because the consumer may retain it.
    const memory = options.into?.(offset) ?? pooledBuffer(Math.min(readChunkBytes, end - offset));
    // A read that hangs outlives its caller, who then recycles the memory.
    const buffer = retain(memory.subarray(0, Math.min(lentChunkBytes, end - offset)));
    const { bytesRead } = await handle
      .read(buffer, 0, buffer.length, offset)
      .finally(() => recycle(buffer));
    const now = await handle.stat({ bigint: true });
    const actual = fingerprintOf(now);
    const isTouched = options.isExact === true && differInChangeTime(expected, actual);
    if (isTouched || !statMatchesFingerprint(expected, now)) {
      throw new WeirError(
        "Stale",
        `${operation}: the file has fingerprint ${actual}, expected ${expected}`,
      );
    }
    if (bytesRead === 0) return;
    const chunk = buffer.subarray(0, bytesRead);
    yield options.into && isForThread(chunk) ? await checksumOnThread(chunk) : chunk;
    offset += bytesRead;
    if (offset >= end) return;
  }
}

interface ReplaceOptions extends WriteOptions {
  readonly inPlace?: boolean;
  readonly hiddenKey: HiddenKey | undefined;
  /** Gives the replaced file a hidden name. */
  readonly retain: (() => Promise<void>) | undefined;
}

/** Writes and syncs a temporary file, then renames it into place. Returns its fingerprint. */
export async function replaceFile(
  place: Place,
  source: AsyncIterable<Uint8Array>,
  options: ReplaceOptions,
  operation: string,
): Promise<string> {
  const { anchor } = place;
  const { name } = splitPath(place.path);
  const { expected, retain } = options;
  // With `inPlace`, write directly under the final name. This is used for hidden files that hold
  // data spilled from a full cache, so that cleanup after a crash can find them by name.
  const hidden = anchor.child(options.inPlace === true ? name : temporaryName());
  const flags = constants.O_WRONLY | constants.O_CREAT | constants.O_EXCL | constants.O_NOFOLLOW;
  const handle = await open(hidden, flags, 0o600);
  let placed = false;
  try {
    await writeSparse(handle, source, { from: 0, to: options.size }, { ...options, operation });
    const properties =
      options.properties ?? (await readProperties(anchor.child(name), options.hiddenKey));
    if (properties !== undefined) await applyProperties(handle, properties, options.hiddenKey);
    await applyToHandle(handle, options.attributes ?? {});
    await handle.sync();
    const written = await handle.stat({ bigint: true });
    requirePermit(options, operation);
    const old = expected || retain ? await findEntry(place) : undefined;
    // The check in `publish` cannot do this, because keeping the file changes its ctime.
    if (old && !(await ownChanges.meets(options, expected ?? "", old.stat)))
      throw conflictError(operation);
    await ownChanges.changing([old], async () => {
      if (retain !== undefined) {
        requireExpected(expected, old && fingerprintOf(old.stat), operation);
        await retain();
      }
      await keepReplaced(anchor, name, options.keeps);
      await publish(hidden, { anchor, name }, options, operation);
    });
    placed = true;
    // Moving the file into place changed its ctime, so stat it again. If another program has
    // already modified it, return the earlier fingerprint, so that the change is detected.
    const now = await handle.stat({ bigint: true });
    await syncPath(anchor.self);
    return fingerprintOf(statMatchesFingerprint(fingerprintOf(written), now) ? now : written);
  } catch (thrown) {
    throw toWeirError(thrown, operation);
  } finally {
    await handle.close();
    if (!placed) await unlink(hidden).catch(() => undefined);
  }
}

/** Writes the source to the last range of a file, and returns the parts that it has not left as holes. */
export async function writeSparse(
  handle: FileHandle,
  source: AsyncIterable<Uint8Array>,
  { from, to }: ByteRange,
  { signal, operation }: { readonly signal?: AbortSignal | undefined; readonly operation: string },
): Promise<ByteRange[]> {
  // Fail early if the file system does not support this size.
  await handle.truncate(to);
  const written: { from: number; to: number }[] = [];
  let offset = from;
  let skippedBytes = 0;
  for await (const chunk of source) {
    refuseIfAborted(signal, operation);
    const start = offset;
    offset += chunk.length;
    if (offset > to) assertLength(offset - from, to - from, operation);
    if (!isHole(chunk)) {
      await writeAll(handle, chunk, start);
      const last = written.at(-1);
      if (last?.to === start) last.to = offset;
      else written.push({ from: start, to: offset });
      continue;
    }
    skippedBytes += chunk.length;
    if (skippedBytes < skippedPerTurnBytes) continue;
    // Skipping holes does no I/O, so yield to avoid blocking the event loop.
    await nextTurn();
    skippedBytes = 0;
  }
  assertLength(offset - from, to - from, operation);
  refuseIfAborted(signal, operation);
  return written;
}

/**
 * Checks that the entry `name` has the expected fingerprint, or is absent if `expected` is null.
 * @throws WeirError `Conflict`
 */
export async function requireExpectedEntry(
  anchor: Anchor,
  name: string,
  expected: Expected,
  operation: string,
): Promise<void> {
  if (expected === undefined) return;
  const stat = await ignoring(lstat(anchor.child(name), { bigint: true }), "ENOENT");
  requireExpected(expected, stat && fingerprintOf(stat), operation);
}

/** Like `requireExpectedEntry`, but whatever has been written to the file since. */
export async function requireSameFile(
  anchor: Anchor,
  name: string,
  expected: Expected,
  operation: string,
): Promise<void> {
  const stat = await ignoring(lstat(anchor.child(name), { bigint: true }), "ENOENT");
  if (!expected || !stat || !areOfOneFile(expected, fingerprintOf(stat)))
    throw conflictError(operation);
}

/** Gives a temporary file or symbolic link its final name. @throws WeirError `Conflict` */
export async function publish(
  hidden: Buffer,
  { anchor, name }: { readonly anchor: Anchor; readonly name: string },
  options: Conditional,
  operation: string,
): Promise<void> {
  if (options.expected === null) {
    requirePermit(options, operation);
    // The target must not exist, so try link(2), which unlike rename(2) never replaces a file. If
    // that fails (some file systems lack hard links), check the target and rename instead.
    const isLinked = await link(hidden, anchor.child(name)).then(
      () => true,
      () => false,
    );
    if (isLinked) return unlink(hidden);
  }
  await requireExpectedEntry(anchor, name, options.expected, operation);
  requirePermit(options, operation);
  await rename(hidden, anchor.child(name));
}

/** Returns whether a chunk is all zeros. Such chunks are skipped to keep sparse files sparse. */
export function isHole(chunk: Uint8Array): boolean {
  if (chunk.length < smallestHoleBytes || chunk[0] !== 0) return false;
  // The first byte is zero, so the chunk is all zeros if every byte equals its predecessor.
  return Buffer.compare(chunk.subarray(1), chunk.subarray(0, -1)) === 0;
}

/**
 * Writes a new version of a local file into its inode, so that programs that have it open, and its other
 * hard links, stay with it. That is done for an append, for emptying the file as logrotate does, and for any
 * edit of a file with other links.
 *
 * A write compares the source with the file. If the file is a prefix of it, only the rest is appended,
 * which also continues an interrupted write. A file with other links is otherwise truncated first. The
 * bytes to append go to a record before the file changes (edit-record.ts), so a failing source changes
 * nothing, and a retry can tell Weir's tail from another program's.
 *
 * Invariants
 * 1. Bytes are added with O_APPEND, so they never overwrite those that another program appends.
 * 2. New rights never apply to removed bytes, nor old rights or set-id bits to new ones.
 */
import { type BigIntStats, constants } from "node:fs";
import { type FileHandle, lstat, open, rename, unlink } from "node:fs/promises";
import { hasCode } from "../../lib/errors.ts";
import { ignoring, syncPath } from "../../lib/os/file-io.ts";
import { areSameRights } from "../../rpc/inode-rules/rights.ts";
import { conflictError, requireExpected } from "../conditions.ts";
import { refuseIfAborted, requirePermit } from "../errors.ts";
import { replacedName } from "../paths.ts";
import type { ByteRange, ReadOptions, UfsAttributes, WriteOptions } from "../types.ts";
import { readPermissions } from "./acls.ts";
import { type Anchor, descriptorPath, temporaryName } from "./anchor.ts";
import { applyToOpenEntry } from "./attributes.ts";
import { openRegular, requireExpectedEntry, writeSparse } from "./content.ts";
import { chunksOf, EditRecord, headerBytes } from "./edit-record.ts";
import {
  contentPart,
  isTouchedSince,
  fingerprintOf,
  secondsOf,
  sizeOf,
  statMatchesFingerprint,
  timestampOf,
} from "./stat.ts";
import { writeUserXattrs } from "./user-xattrs.ts";

type Source = AsyncIterable<Uint8Array>;

/** A file of an open directory. */
interface Target {
  readonly anchor: Anchor;
  readonly name: string;
  readonly operation: string;
}

interface Edit extends Target {
  readonly file: FileHandle;
  readonly stat: BigIntStats;
  readonly options: WriteOptions;
  /** The record of an earlier attempt that has left the file as it is. */
  readonly earlier: EditRecord | undefined;
}

/** The worker may not write the file, or it is a running program, or no regular file. */
const unwritableCodes = ["EACCES", "EPERM", "ETXTBSY", "ELOOP", "ENXIO", "EISDIR", "ENOENT"];
/** A record names the first and the latest of the fingerprints that a series of attempts has met. */
const maxBases = 16;

/**
 * Writes the file in place and returns its fingerprint. If the file is to be replaced instead, returns
 * the result of `replace`, which gets all of its bytes. `readKept` reads the version `options.keeps`.
 * @throws the system's error, or WeirError `Conflict`
 */
export async function editFile(
  target: Target,
  source: Source,
  options: WriteOptions,
  { replace, readKept }: { replace: (source: Source) => Promise<string>; readKept: () => Source },
): Promise<string> {
  const { anchor, name, operation } = target;
  const { keeps, size } = options;
  const flags = constants.O_RDWR | constants.O_APPEND | constants.O_NOFOLLOW | constants.O_NONBLOCK;
  await using file = await ignoring(open(anchor.child(name), flags), ...unwritableCodes);
  const stat = await file?.stat({ bigint: true });
  if (file === undefined || stat?.isFile() !== true) return await replace(source);
  requireExpected(options.expected, fingerprintOf(stat), operation);
  const isOwner = [0, Number(stat.uid)].includes(process.geteuid?.() ?? 0);
  if (!isOwner && !(await hasRights(file, stat, options.attributes))) return await replace(source);

  await using record = await EditRecord.open(anchor, name);
  const earlier = (await record?.allows(stat)) === true ? record : undefined;
  const edit = { ...target, file, stat, options, earlier };
  const previous = await ignoring(
    lstat(anchor.child(replacedName(name)), { bigint: true }),
    "ENOENT",
  );
  const isCurrent = keeps !== undefined && statMatchesFingerprint(keeps, stat);
  const isRecorded = keeps !== undefined && earlier?.keeps(keeps) === true;
  // A replacement would take the kept version from a retry, if that is a part of this inode.
  const mustStay = stat.nlink > (previous?.ino === stat.ino ? 2n : 1n) || isRecorded || size === 0;
  // An attempt has replaced the file, so nobody has this inode open, and a record would displace the
  // kept version.
  const isReplaced = keeps !== undefined && !isCurrent && !isRecorded;
  const oldSize = Number(stat.size);
  if (!mustStay && (size < oldSize || isReplaced)) return await replace(source);

  const [first] = options.unchanged?.ranges ?? [];
  const knownBytes = isCurrent && first?.from === 0 ? Math.min(first.to, oldSize) : 0;
  if (knownBytes > 0) options.unchanged?.omit([{ from: 0, to: knownBytes }]);
  const chunks = source[Symbol.asyncIterator]();
  try {
    const { sameBytes, rest } = await skipSame(edit, chunks, knownBytes);
    if (sameBytes === oldSize) {
      const isPrefix = isCurrent || (isRecorded && earlier.header.savedBytes === undefined);
      return await write(edit, oldSize, rest, isPrefix ? undefined : readKept);
    }
    const whole = (async function* () {
      yield* chunksOf(file, { from: 0, to: sameBytes });
      yield* rest;
    })();
    return await (mustStay ? write(edit, 0, whole, readKept) : replace(whole));
  } finally {
    await chunks.return?.();
  }
}

/** Returns whether the file has these rights already, and no set-id bit. */
async function hasRights(file: FileHandle, stat: BigIntStats, wanted: UfsAttributes = {}) {
  const [uid, gid, mode] = [Number(stat.uid), Number(stat.gid), Number(stat.mode & 0o7777n)];
  const opened = { path: descriptorPath(file.fd), isDirectory: false };
  const present = { uid, gid, ...(await readPermissions(opened, mode)) };
  const given = { uid: wanted.uid ?? uid, gid: wanted.gid ?? gid, mode: wanted.mode ?? mode };
  return (mode & 0o6000) === 0 && areSameRights(present, { ...given, acls: wanted.acls });
}

/** Consumes the source for as long as it repeats the file from `from` on, and returns the rest. */
async function skipSame(
  { file, stat, options, operation }: Edit,
  chunks: AsyncIterator<Uint8Array>,
  from: number,
): Promise<{ sameBytes: number; rest: Source }> {
  const size = Number(stat.size);
  let sameBytes = from;
  let left: Uint8Array = new Uint8Array();
  while (sameBytes < size && left.length === 0) {
    refuseIfAborted(options.signal, operation);
    const next = await chunks.next();
    if (next.done === true) break;
    left = next.value;
    const range = { from: sameBytes, to: Math.min(size, sameBytes + left.length) };
    for await (const present of chunksOf(file, range)) {
      if (Buffer.compare(present, left.subarray(0, present.length)) !== 0) break;
      sameBytes += present.length;
      left = left.subarray(present.length);
    }
  }
  async function* rest(): Source {
    if (left.length > 0) yield left;
    yield* { [Symbol.asyncIterator]: () => chunks };
  }
  return { sameBytes, rest: rest() };
}

/** Makes `tail` the content of the file from `offset` on. With `readKept`, saves that version first. */
async function write(
  edit: Edit,
  offset: number,
  tail: Source,
  readKept: (() => Source) | undefined,
): Promise<string> {
  const { anchor, name, operation, options, earlier } = edit;
  const { size, signal } = options;
  const [hidden, recorded] = [anchor.child(temporaryName()), anchor.child(replacedName(name))];
  await using handle = await open(hidden, "wx+", 0o600);
  let record: EditRecord;
  let data: ByteRange[];
  try {
    let { keeps } = options;
    let savedBytes: number | undefined;
    if (keeps !== undefined && readKept !== undefined) {
      const range = { from: headerBytes, to: headerBytes + sizeOf(keeps) };
      try {
        await writeSparse(handle, readKept(), range, { signal, operation });
        savedBytes = sizeOf(keeps);
      } catch (thrown) {
        if (!hasCode(thrown, "Stale")) throw thrown;
        keeps = undefined;
        await handle.truncate(0);
      }
    }
    const bases = [...new Set([...(earlier?.header.bases ?? []), fingerprintOf(edit.stat)])];
    if (bases.length > maxBases) bases.splice(maxBases / 2, 1);
    record = new EditRecord(handle, { bases, keeps, savedBytes, offset, size });
    const range = { from: record.tailOffset, to: record.tailOffset + size - offset };
    data = await writeSparse(handle, tail, range, { signal, operation });
    await record.commit();
    await requireExpectedEntry(anchor, name, fingerprintOf(edit.stat), operation);
    const now = fingerprintOf(await edit.file.stat({ bigint: true }));
    if (options.isExact === true && isTouchedSince(options.expected!, now))
      throw conflictError(operation);
    requirePermit(options, operation);
    await rename(hidden, recorded);
  } catch (thrown) {
    await unlink(hidden).catch(() => undefined);
    throw thrown;
  }
  await syncPath(anchor.self);
  const { fingerprint, isExact } = await replay(edit, record, data);
  if (isExact && record.header.keeps !== undefined) await record.end(fingerprint);
  else await ignoring(unlink(recorded), "ENOENT");
  return fingerprint;
}

/** Applies a record to its file. `data` are the ranges of the record that are no holes. */
async function replay(
  { anchor, name, operation, options, file, stat }: Edit,
  record: EditRecord,
  data: readonly ByteRange[],
): Promise<{ fingerprint: string; isExact: boolean }> {
  const { offset, size } = record.header;
  const { mtime, xattrs, ...rights } = options.attributes ?? {};
  const entry = { path: descriptorPath(file.fd), stat: () => file.stat({ bigint: true }) };
  const permit = () => {
    refuseIfAborted(options.signal, operation);
    requirePermit(options, operation);
  };
  const needsRights = !(await hasRights(file, stat, rights));
  try {
    await requireExpectedEntry(anchor, name, fingerprintOf(stat), operation);
  } catch (thrown) {
    await ignoring(unlink(anchor.child(replacedName(name))), "ENOENT");
    throw thrown;
  }
  permit();
  let end = offset;
  const skipTo = async (position: number) => {
    if (position === end) return;
    permit();
    await file.truncate(Number((await entry.stat()).size) + position - end);
    end = position;
  };
  try {
    if (offset < stat.size) await file.truncate(offset);
    if (needsRights) await applyToOpenEntry(entry, { mode: Number(stat.mode), ...rights });
    await writeUserXattrs(entry.path, xattrs);
    for (const range of data) {
      await skipTo(offset + range.from - record.tailOffset);
      for await (let chunk of chunksOf(record.handle, range)) {
        while (chunk.length > 0) {
          permit();
          const { bytesWritten } = await file.write(chunk);
          end += bytesWritten;
          chunk = chunk.subarray(bytesWritten);
        }
      }
    }
    await skipTo(size);
  } catch (thrown) {
    // On a full disk, the retry needs the space of the record.
    const now = await entry.stat();
    if (Number(now.size) === end) await record.end(fingerprintOf(now));
    throw thrown;
  }
  if (mtime !== undefined && Number((await entry.stat()).size) === size) {
    // Only the owner may set the time.
    await ignoring(file.utimes(secondsOf(timestampOf(stat.atimeNs)), secondsOf(mtime)), "EPERM");
  }
  const now = await entry.stat();
  await file.sync();
  if (now.size < size || now.nlink === 0n) throw conflictError(operation);
  // If another program has appended too, the file has the bytes of both. No file has the returned
  // fingerprint then, so the next sync loads it.
  const fingerprint = fingerprintOf({ ...now, size: BigInt(size) });
  return { fingerprint, isExact: Number(now.size) === size };
}

/**
 * Reads a range of the version that a write in place keeps.
 * @throws `stale` if there is no such version
 */
export async function* readKeptVersion(
  record: EditRecord,
  file: FileHandle,
  { offset, length, signal }: ReadOptions,
  stale: unknown,
): Source {
  const { keeps, savedBytes } = record.header;
  const start = savedBytes === undefined ? 0 : headerBytes;
  const range = { from: start + offset, to: start + Math.min(offset + length, sizeOf(keeps!)) };
  const requireKept = async () => {
    signal?.throwIfAborted();
    if (savedBytes !== undefined) return;
    if (!(await record.allows(await file.stat({ bigint: true })))) throw stale;
  };
  for await (const chunk of chunksOf(savedBytes === undefined ? file : record.handle, range)) {
    await requireKept();
    yield chunk;
  }
  await requireKept();
}

/** See `UnderFileSystem.isEditOf`. */
export async function isEditOf(
  { anchor, name, operation }: Target,
  { base, now }: { readonly base: string; readonly now: string },
): Promise<boolean> {
  await using record = await EditRecord.open(anchor, name);
  if (record?.header.bases.some((each) => contentPart(each) === contentPart(base)) !== true)
    return false;
  await using file = await openRegular(anchor.child(name), operation);
  const stat = await file.stat({ bigint: true });
  return statMatchesFingerprint(now, stat) && (await record.explains(file, stat));
}

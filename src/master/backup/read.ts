/** Reads and verifies backup files. */
import { createHash, type Hash } from "node:crypto";
import { type FileHandle, open, readdir, stat } from "node:fs/promises";
import { join } from "node:path";
import { convertBackupItem } from "../../conversion/backups.ts";
import { crc32 } from "../../lib/codec/crc32.ts";
import { rethrowAs, toWeirError, WeirError } from "../../lib/errors.ts";
import { frameHeaderBytes } from "../../lib/codec/framing.ts";
import { decode } from "../../lib/codec/schema.ts";
import {
  type BackupEnd,
  type BackupHeader,
  type BackupItem,
  backupItem,
} from "../../rpc/protocol/backup-items.ts";
import { decodeChunk } from "../metastore/snapshot/chunk-codec.ts";
import { StateHash } from "../metastore/state-hash.ts";
import type { KeyValue } from "../metastore/types.ts";
import { backupMagic, backupSuffix, maxBackupFrameBytes } from "./format.ts";
import {
  firstConvertedFormat,
  formatVersion,
  rangeText,
  requireFormatVersion,
} from "../../lib/codec/format-version.ts";
import { thisBuild } from "../../lib/package.ts";

/** Receives the size of each part of a backup file that was read. */
export type OnRead = (bytes: number) => void;

/** A backup that passed full verification. */
export interface VerifiedBackup {
  readonly path: string;
  readonly bytes: number;
  readonly header: BackupHeader;
  readonly end: BackupEnd;
}

/** A backup of which only the header and end were checked. `damage` says why it is unusable. */
export interface ListedBackup {
  readonly path: string;
  readonly bytes: number;
  readonly header: BackupHeader | undefined;
  readonly end: BackupEnd | undefined;
  /** Why the backup cannot be read. */
  readonly damage: string | undefined;
  /** Set if the reason is its format. The build that wrote it can still read it. */
  readonly isOtherFormat?: boolean;
}

/**
 * Reads a whole backup and verifies its CRCs, counts, hashes and key order.
 * @throws WeirError `Corrupt` with file and offset; `NotFound`
 */
export async function verifyBackup(path: string, onRead?: OnRead): Promise<VerifiedBackup> {
  return withFile(path, async (file) => {
    const reader = new BackupReader(path, file);
    const header = await reader.header();
    // Iterating over the rows verifies them.
    const rows = reader.rows(onRead);
    while ((await rows.next()).done !== true);
    return { path, bytes: reader.offset, header, end: reader.end! };
  });
}

/**
 * Checks that this build can use or convert a backup's rows. Verifying them does not need that.
 * @throws WeirError `NotSupported`
 */
export function requireSupportedBackup(path: string, header: BackupHeader): void {
  const { clusterVersion, version: release } = header;
  if (firstConvertedFormat <= clusterVersion && clusterVersion <= formatVersion) return;
  const supported = rangeText("version", firstConvertedFormat, formatVersion);
  throw new WeirError(
    "NotSupported",
    `Cannot use the backup "${path}": it has cluster version ${clusterVersion}, and release ${thisBuild.release} supports ${supported}. ` +
      `Hint: use release ${release}, which took it, or choose another with weir backup ls`,
  );
}

/** Lists the backups in a directory, oldest first. Reads only their header and end frames. */
export async function listBackups(directory: string): Promise<ListedBackup[]> {
  const names = await readdir(directory).catch(
    rethrowAs(`Cannot list the backups in "${directory}"`),
  );
  const found: ListedBackup[] = [];
  for (const name of names.sort()) {
    if (name.endsWith(backupSuffix)) found.push(await inspect(join(directory, name)));
  }
  return found.sort((a, b) => (a.header?.takenMs ?? 0) - (b.header?.takenMs ?? 0));
}

async function inspect(path: string): Promise<ListedBackup> {
  const { size: bytes } = await stat(path);
  let header: BackupHeader | undefined;
  let end: BackupEnd | undefined;
  try {
    await withFile(path, async (file) => {
      header = await new BackupReader(path, file).header();
      end = await endOf(path, file, bytes);
    });
    return { path, bytes, header, end, damage: undefined };
  } catch (thrown) {
    const { code, message } = toWeirError(thrown, "Cannot read the backup");
    return { path, bytes, header, end, damage: message, isOtherFormat: code === "NotSupported" };
  }
}

/** Reads the end frame. Fails if the file was truncated or appended to. */
async function endOf(path: string, file: FileHandle, bytes: number): Promise<BackupEnd> {
  const length = (await readAt(file, bytes - 4, 4))?.readUInt32BE(0) ?? 0;
  const frame = await readAt(file, bytes - 4 - length, length);
  const item = frame !== undefined && isWholeFrame(frame) ? itemOf(frame) : undefined;
  if (item?.kind === "end") return item;
  throw damage(path, bytes, "the end frame is missing: the file is truncated");
}

function itemOf(frame: Buffer): BackupItem | undefined {
  try {
    return decode(backupItem, frame.subarray(frameHeaderBytes), "backup");
  } catch {
    return undefined;
  }
}

function isWholeFrame(frame: Buffer): boolean {
  if (frame.length < frameHeaderBytes) return false;
  const payload = frame.subarray(frameHeaderBytes);
  return frame.readUInt32BE(0) === payload.length && frame.readUInt32BE(4) === crc32(payload);
}

export function openBackup(path: string): Promise<FileHandle> {
  return open(path, "r").catch(rethrowAs(`Cannot open the backup "${path}"`));
}

async function withFile<T>(path: string, use: (file: FileHandle) => Promise<T>): Promise<T> {
  const file = await openBackup(path);
  try {
    return await use(file);
  } finally {
    await file.close();
  }
}

/** Reads a backup sequentially. Call `header`, then consume all of `rows`. */
export class BackupReader {
  readonly #path: string;
  readonly #file: FileHandle;
  readonly #sha256: Hash = createHash("sha256");
  /** The mark in the magic number, once that has been read. */
  #format = 0;
  #header: BackupHeader | undefined;
  /** File offset of the next frame. */
  offset = 0;
  /** The end frame. Set once all rows have been verified against it. */
  end: BackupEnd | undefined;

  constructor(path: string, file: FileHandle) {
    this.#path = path;
    this.#file = file;
  }

  async header(): Promise<BackupHeader> {
    const magic = await readAt(this.#file, 0, backupMagic.length);
    if (magic?.subarray(0, -1).equals(backupMagic.subarray(0, -1)) !== true) {
      throw this.#corruptionError("the backup magic number is missing");
    }
    this.#format = magic.at(-1)!;
    requireFormatVersion(this.#format, `the backup "${this.#path}"`, firstConvertedFormat);
    this.#sha256.update(magic);
    this.offset = magic.length;
    const item = await this.#next();
    if (item.kind !== "header") throw this.#corruptionError("the first frame is not a header");
    this.#header = item;
    return item;
  }

  async *rows(onRead?: OnRead): AsyncGenerator<readonly KeyValue[]> {
    const hash = new StateHash();
    let chunks = 0;
    let count = 0;
    let last = "";
    for (;;) {
      const at = this.offset;
      const item = await this.#next();
      if (item.kind === "header") throw this.#corruptionError("it has a second header", at);
      if (item.kind === "end") {
        const totals = {
          chunks,
          rows: count,
          hash: hash.digest(),
          sha256: this.#sha256.digest("hex"),
        };
        await this.#finish(item, totals, at);
        return;
      }
      const rows = this.#rowsOf(item.chunk, at);
      for (const [key, value] of rows) {
        if (key <= last) throw this.#corruptionError("its keys are not in order", at);
        last = key;
        hash.add(key, value);
      }
      chunks++;
      count += rows.length;
      onRead?.(this.offset - at);
      yield rows;
    }
  }

  /** Returns the chunk at `offset`, which must come from an earlier pass through `rows`. */
  async rowsAt(offset: number): Promise<readonly KeyValue[]> {
    const { item } = await this.#itemAt(offset);
    if (item.kind !== "rows")
      throw this.#corruptionError("the file changed while it was being read", offset);
    return this.#rowsOf(item.chunk, offset);
  }

  #rowsOf(chunk: Uint8Array, at: number): readonly KeyValue[] {
    try {
      return decodeChunk(chunk);
    } catch (cause) {
      throw this.#corruptionError("a chunk has a CRC mismatch", at, cause);
    }
  }

  async #finish(
    end: BackupEnd,
    found: { chunks: number; rows: number; hash: string; sha256: string },
    at: number,
  ): Promise<void> {
    const stated = { ...end, hash: this.#header!.stateHash };
    for (const what of ["chunks", "rows", "hash", "sha256"] as const) {
      if (stated[what] !== found[what]) {
        const expected = String(stated[what]);
        throw this.#corruptionError(
          `the computed "${what}" is ${found[what]}, expected ${expected}`,
          at,
        );
      }
    }
    const length = await readAt(this.#file, this.offset, 4);
    if (length?.readUInt32BE(0) !== this.offset - at)
      throw this.#corruptionError("the trailer is missing or invalid");
    this.offset += 4;
    if ((await this.#file.stat()).size !== this.offset) {
      throw this.#corruptionError("there is unexpected data after the end frame");
    }
    this.end = end;
  }

  async #next(): Promise<BackupItem> {
    const { item, header, payload } = await this.#itemAt(this.offset);
    if (item.kind !== "end") this.#sha256.update(header).update(payload);
    this.offset += header.length + payload.length;
    return item;
  }

  async #itemAt(at: number): Promise<{ item: BackupItem; header: Buffer; payload: Buffer }> {
    const header = await readAt(this.#file, at, frameHeaderBytes);
    if (header === undefined)
      throw this.#corruptionError("the end frame is missing: the file is truncated");
    const length = header.readUInt32BE(0);
    if (length > maxBackupFrameBytes)
      throw this.#corruptionError(`the frame length ${length} exceeds the limit`);
    const payload = await readAt(this.#file, at + frameHeaderBytes, length);
    if (payload === undefined)
      throw this.#corruptionError("a frame is incomplete: the file is truncated");
    if (crc32(payload) !== header.readUInt32BE(4))
      throw this.#corruptionError("a frame has a CRC mismatch");
    try {
      const current = convertBackupItem(payload, this.#format);
      return { item: decode(backupItem, current, "backup"), header, payload };
    } catch (cause) {
      throw this.#corruptionError("a frame cannot be decoded", at, cause);
    }
  }

  #corruptionError(what: string, at = this.offset, cause?: unknown): WeirError {
    return damage(this.#path, at, what, cause);
  }
}

/** Reads exactly `length` bytes, or returns undefined if the file is too short. */
async function readAt(
  file: FileHandle,
  position: number,
  length: number,
): Promise<Buffer | undefined> {
  if (position < 0) return undefined;
  const { size } = await file.stat();
  if (position + length > size) return undefined;
  const buffer = Buffer.allocUnsafe(length);
  for (let filled = 0; filled < length;) {
    const { bytesRead } = await file.read(buffer, filled, length - filled, position + filled);
    if (bytesRead === 0) return undefined;
    filled += bytesRead;
  }
  return buffer;
}

function damage(path: string, offset: number, what: string, cause?: unknown): WeirError {
  return new WeirError(
    "Corrupt",
    `Cannot use the backup "${path}": at byte ${offset} ${what}. Choose another backup: weir backup ls`,
    { cause },
  );
}

/**
 * The small files of one generation of a data set, and the threads that may open them, in shared memory.
 * The main thread writes the table, and any thread reads it without a lock.
 *
 * Invariant: a row is complete before an atomic store makes it reachable, and never changes afterwards.
 */
import type { Copy } from "../../../client/data-sets/snapshot.ts";
import type { InodeId, WriteId } from "../../../lib/ids.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import type { Header } from "../protocol/requests.ts";

/** Rows are added in aligned runs of this many positions. */
export const runRows = 256;
/** `name` is 256 times the name's offset, plus its length. A row of size 0 is unused. */
const field = { inode: 0, parent: 1, name: 2, size: 3, mode: 4, mtime: 5, object: 6, writeId: 7 };
const fieldCount = 8;
/** The average. Names beyond it are left out, and the main thread answers their lookups. */
const nameBytes = 80;
export const rowBytes = 8 * fieldCount + nameBytes + 2 * 4;
const permitCount = 4096;

export interface TableFile {
  readonly inode: InodeId;
  /** As on its ordinary path. */
  readonly parent: InodeId;
  /** One character per byte. */
  readonly name: string;
  readonly status: Pick<FileStatus, "size" | "mode" | "mtime">;
  readonly blockFile: Copy["blockFile"];
}

export interface Generation {
  readonly first: InodeId;
  readonly rows: number;
  /** The data set's root. */
  readonly root: InodeId;
  /** The attributes that the mount shows for one of the files. */
  readonly template: FileStatus;
}

export type FileTableMemory = Generation & ReturnType<typeof allocate>;

type Caller = Pick<Header, "pid" | "uid" | "gid">;

function allocate(rows: number, capacity: number) {
  return {
    /** By position divided by `runRows`: one more than the first row of that run, or 0. */
    runs: new Int32Array(new SharedArrayBuffer(4 * Math.ceil(rows / runRows))),
    fields: new Float64Array(new SharedArrayBuffer(8 * fieldCount * capacity)),
    names: new Uint8Array(new SharedArrayBuffer(nameBytes * capacity)),
    /** A hash table by parent and name, with linear probing: one more than a row, or 0. */
    byName: new Int32Array(new SharedArrayBuffer(2 * 4 * capacity)),
    /** By thread id modulo `permitCount`: the thread, its uid and its gid. */
    callers: new Uint32Array(new SharedArrayBuffer(3 * 4 * permitCount)),
    /** The `sharedNowMs` at which each permit ends. */
    expiries: new BigInt64Array(new SharedArrayBuffer(8 * permitCount)),
    /** Its one cell has the `sharedNowMs` until which the generation is known to be the current one. */
    current: new BigInt64Array(new SharedArrayBuffer(8)),
  };
}

/** Returns a monotonic time that is the same in all threads. */
export function sharedNowMs(): number {
  return process.uptime() * 1000;
}

export class FileTable {
  readonly memory: FileTableMemory;
  /** Only the main thread's instance counts these. */
  #rowCount = 0;
  #namesEnd = 0;

  constructor(memory: FileTableMemory) {
    this.memory = memory;
  }

  /** `capacity` is a positive multiple of `runRows`. */
  static create(generation: Generation, capacity: number): FileTable {
    return new FileTable({ ...generation, ...allocate(generation.rows, capacity) });
  }

  get capacity(): number {
    return this.memory.fields.length / fieldCount;
  }

  covers(inode: InodeId): boolean {
    return inode >= this.memory.first && inode < this.memory.first + this.memory.rows;
  }

  /** Adds the files of a run that the table lacks, if it has room. */
  add(run: number, files: readonly TableFile[]): void {
    const { first, runs, fields, names, byName } = this.memory;
    const start = this.#rowCount;
    if (start === this.capacity) return;
    this.#rowCount += runRows;
    const text = Buffer.from(names.buffer);
    for (const { inode, parent, name, status, blockFile } of files) {
      const row = start + ((inode - first) % runRows);
      const hasName = name.length < 256 && this.#namesEnd + name.length <= names.length;
      const nameRef = hasName ? 256 * this.#namesEnd + name.length : 0;
      const { size, mode, mtime } = status;
      const values = [inode, parent, nameRef, size, mode, mtime.sec];
      fields.set([...values, blockFile.inode, blockFile.writeId], row * fieldCount);
      if (!hasName) continue;
      this.#namesEnd += text.write(name, this.#namesEnd, "latin1");
      let at = hashOf(parent, name) % byName.length;
      while (byName[at] !== 0) at = (at + 1) % byName.length;
      Atomics.store(byName, at, row + 1);
    }
    Atomics.store(runs, run, start + 1);
  }

  /** Returns the row of an inode that the table `covers`. */
  rowOf(inode: InodeId): number | undefined {
    const position = inode - this.memory.first;
    const start = Atomics.load(this.memory.runs, Math.floor(position / runRows)) - 1;
    const row = start + (position % runRows);
    return start >= 0 && this.sizeOf(row) > 0 ? row : undefined;
  }

  rowNamed(parent: InodeId, name: string): number | undefined {
    const { byName } = this.memory;
    for (let at = hashOf(parent, name) % byName.length; ; at = (at + 1) % byName.length) {
      const row = Atomics.load(byName, at) - 1;
      if (row < 0) return undefined;
      if (this.#get(row, field.parent) === parent && this.#hasName(row, name)) return row;
    }
  }

  sizeOf(row: number): number {
    return this.#get(row, field.size);
  }

  blockFileOf(row: number): Copy["blockFile"] {
    const [inode, writeId] = [this.#get(row, field.object), this.#get(row, field.writeId)];
    return { inode: inode as InodeId, writeId: writeId as WriteId };
  }

  statusOf(row: number): FileStatus {
    const time = { sec: this.#get(row, field.mtime), nsec: 0 };
    return {
      ...this.memory.template,
      inode: this.#get(row, field.inode) as InodeId,
      size: this.sizeOf(row),
      mode: this.#get(row, field.mode),
      atime: time,
      mtime: time,
      ctime: time,
    };
  }

  /** Lets a thread look up and open the files until `untilMs` of `sharedNowMs`. */
  permit({ pid, uid, gid }: Caller, untilMs: number): void {
    const { callers, expiries } = this.memory;
    const at = pid % permitCount;
    this.revoke(pid);
    for (const [i, id] of [pid, uid, gid].entries()) Atomics.store(callers, 3 * at + i, id);
    Atomics.store(expiries, at, BigInt(Math.floor(untilMs)));
  }

  /** Lets the table answer for the names in the data set's root until `untilMs` of `sharedNowMs`. */
  setCurrentUntil(untilMs: number): void {
    Atomics.store(this.memory.current, 0, BigInt(Math.floor(untilMs)));
  }

  currentMs(nowMs: number): number {
    return Number(Atomics.load(this.memory.current, 0)) - nowMs;
  }

  revoke(pid: number): void {
    Atomics.store(this.memory.expiries, pid % permitCount, 0n);
  }

  /** Returns how long a caller's permit lasts. It has none unless that is positive. */
  permittedMs({ pid, uid, gid }: Caller, nowMs: number): number {
    const { callers, expiries } = this.memory;
    const at = pid % permitCount;
    const expiry = Atomics.load(expiries, at);
    const isOwn =
      Atomics.load(callers, 3 * at) === pid &&
      Atomics.load(callers, 3 * at + 1) === uid &&
      Atomics.load(callers, 3 * at + 2) === gid;
    // The permit may have been replaced meanwhile.
    return isOwn && Atomics.load(expiries, at) === expiry ? Number(expiry) - nowMs : 0;
  }

  #get(row: number, column: number): number {
    return this.memory.fields[row * fieldCount + column]!;
  }

  #hasName(row: number, name: string): boolean {
    const nameRef = this.#get(row, field.name);
    if (nameRef % 256 !== name.length) return false;
    const start = Math.floor(nameRef / 256);
    for (let i = 0; i < name.length; i++)
      if (this.memory.names[start + i] !== name.charCodeAt(i)) return false;
    return true;
  }
}

/** FNV-1a. */
function hashOf(parent: InodeId, name: string): number {
  let hash = Math.imul(0x811c9dc5 ^ parent, 0x1000193);
  for (let i = 0; i < name.length; i++) hash = Math.imul(hash ^ name.charCodeAt(i), 0x1000193);
  return hash >>> 1;
}

/**
 * The disk of one simulated journal. A power loss may drop any unsynced sector or directory entry.
 *
 * Invariants
 * 1. Writes of a 512-byte sector are atomic.
 * 2. Durable data survives a power loss, except for injected bit flips and misdirected writes.
 *    Killing a process loses none of its completed writes.
 */
import type { JournalFiles } from "../../../src/journal/files.ts";
import type { World } from "../world.ts";

const sectorBytes = 512;
/** Polling interval of a write on a stalled disk. */
const stallCheckMs = 20;
/** Maximum write latency on a disk that is slow but not stalled. */
const slowestMs = 3000;

interface Inode {
  /** Contents in the page cache. */
  bytes: Buffer;
  /** Contents on stable storage. */
  durable: Buffer;
}

interface Write {
  readonly inode: Inode;
  readonly bytes: Buffer;
  readonly position: number;
}

/** An atomic change of directory entries. */
type Change = readonly { readonly name: string; readonly inode: Inode | undefined }[];

export class SimulatedFiles {
  readonly #world: World;
  #entries = new Map<string, Inode>();
  #durableEntries = new Map<string, Inode>();
  /** Changes of names since the last sync of the directory. */
  #changes: Change[] = [];
  readonly #writing = new Set<Write>();
  /** Incremented at each restart to invalidate calls in flight. */
  #generation = 0;
  /** Multiplier for write latency. */
  slowness = 1;
  /** No write completes before this time. */
  stalledUntilMs = 0;
  isFull = false;
  /** The next write ends with an error. */
  failsNextWrite = false;
  /** The next write is misdirected if this returns true. */
  misdirectsNextWrite: (() => boolean) | undefined;
  /** Called when a write begins. */
  onWrite: (durationMs: number) => void = () => undefined;

  constructor(world: World) {
    this.#world = world;
  }

  /** Bytes of all files. */
  get sizeBytes(): number {
    let size = 0;
    for (const { bytes } of this.#entries.values()) size += bytes.length;
    return size;
  }

  /**
   * Opens the files for a new process. Calls from earlier processes never settle and have no
   * effect.
   */
  open(directory: string): JournalFiles {
    const generation = this.#generation;
    const never = new Promise<never>(() => undefined);
    const call = <T>(action: () => Promise<T>): Promise<T> =>
      generation === this.#generation ? action() : never;
    return {
      directory,
      list: () => call(async () => [...this.#entries.keys()]),
      read: (name) => call(async () => Buffer.from(this.#get(name).bytes)),
      create: (name, sizeBytes, head) => call(() => this.#create(name, sizeBytes, head)),
      openWriter: (name) =>
        call(async () => {
          const inode = this.#get(name);
          return {
            write: (bytes, position) =>
              call(() => this.#write({ inode, bytes: Buffer.from(bytes), position })),
            close: async () => undefined,
          };
        }),
      rename: (from, to) =>
        call(async () => {
          const inode = this.#get(from);
          this.#change([
            { name: from, inode: undefined },
            { name: to, inode },
          ]);
        }),
      remove: (name) => call(async () => this.#change([{ name, inode: undefined }])),
      syncDirectory: () => call(() => this.#syncDirectory()),
      freeBytes: () => call(async () => (this.isFull ? 0 : 1e12)),
      close: async () => undefined,
    };
  }

  /** Simulates a kill. Completed writes survive, and a write in flight may survive partly. */
  kill(): void {
    this.#generation++;
    for (const write of this.#writing) this.#writeSome(write);
    this.#writing.clear();
    this.misdirectsNextWrite = undefined;
    this.failsNextWrite = false;
  }

  losePower(): void {
    this.kill();
    const { random } = this.#world;
    const survivors = random.below(this.#changes.length + 1);
    for (const change of this.#changes.slice(0, survivors)) {
      applyChange(this.#durableEntries, change);
    }
    this.#changes = [];
    this.#entries = new Map(this.#durableEntries);
    for (const inode of this.#entries.values()) this.#forgetCache(inode);
  }

  /** Flips one written bit of a segment. Returns false if nothing was written. */
  flipBit(): boolean {
    const { random } = this.#world;
    const segments = [...this.#entries].filter(([name]) => name.endsWith(".wal"));
    if (segments.length === 0) return false;
    const [, inode] = segments[random.below(segments.length)]!;
    let end = inode.bytes.length;
    while (end > 0 && inode.bytes[end - 1] === 0) end--;
    const at = random.below(end);
    const mask = 1 << random.below(8);
    inode.bytes[at] = inode.bytes[at]! ^ mask;
    if (at < inode.durable.length) inode.durable[at] = inode.durable[at]! ^ mask;
    return true;
  }

  #get(name: string): Inode {
    const inode = this.#entries.get(name);
    if (inode !== undefined) return inode;
    throw Object.assign(new Error(`ENOENT: no such file, '${name}'`), { code: "ENOENT" });
  }

  #change(change: Change): void {
    this.#changes.push(change);
    applyChange(this.#entries, change);
  }

  #create(name: string, sizeBytes: number, head: Uint8Array): Promise<void> {
    const bytes = Buffer.alloc(sizeBytes);
    bytes.set(head);
    const inode = { bytes: Buffer.alloc(0), durable: Buffer.alloc(0) };
    this.#change([{ name, inode }]);
    return this.#write({ inode, bytes, position: 0 });
  }

  #write(write: Write): Promise<void> {
    this.#writing.add(write);
    return this.#later(() => {
      this.#writing.delete(write);
      if (this.failsNextWrite) {
        this.failsNextWrite = false;
        this.#writeSome(write);
        throw Object.assign(new Error("EIO: i/o error, write"), { code: "EIO" });
      }
      writeAt(write, this.#destinationOf(write), true);
    });
  }

  #syncDirectory(): Promise<void> {
    const count = this.#changes.length;
    return this.#later(() => {
      for (const change of this.#changes.splice(0, count)) {
        applyChange(this.#durableEntries, change);
      }
    });
  }

  /** Runs the callback after the disk latency, unless the process is killed first. */
  #later(effect: () => void): Promise<void> {
    const world = this.#world;
    const { syncMs, stallOneIn } = world.faults;
    const factor = this.slowness * (world.oneIn(stallOneIn) ? 50 : 1);
    const durationMs = Math.min(slowestMs, factor * (1 + world.random.below(syncMs)));
    const generation = this.#generation;
    this.onWrite(durationMs);
    return new Promise((resolve, reject) => {
      const finish = () => {
        if (generation !== this.#generation) return;
        if (this.stalledUntilMs > world.timeline.nowMs) {
          world.timeline.after(stallCheckMs, finish);
          return;
        }
        world.stir();
        try {
          effect();
          resolve();
        } catch (error) {
          reject(error instanceof Error ? error : new Error(String(error)));
        }
      };
      world.timeline.after(durationMs, finish);
    });
  }

  /** Returns the actual write offset. A misdirected write hits other sectors of the same file. */
  #destinationOf({ inode, bytes, position }: Write): number {
    const report = this.misdirectsNextWrite;
    const sectors = Math.floor((inode.bytes.length - bytes.length) / sectorBytes);
    if (report === undefined || sectors < 1) return position;
    const elsewhere = this.#world.random.below(sectors + 1) * sectorBytes;
    if (elsewhere === position) return position;
    this.misdirectsNextWrite = undefined;
    return report() ? elsewhere : position;
  }

  /**
   * Applies none, all, a prefix or random sectors of an interrupted write, durably or only to the
   * cache.
   */
  #writeSome({ inode, bytes, position }: Write): void {
    const { random } = this.#world;
    const way = random.below(4);
    const isDurable = random.below(2) === 0;
    const sectors = Math.ceil(bytes.length / sectorBytes);
    const beginning = random.below(sectors + 1);
    let written = 0;
    for (let sector = 0; sector < sectors; sector++) {
      const isWritten =
        way === 1 || (way === 2 && sector < beginning) || (way === 3 && random.below(2) === 0);
      if (!isWritten) continue;
      written++;
      const from = sector * sectorBytes;
      const part = bytes.subarray(from, from + sectorBytes);
      writeAt({ inode, bytes: part }, position + from, isDurable);
    }
    if (written === 0) this.#world.count("lost writes");
    else if (written < sectors) this.#world.count("torn writes");
  }

  /** Randomly keeps or loses each unsynced sector. */
  #forgetCache(inode: Inode): void {
    if (inode.bytes.equals(inode.durable)) return;
    for (let at = 0; at < inode.bytes.length; at += sectorBytes) {
      const part = inode.bytes.subarray(at, at + sectorBytes);
      if (part.equals(inode.durable.subarray(at, at + sectorBytes))) continue;
      if (this.#world.random.below(2) === 0) {
        writeAt({ inode, bytes: Buffer.from(part) }, at, true);
      }
    }
    inode.bytes = Buffer.from(inode.durable);
  }
}

function applyChange(entries: Map<string, Inode>, change: Change): void {
  for (const { name, inode } of change) {
    if (inode === undefined) entries.delete(name);
    else entries.set(name, inode);
  }
}

function writeAt(
  { inode, bytes }: Pick<Write, "inode" | "bytes">,
  position: number,
  isDurable: boolean,
): void {
  inode.bytes = enlarged(inode.bytes, position + bytes.length);
  inode.bytes.set(bytes, position);
  if (!isDurable) return;
  inode.durable = enlarged(inode.durable, position + bytes.length);
  inode.durable.set(bytes, position);
}

function enlarged(bytes: Buffer, size: number): Buffer {
  if (size <= bytes.length) return bytes;
  const larger = Buffer.alloc(size);
  bytes.copy(larger);
  return larger;
}

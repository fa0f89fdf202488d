/**
 * Reads the small files of data sets. Training opens each once, so the layouts, versions and read-ahead
 * of an ordinary handle would be most of the cost. Such a file never changes and is read as a whole:
 * from its pack if a worker on this machine has it, or else with one request to a worker.
 *
 * It also checks the opens of all files of a shared data set, where the user's rights need that. The check
 * is the first read: whoever gets bytes of the public copy may have them (security/public-copies.ts).
 *
 * Invariant: no read is retried or reported here. After any failure, an ordinary handle takes over.
 */
import { LRUCache } from "lru-cache";
import { shortEarlyReadBytes } from "../../blocks/pages.ts";
import type { Entry } from "../../data-sets/index-reader.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { copyBytes } from "../../lib/memory/buffer-pool.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { ReadType } from "../../rpc/protocol/path-policy.ts";
import type { Transfers, TransferSources } from "../read/transfers.ts";
import { readAs } from "../read/layouts.ts";
import { type FileHandle, minLocalFileBytes, type OpenOptions } from "../file-system.ts";
import type { Grants } from "../data-sets/grants.ts";
import type { ActivityCounters } from "../../rpc/activity-counters.ts";
import { OpenPacks } from "./open-packs.ts";
import type { Scans } from "../prefetch/data-set-scans.ts";
import type { Copy, Snapshot } from "../data-sets/snapshot.ts";
import { type Piece, piecesOf, stripeOf } from "../read/block-ranges.ts";

/** For the files that are being read in pieces. */
const keptBytes = 32 * 1024 ** 2;

interface Sources extends Omit<TransferSources, "blocks"> {
  readonly grants: Pick<Grants, "with" | "grantedMs">;
  readonly scans: Scans | undefined;
  readonly transfers: Transfers;
  readonly readType: ReadType;
  readonly byFile: ActivityCounters;
}

/** The user's means to open a file. */
interface Opener {
  readonly uid: number;
  readonly masters: MasterConnection;
  readonly open: (inode: InodeId, options: OpenOptions) => Promise<FileHandle>;
}

interface Content {
  readonly bytes: Uint8Array;
  readonly from: "local" | "remote";
}

export class SmallFiles {
  readonly handles = new Set<SmallFile>();
  readonly contents = new LRUCache<SmallFile, Content>({
    maxSize: keptBytes,
    sizeCalculation: ({ bytes }) => bytes.length,
  });
  readonly sources: Sources;
  readonly openPacks: OpenPacks;

  constructor(sources: Sources) {
    this.sources = sources;
    this.openPacks = new OpenPacks(sources.pages);
  }

  /** Returns whether an entry is a file that is read as a whole, from the cache. */
  isSmall({ access }: Snapshot, { object }: Entry): boolean {
    const { cache, promote, blockSizeBytes } = access;
    const { kind = "symlink", size = 0 } = object ?? {};
    const isCached = this.sources.readType === "CACHE" && cache !== false && promote !== true;
    const fits = size > 0 && size < Math.min(minLocalFileBytes, blockSizeBytes);
    return kind !== "symlink" && fits && isCached;
  }

  /** Counts `length` bytes that were read. `isFirst` marks the first read of a handle. */
  countRead(
    { snapshot }: Pick<SmallFileOpening, "snapshot">,
    length: number,
    isFirst: boolean,
    from: Content["from"] = "local",
  ): void {
    const counts = this.sources.byMount.of(snapshot.access.origin);
    this.sources.readBytes[from] += length;
    counts.readBytes += length;
    if (isFirst) counts.readRequests++;
  }

  /** Opens an entry of a data set. Returns undefined if it needs an ordinary handle. @throws as `open` */
  async open(user: Opener, inode: InodeId, options: OpenOptions): Promise<FileHandle | undefined> {
    const { grants } = this.sources;
    // A data set is read-only, so any other open fails.
    if (!options.read || options.write || options.truncate === true) return undefined;
    return await grants.with(user.masters, inode, async (snapshot) => {
      const entry = await snapshot.entryOf(inode);
      // The kernel may ask a handle for its attributes.
      if (options.sharesPageCache === true) await snapshot.prepare([entry]);
      const onlyReads = ((options.access ?? 0) & ~permission.read) === 0;
      const isOwn = onlyReads && this.isSmall(snapshot, entry);
      const opening = { files: this, user, options, snapshot, entry };
      const isChecked = options.resumed === undefined && snapshot.needsCheck(entry);
      if (!isChecked) return isOwn ? new SmallFile(this, opening) : undefined;
      const start = await (isOwn ? this.load(opening) : this.#readStart(opening));
      if (start === undefined) await snapshot.admit(entry);
      else snapshot.stored.notePublic(entry.position);
      if (!onlyReads || start === undefined || start.bytes.length !== entry.object!.size)
        return undefined;
      const file = new SmallFile(this, opening, isOwn);
      this.contents.set(file, start);
      return file;
    });
  }

  /** Returns the whole content of a small file, or undefined after a failure. */
  async load({ snapshot, entry }: SmallFileOpening): Promise<Content | undefined> {
    const { pages } = this.sources;
    const { hasPublicCopies, seesPrivate } = snapshot.access;
    const copies = [snapshot.copyOf(entry)];
    if (hasPublicCopies === true && seesPrivate) copies.push(snapshot.plainCopyOf(entry));
    if (this.sources.sharing.hasProven) {
      const bytes = Buffer.allocUnsafe(entry.object!.size);
      for (const { blockFile } of copies)
        if (await pages.readObject(blockFile, bytes)) return { bytes, from: "local" };
    }
    for (const copy of copies) {
      const fetched = await this.#fetch(snapshot, copy).catch(() => undefined);
      if (fetched !== undefined) return fetched;
    }
    return undefined;
  }

  /** Has a co-located worker store the file. If there is none, or it declines, asks the owner. */
  async #fetch(snapshot: Snapshot, copy: Copy): Promise<Content | undefined> {
    const { pages, owners, replicas, transfers } = this.sources;
    const { blockFile, size, mountId, path, fingerprint } = copy;
    const ufs = { mountId, path, fingerprint, blockOffset: 0, wholeBytes: size };
    const range = { blockFile, blockIndex: 0, blockLength: size, offset: 0, length: size, ufs };
    const token = snapshot.tokenOf(copy);
    const { blockSizeBytes } = snapshot.access;
    const layout = { blockSizeBytes, tokens: token && [token], ufs: undefined };
    const piece: Piece = { layout, range: { holders: [], cache: true, ...range } };
    const located = await transfers.makeLocal(piece);
    if (located !== undefined) {
      // A pack that is still filling would have its index read again for each file.
      if (located !== "missed") await pages.learnPack(blockFile);
      const bytes = Buffer.allocUnsafe(size);
      if (await pages.readObject(blockFile, bytes)) return { bytes, from: "local" };
    }
    const owner = owners.first(stripeOf(piece)!);
    // A slow owner needs the hedging of an ordinary handle.
    if (owner === undefined || replicas.avoids(owner)) return undefined;
    await transfers.request(owner, piece, { reader: owners.reader });
    return piece.content && { bytes: piece.content, from: "remote" };
  }

  /** Reads all of a file that would be fetched in one piece anyway, or else its first byte. */
  async #readStart({ snapshot, entry }: SmallFileOpening): Promise<Content | undefined> {
    const { transfers, readType } = this.sources;
    const { size } = entry.object!;
    const range = { offset: 0, length: size <= shortEarlyReadBytes ? size : 1 };
    const [piece] = piecesOf(readAs(snapshot.layoutOf(entry), readType), range);
    await transfers.read([piece!]);
    return piece!.content && { bytes: piece!.content, from: "remote" };
  }
}

export interface SmallFileOpening {
  readonly files: SmallFiles;
  readonly user: Opener;
  readonly options: OpenOptions;
  readonly snapshot: Snapshot;
  readonly entry: Entry;
}

export class SmallFile implements FileHandle {
  readonly status: FileStatus;
  readonly size: number;
  readonly #all: SmallFiles;
  readonly opening: SmallFileOpening;
  /** Whether `SmallFiles.load` serves it. Otherwise it has only the bytes that its open has read. */
  readonly #isOwn: boolean;
  /** The kernel may send the reads of one file at once. */
  #loading: Promise<Content | undefined> | undefined;
  #ordinary: Promise<FileHandle> | undefined;
  #hasRead = false;

  constructor(all: SmallFiles, opening: SmallFileOpening, isOwn = true) {
    const { snapshot, entry } = opening;
    this.#all = all;
    this.opening = opening;
    this.status = snapshot.statusOf(entry, undefined);
    this.size = this.status.size;
    this.#isOwn = isOwn;
    all.handles.add(this);
    // Threads can serve only the files that are in local packs.
    if (isOwn && all.sources.sharing.hasProven) opening.options.onSmallFile?.(this);
  }

  async read(offset: number, length: number): Promise<Uint8Array> {
    const target = Buffer.allocUnsafeSlow(Math.max(0, Math.min(length, this.size - offset)));
    return target.subarray(0, await this.readInto(target, offset));
  }

  async readInto(target: Uint8Array, offset: number): Promise<number> {
    const { handles, contents, sources } = this.#all;
    if (!handles.has(this)) throw this.#refusal("read", "the handle is closed");
    const length = Math.max(0, Math.min(target.length, this.size - offset));
    if (length === 0) return 0;
    const content =
      this.#ordinary === undefined
        ? (contents.get(this) ?? (await (this.#loading ??= this.#load())))
        : undefined;
    this.#loading = undefined;
    if (content === undefined) return (await this.#openOrdinary()).readInto(target, offset);
    copyBytes(content.bytes.subarray(offset, offset + length), target);
    if (length < this.size && handles.has(this)) contents.set(this, content);
    // `Transfers` has counted the bytes of any other file.
    if (this.#isOwn) this.#all.countRead(this.opening, length, !this.#hasRead, content.from);
    sources.byFile.add("readBytes", this.opening.user.uid, this.status, length);
    if (this.#hasRead) return length;
    this.#hasRead = true;
    // Even a reader of headers has the whole file fetched, so prefetching wastes nothing.
    sources.scans?.onRead(this.opening.user.masters, this.status);
    return length;
  }

  async #load(): Promise<Content | undefined> {
    if (!this.#isOwn) return undefined;
    const { snapshot, entry } = this.opening;
    const content = await this.#all.load(this.opening);
    if (content?.from === "local") this.#all.openPacks.offer(snapshot.copyOf(entry).blockFile);
    return content;
  }

  #openOrdinary(): Promise<FileHandle> {
    const { user, options, snapshot, entry } = this.opening;
    // The rights were checked at the open, and a later revocation does not concern an open file.
    const resolved = { status: this.status, layout: snapshot.layoutOf(entry) };
    return (this.#ordinary ??= user.open(this.status.inode, { ...options, resolved }));
  }

  async seek(offset: number, whence: "data" | "hole"): Promise<number | undefined> {
    return offset >= this.size ? undefined : whence === "data" ? offset : this.size;
  }

  async close(): Promise<void> {
    this.#all.handles.delete(this);
    this.#all.contents.delete(this);
    if (this.#ordinary !== undefined) await (await this.#ordinary).close();
  }

  abandon(): Promise<void> {
    return this.close();
  }

  async localFile(): Promise<undefined> {
    return undefined;
  }

  async flush(): Promise<void> {
    // Nothing can have been written.
  }

  sync(): Promise<void> {
    return this.flush();
  }

  write(): Promise<void> {
    return Promise.reject(this.#refusal("written", "the handle was not opened for that access"));
  }

  truncate(): Promise<void> {
    return this.write();
  }

  extend(): Promise<void> {
    return this.write();
  }

  punch(): Promise<void> {
    return this.write();
  }

  #refusal(done: string, reason: string): WeirError {
    return new WeirError(
      "InvalidArgument",
      `Inode ${this.status.inode} cannot be ${done}: ${reason}`,
    );
  }
}

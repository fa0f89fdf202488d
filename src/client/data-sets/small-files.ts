/**
 * Reads the small files of data sets through a worker on this machine. Training opens each once, so the
 * layouts, versions and read-ahead of an ordinary handle would be most of the cost. Such a file never
 * changes and is read as a whole: from its pack if it is cached, or else with one call to the worker.
 *
 * Invariant: nothing is retried or reported here. After any failure, an ordinary handle takes over.
 */
import { LRUCache } from "lru-cache";
import type { BlockFileId } from "../../blocks/types.ts";
import type { Entry } from "../../data-sets/index-reader.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { blockFileOfObject } from "../../security/object-ids.ts";
import { type FileHandle, minLocalFileBytes, type OpenOptions } from "../file-system.ts";
import type { ReadSources } from "../read/file-reader.ts";
import type { Grants } from "./grants.ts";
import type { Scans } from "./scans.ts";
import type { Snapshot } from "./snapshot.ts";

/** For the files that are being read in pieces. */
const keptBytes = 32 * 1024 ** 2;

interface Sources
  extends Pick<ReadSources, "local" | "pages" | "owners" | "blocks" | "readBytes" | "byMount"> {
  readonly grants: Pick<Grants, "with">;
  readonly scans: Scans | undefined;
}

/** The user's means to open a file. */
interface Opener {
  readonly masters: MasterConnection;
  readonly open: (inode: InodeId, options: OpenOptions) => Promise<FileHandle>;
}

export class SmallFiles {
  readonly handles = new Set<SmallFile>();
  readonly contents = new LRUCache<SmallFile, Uint8Array>({
    maxSize: keptBytes,
    sizeCalculation: ({ length }) => length,
  });
  readonly sources: Sources;

  constructor(sources: Sources) {
    this.sources = sources;
  }

  /** Opens an entry of a data set. Returns undefined if it needs an ordinary handle. @throws as `open` */
  async open(user: Opener, inode: InodeId, options: OpenOptions): Promise<FileHandle | undefined> {
    const { grants, local } = this.sources;
    const onlyReads = options.read && !options.write && options.truncate !== true;
    if (!onlyReads || ((options.access ?? 0) & ~permission.read) !== 0) return undefined;
    if (!local.sharing.hasProven) return undefined;
    return await grants.with(user.masters, inode, async (snapshot) => {
      const { cache, promote, blockSizeBytes } = snapshot.access;
      const entry = await snapshot.entryOf(inode);
      const { kind = "symlink", size = 0 } = entry.object ?? {};
      const isSmall = size > 0 && size < Math.min(minLocalFileBytes, blockSizeBytes);
      if (kind === "symlink" || !isSmall || cache === false || promote === true) return undefined;
      return new SmallFile(this, { user, options, snapshot, entry });
    });
  }
}

interface Opening {
  readonly user: Opener;
  readonly options: OpenOptions;
  readonly snapshot: Snapshot;
  readonly entry: Entry;
}

class SmallFile implements FileHandle {
  readonly status: FileStatus;
  readonly size: number;
  readonly #all: SmallFiles;
  readonly #opening: Opening;
  readonly #blockFile: BlockFileId;
  /** The kernel may send the reads of one file at once. */
  #loading: Promise<Uint8Array | undefined> | undefined;
  #ordinary: Promise<FileHandle> | undefined;
  #hasRead = false;

  constructor(all: SmallFiles, opening: Opening) {
    const { snapshot, entry } = opening;
    this.#all = all;
    this.#opening = opening;
    this.status = snapshot.statusOf(entry, undefined);
    this.size = this.status.size;
    this.#blockFile = blockFileOfObject(entry.object!.id, snapshot.access.origin);
    all.handles.add(this);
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
    target.set(content.subarray(offset, offset + length));
    if (length < this.size && handles.has(this)) contents.set(this, content);
    sources.readBytes.local += length;
    const counts = sources.byMount.of(this.#opening.snapshot.access.origin);
    counts.readBytes += length;
    if (this.#hasRead) return length;
    this.#hasRead = true;
    counts.readRequests++;
    // Even a reader of headers has the whole file fetched, so prefetching wastes nothing.
    sources.scans?.onRead(this.#opening.user.masters, this.status);
    return length;
  }

  /** Returns the whole content, or undefined after a failure. */
  async #load(): Promise<Uint8Array | undefined> {
    const { pages } = this.#all.sources;
    const content = Buffer.allocUnsafe(this.size);
    if (await pages.readObject(this.#blockFile, content)) return content;
    const fetched = await this.#fetch().catch(() => undefined);
    return fetched ?? ((await pages.readObject(this.#blockFile, content)) ? content : undefined);
  }

  /** Asks the worker that rule 2 of read/routes.ts chooses. */
  async #fetch(): Promise<Uint8Array | undefined> {
    const { pages, owners, blocks } = this.#all.sources;
    const [{ snapshot, entry }, blockFile, length] = [this.#opening, this.#blockFile, this.size];
    const { blockSizeBytes } = snapshot.access;
    await owners.ready();
    for (const worker of owners.local({ inode: blockFile.inode, offset: 0, blockSizeBytes })) {
      const shared = await owners.shared(worker);
      if (shared === undefined) continue;
      const { ufs, token } = snapshot.sourceOf(entry, blockFile);
      const range = { blockFile, blockIndex: 0, blockLength: length, offset: 0, length, ufs };
      const tokens = token && [(await blocks.currentToken?.(token)) ?? token];
      return pages.fetchObject(shared, range, tokens);
    }
    return undefined;
  }

  #openOrdinary(): Promise<FileHandle> {
    const { user, options, snapshot, entry } = this.#opening;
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

  readInPlace(): boolean {
    return false;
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

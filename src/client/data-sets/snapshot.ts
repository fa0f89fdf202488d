/** One generation of a data set, as one user sees it. Turns rows of its index into statuses and layouts. */
import {
  type Entry,
  type IndexCache,
  IndexReader,
  type Spans,
} from "../../data-sets/index-reader.ts";
import type { IndexedObject } from "../../data-sets/page.ts";
import { type InodeId, type MountId, rootMountId } from "../../lib/ids.ts";
import type { Generation, IndexPart } from "../../rpc/protocol/data-sets.ts";
import type { FileLayout, FileStatus } from "../../rpc/protocol/namespace.ts";
import { type BlockToken, type Grant, locationDigest } from "../../security/block-tokens.ts";
import { blockFileOfObject } from "../../security/object-ids.ts";
import { objectWindow } from "../read/layouts.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import type { masterApi } from "../../rpc/protocol/master-api.ts";
import { WeirError } from "../../lib/errors.ts";
import type { BlockFileId } from "../../blocks/types.ts";

/** What the masters have said about a data set to one user. */
export interface Access
  extends Omit<Infer<typeof masterApi.openDataSet.response>, "current" | "generation" | "parts"> {
  readonly root: FileStatus;
}

export interface IndexedGeneration {
  readonly generation: Generation;
  readonly parts: Spans<IndexPart>;
}

export interface SnapshotSources {
  readonly pages: IndexCache;
  readonly read: (layout: FileLayout, offset: number, length: number) => Promise<Buffer>;
}

const maxRecent = 4096;

export class Snapshot {
  readonly index: IndexReader;
  readonly access: Access;
  readonly generation: Generation;
  /** The inode id of the first row, which also identifies the generation. */
  readonly first: InodeId;
  /** By position. */
  readonly #recent = new Map<number, Entry>();

  constructor(access: Access, { generation, parts }: IndexedGeneration, sources: SnapshotSources) {
    this.access = access;
    this.generation = generation;
    this.first = generation.first;
    const read = (part: IndexPart, offset: number, length: number) => {
      const status = { ...access.root, size: part.size };
      return sources.read(this.#layout(status, undefined, part.path, part, offset), offset, length);
    };
    const bytes = parts.all.reduce((sum, { size }) => sum + size, 0);
    this.index = new IndexReader(parts, read, sources.pages, {
      readsAhead: bytes < sources.pages.maxSize,
    });
  }

  /** @throws WeirError `NotFound` */
  async entryOf(inode: InodeId): Promise<Entry> {
    const position = inode - this.first;
    if (position < this.index.totals.rows)
      return this.#recent.get(position) ?? this.remember(await this.index.entryAt(position));
    throw new WeirError("NotFound", `Cannot find inode ${inode}: there is no such inode`);
  }

  /** Keeps an entry for a while. An open follows its lookup, and a directory has many lookups. */
  remember(entry: Entry): Entry {
    if (this.#recent.size === maxRecent) this.#recent.clear();
    this.#recent.set(entry.position, entry);
    return entry;
  }

  /** Returns the inode of the directory that contains an entry. */
  async parentOf({ key }: Entry): Promise<InodeId> {
    const above = key.slice(0, key.lastIndexOf("/", key.length - 2) + 1);
    if (above === "") return this.access.root.inode;
    return (this.first + (await this.index.find(above))!.position) as InodeId;
  }

  /**
   * The root alone decides who may read, so the modes of entries never change and the kernel can keep
   * them. `parent` matters only for a directory.
   */
  statusOf({ position, mtimeSec, object }: Entry, parent: InodeId | undefined): FileStatus {
    const { uid, gid, mountId } = this.access.root;
    const isLink = object?.kind === "symlink";
    const time = { sec: mtimeSec, nsec: 0 };
    return {
      inode: (this.first + position) as InodeId,
      kind: isLink ? "symlink" : object ? "file" : "directory",
      mode: isLink ? 0o777 : object?.kind === "file" ? 0o444 : 0o555,
      uid,
      gid,
      size: object?.size ?? 0,
      // For a directory, 2 would say that it has no subdirectories.
      nlink: 1,
      atime: time,
      mtime: time,
      ctime: time,
      version: 1,
      mountId,
      persistence: "persisted",
      loaded: true,
      target: isLink ? object.fingerprint : undefined,
      lineageId: undefined,
      writeType: undefined,
      mountPoint: false,
      parent: object ? undefined : parent,
      isDiscovered: object ? undefined : true,
      isImmutable: object && true,
    };
  }

  /** Returns the window of a file's layout that contains `offset`. */
  layoutOf(entry: Entry, offset = 0): FileLayout {
    const status = this.statusOf(entry, undefined);
    return this.#layout(status, this.access.origin, entry.key, entry.object!, offset);
  }

  /** Returns where a worker finds the first block of a file, and the token for that. */
  sourceOf({ key: path, object }: Entry, { inode, writeId }: BlockFileId) {
    const { size, fingerprint } = object!;
    const ufs = { mountId: this.access.origin, path, fingerprint, blockOffset: 0 };
    return { ufs, token: this.#token([{ inode, writeId, size, ufs: locationDigest(ufs) }]) };
  }

  /** Returns a token for the files of these layouts. */
  tokenFor(layouts: readonly FileLayout[]): BlockToken | undefined {
    return this.#token(layouts.flatMap(({ tokens }) => tokens?.[0]?.grants ?? []));
  }

  #token(grants: readonly Grant[]): BlockToken | undefined {
    return this.access.token && { ...this.access.token, grants };
  }

  /** Without `dataSet`, the object is a part of the index. */
  #layout(
    status: FileStatus,
    dataSet: MountId | undefined,
    path: string,
    { id, size, fingerprint }: Omit<IndexedObject, "kind">,
    offset: number,
  ): FileLayout {
    const { inode, writeId } = blockFileOfObject(id, dataSet);
    const ufs = { mountId: dataSet ?? rootMountId, path, fingerprint, writeId };
    const token = this.#token([{ inode, writeId, size, ufs: locationDigest(ufs) }]);
    const { blockSizeBytes, cache, promote } = this.access;
    const layout = {
      status,
      blockSizeBytes,
      segments: [],
      ufs,
      cache: dataSet === undefined || cache,
      promote: dataSet === undefined ? undefined : promote,
      objectHolders: [],
      tokens: token && [token],
      blockInode: inode,
    };
    return objectWindow(layout, offset);
  }
}

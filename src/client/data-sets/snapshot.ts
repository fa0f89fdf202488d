/** One generation of a data set, as one user sees it. Turns rows of its index into statuses and layouts. */
import {
  type Entry,
  type IndexCache,
  IndexReader,
  type Spans,
} from "../../data-sets/index-reader.ts";
import { type InodeId, type MountId, rootMountId } from "../../lib/ids.ts";
import type { Generation, IndexPart } from "../../rpc/protocol/data-sets.ts";
import type { FileLayout } from "../../rpc/protocol/types/layouts.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { type BlockToken, type Grant, locationDigest } from "../../security/block-tokens.ts";
import { blockFileOfObject } from "../../security/object-ids.ts";
import { objectWindow } from "../read/layouts.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import type { masterApi } from "../../rpc/protocol/master-api.ts";
import { WeirError } from "../../lib/errors.ts";
import { lru } from "../../lib/collections/lru.ts";
import { quoted } from "../../lib/truncate-text.ts";
import { unpinFingerprint } from "../../lib/pinned-fingerprints.ts";
import { withoutAcls } from "../../rpc/inode-rules/rights.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { publicCopyOf } from "../../security/public-copies.ts";
import { splitSealed, unsealRow } from "../../security/sealed-rows.ts";
import {
  generationsIdOf,
  isGenerationsId,
  isStableId,
  plainIdOf,
  stableIdOf,
  stablePathOf,
  topIdOf,
} from "../../lib/stable-paths.ts";
import {
  generationStatusOf,
  linkEntryOf,
  rowStatusOf,
  stableTargetOf,
  topEntryOf,
} from "./statuses.ts";
import type { StoredAttributes } from "./stored-attributes.ts";

/** What the masters have said about a data set to one user. */
export interface Access
  extends Omit<Infer<typeof masterApi.openDataSet.response>, "current" | "generation" | "parts"> {
  readonly root: FileStatus;
  /** The `first` of the current generation. */
  readonly current: InodeId;
  /** Calls them as this user. */
  readonly masters: MasterConnection;
}

export interface IndexedGeneration {
  readonly generation: Generation;
  readonly parts: Spans<IndexPart>;
}

export interface SnapshotSources {
  readonly pages: IndexCache;
  readonly stored: StoredAttributes;
  readonly read: (layout: FileLayout, offset: number, length: number) => Promise<Buffer>;
}

/** A version of an object, and the block file that caches it. */
export interface Copy extends ReturnType<typeof publicCopyOf> {
  readonly mountId: MountId;
  readonly path: string;
  readonly size: number;
}

const maxRecent = 4096;

export class Snapshot {
  readonly index: IndexReader;
  readonly access: Access;
  readonly generation: Generation;
  /** The inode id of the first row, which also identifies the generation. */
  readonly first: InodeId;
  readonly stored: StoredAttributes;
  /** By position. */
  readonly #recent = new Map<number, Entry>();
  /** The files without a public copy that this user may read, with their tokens. By position. */
  readonly #admitted = lru<number, { token: BlockToken | undefined }>(maxRecent);

  constructor(access: Access, { generation, parts }: IndexedGeneration, sources: SnapshotSources) {
    this.access = access;
    this.generation = generation;
    this.first = generation.first;
    this.stored = sources.stored;
    const read = (part: IndexPart, offset: number, length: number) => {
      const status = { ...access.root, size: part.size };
      const blockFile = blockFileOfObject(part.id, undefined);
      const copy = { ...part, mountId: rootMountId, blockFile };
      return sources.read(this.#layout(status, copy, offset), offset, length);
    };
    const bytes = parts.all.reduce((sum, { size }) => sum + size, 0);
    this.index = new IndexReader(parts, read, sources.pages, {
      readsAhead: bytes < sources.pages.maxSize,
    });
  }

  /** The path that leads to this generation, whichever is current. */
  get stablePath(): string {
    return stablePathOf(this.access.path, this.generation.number);
  }

  /** The directory of all generations counts as the top of the current one. @throws WeirError `NotFound` */
  async entryOf(inode: InodeId): Promise<Entry> {
    if (isGenerationsId(inode)) return topEntryOf(this.generation);
    const [position, { rows }] = [plainIdOf(inode) - this.first, this.index.totals];
    if (position < rows)
      return this.#recent.get(position) ?? this.remember(await this.index.entryAt(position));
    if (position === rows) return (isStableId(inode) ? topEntryOf : linkEntryOf)(this.generation);
    throw new WeirError("NotFound", `Cannot find inode ${inode}: there is no such inode`);
  }

  /** Keeps an entry for a while. An open follows its lookup, and a directory has many lookups. */
  remember(entry: Entry): Entry {
    if (this.#recent.size === maxRecent) this.#recent.clear();
    this.#recent.set(entry.position, entry);
    return entry;
  }

  /** Returns the inode of the directory that contains an entry, on its ordinary or its stable path. */
  async parentOf({ key }: Entry, isStable = false): Promise<InodeId> {
    const root = this.access.root.inode;
    if (key === "") return generationsIdOf(root);
    const above = key.slice(0, key.lastIndexOf("/", key.length - 2) + 1);
    if (above === "") return isStable ? topIdOf(this.generation) : root;
    const inode = (this.first + (await this.index.find(above))!.position) as InodeId;
    return isStable ? stableIdOf(inode) : inode;
  }

  /** Makes `statusOf` show the stored attributes of these entries, where a data set does that. */
  async prepare(entries: readonly Entry[]): Promise<void> {
    if (this.access.attributes !== "shown") return;
    await this.stored.load(
      this.access.masters,
      entries.map(({ position }) => position).filter((position) => position >= 0),
    );
  }

  /** The status of an entry never changes, so the kernel can keep it. `parent` does not matter for a file. */
  statusOf(entry: Entry, parent: InodeId | undefined): FileStatus {
    const status = this.#listedStatusOf(entry, parent);
    const isStored = this.access.attributes === "shown" && entry.position >= 0;
    return isStored ? this.#withStored(status, entry) : status;
  }

  /** Returns a status with the attributes that the UFS has stored, and the ACLs that go with them. */
  async storedOf(entry: Entry) {
    const status = this.#listedStatusOf(entry, undefined);
    if (this.access.attributes === undefined || entry.position < 0)
      return { status, acls: undefined };
    await this.stored.load(this.access.masters, [entry.position]);
    const stored = this.stored.peek(entry.position);
    const acls = typeof stored === "object" ? stored.acls : undefined;
    return { status: this.#withStored(status, entry), acls };
  }

  #withStored(status: FileStatus, { position }: Entry): FileStatus {
    const stored = this.stored.peek(position);
    if (stored === undefined) return { ...status, attributesPending: true };
    const isLink = status.kind === "symlink";
    // Its bytes may still be cached. A copy of them must not be more open than the original was.
    if (stored === "gone") return isLink ? status : { ...status, mode: status.mode & 0o700 };
    const { mode, uid, gid } = withoutAcls(stored);
    return {
      ...status,
      mode: isLink ? status.mode : mode,
      uid,
      gid,
      mtime: stored.mtime ?? status.mtime,
    };
  }

  #listedStatusOf(entry: Entry, parent: InodeId | undefined): FileStatus {
    const [{ root }, { position, object }] = [this.access, entry];
    if (position < 0) return generationStatusOf(root, this.generation, entry);
    const inode = (this.first + position) as InodeId;
    if (parent === undefined || !isStableId(parent) || (object && object.kind !== "symlink"))
      return rowStatusOf(root, inode, entry, parent);
    const status = rowStatusOf(root, stableIdOf(inode), entry, parent);
    const target = object && stableTargetOf(entry);
    return { ...status, target, size: target?.length ?? 0 };
  }

  /**
   * Returns a file's ETag in its bucket. If some files may be private from this user, returns one that
   * is made from the object's id instead, and so changes just as rarely. Its suffix says that it is no MD5.
   */
  etagOf(entry: Entry): string {
    const { rowKey, hasPublicCopies } = this.access;
    const { blockFile, fingerprint } = this.plainCopyOf(entry);
    if (rowKey === undefined && (hasPublicCopies === true || splitSealed(fingerprint)))
      return `${entry.object!.id.padEnd(32, "0")}-1`;
    return unpinFingerprint(unsealRow(rowKey ?? "", blockFile, fingerprint)).fingerprint;
  }

  /** Returns the window of a file's layout that contains `offset`. */
  layoutOf(entry: Entry, offset = 0): FileLayout {
    return this.#layout(this.statusOf(entry, undefined), this.copyOf(entry), offset);
  }

  /** Like `layoutOf`, but for the plain copy of a file once `admit` has returned. */
  ownLayoutOf(entry: Entry, offset: number): FileLayout {
    const admitted = this.#admitted.get(entry.position);
    if (admitted === undefined) return this.layoutOf(entry, offset);
    const layout = this.#layout(this.statusOf(entry, undefined), this.plainCopyOf(entry), offset);
    return admitted.token === undefined ? layout : { ...layout, tokens: [admitted.token] };
  }

  /** Returns the copy of a file that is tried first. Every user of the data set may ask for it. */
  copyOf(entry: Entry): Copy {
    const plain = this.plainCopyOf(entry);
    if (this.access.hasPublicCopies !== true) return plain;
    return { ...plain, ...publicCopyOf(plain, entry.mtimeSec) };
  }

  plainCopyOf({ key: path, object }: Entry): Copy {
    const [{ id, size, fingerprint }, { origin: mountId }] = [object!, this.access];
    return { mountId, path, fingerprint, size, blockFile: blockFileOfObject(id, mountId) };
  }

  /**
   * Returns whether an open must find out if its user may read the file. A mount or a gateway shares
   * its caches, and the kernel's, among its users, so a read need not reach a worker that would refuse it.
   */
  needsCheck({ position, object }: Entry): boolean {
    const { hasPublicCopies, seesPrivate, token } = this.access;
    if (hasPublicCopies !== true || seesPrivate || token?.isPublicOnly === true) return false;
    if (object === undefined || object.kind === "symlink" || object.size === 0) return false;
    return !this.stored.isPublic(position) && !this.#admitted.has(position);
  }

  /**
   * Gets this user the right to read a file whose public copy could not be read.
   * @throws WeirError `PermissionDenied`; `Conflict` if the UFS no longer has the object
   */
  async admit(entry: Entry): Promise<void> {
    const { position } = entry;
    const { seesPrivate, masters } = this.access;
    if (seesPrivate) this.#admitted.set(position, { token: undefined });
    if (this.#admitted.has(position)) return;
    const { inode } = this.plainCopyOf(entry).blockFile;
    const { entries, mayRead, token } = await this.stored.fetch(masters, [position], inode);
    if (entries[0] === undefined) throw this.changed(entry);
    if (!mayRead) {
      const text = `Cannot read ${quoted(this.pathOf(entry))}: this user may not read it`;
      throw new WeirError("PermissionDenied", text);
    }
    this.#admitted.set(position, { token });
  }

  /** Returns whether a file's stored rights keep this user out. Unlike `admit`, it changes no layout. */
  async isDenied(entry: Entry): Promise<boolean> {
    const { hasPublicCopies, seesPrivate, masters } = this.access;
    if (hasPublicCopies !== true || seesPrivate) return false;
    const { inode } = this.plainCopyOf(entry).blockFile;
    return !(await this.stored.fetch(masters, [entry.position], inode)).mayRead;
  }

  /** Returns whether a file's row names a version of a versioned bucket. */
  isPinned({ object }: Entry): boolean {
    return this.access.hasEtags && unpinFingerprint(object!.fingerprint).versionId !== undefined;
  }

  /** Returns the error for a file whose object the UFS no longer has. */
  changed(entry: Entry): WeirError {
    const reason = this.isPinned(entry)
      ? "its version has expired, or was deleted from the bucket"
      : 'its object has changed since the data set was indexed; run "weir fs sync" on it';
    return new WeirError("Conflict", `Cannot read ${quoted(this.pathOf(entry))}: ${reason}`);
  }

  pathOf({ key }: Entry, isStable = false): string {
    return `${isStable ? this.stablePath : this.access.path}/${key}`.replace(/\/$/, "");
  }

  /** Returns the token for a copy. */
  tokenOf(copy: Copy): BlockToken | undefined {
    return this.#token([{ ...copy.blockFile, size: copy.size, ufs: locationDigest(copy) }]);
  }

  /** Returns a token for the files of these layouts. */
  tokenFor(layouts: readonly FileLayout[]): BlockToken | undefined {
    return this.#token(layouts.flatMap(({ tokens }) => tokens?.[0]?.grants ?? []));
  }

  #token(grants: readonly Grant[]): BlockToken | undefined {
    return this.access.token && { ...this.access.token, grants };
  }

  #layout(status: FileStatus, copy: Copy, offset: number): FileLayout {
    const { mountId, path, fingerprint } = copy;
    const { inode, writeId } = copy.blockFile;
    const ufs = { mountId, path, fingerprint, writeId };
    const [token, isPart] = [this.tokenOf(copy), mountId === rootMountId];
    const { blockSizeBytes, cache, promote } = this.access;
    const layout = {
      status,
      blockSizeBytes,
      segments: [],
      ufs,
      cache: isPart || cache,
      promote: isPart ? undefined : promote,
      objectHolders: [],
      tokens: token && [token],
      blockInode: inode,
    };
    return objectWindow(layout, offset);
  }
}

/**
 * Executes FUSE requests with the caller's credentials and builds the replies. Attribute reads,
 * calls on open handles and the kernel's own queries use the mount's credentials.
 *
 * Most of the hard cases come from the kernel's caches. It keeps names, attributes and pages that
 * another client can make outdated, and this process cannot safely invalidate them (device.ts).
 * They are therefore checked when a file is opened:
 *
 * 1. Another client runs `mv f f.bak` and creates a new `f`.
 * 2. A program here opens `f` for writing. The kernel still has the old name, so it sends OPEN for
 *    the node of `f.bak`, without a LOOKUP.
 * 3. The masters' response shows that the file has moved, and the open fails with ESTALE.
 * 4. The kernel looks `f` up again and repeats the open in the same thread. It does so only once,
 *    so this retry must not get ESTALE too. open-retries.ts recognizes it.
 *
 * An outdated size and a conflict over passthrough take the same path.
 *
 * Invariant: a handle is closed again if the reply that opened it cannot be delivered.
 */
import { needsNameLease } from "../../client/directory-leases/path-leases.ts";
import { maxPromiseMs, promiseSlackMs } from "../../client/directory-leases/table.ts";
import type { AttributeChanges, BytesTaker, OpenOptions } from "../../client/file-system.ts";
import type { PathPlace } from "../../client/path-names.ts";
import { Gather } from "../../client/read/gather.ts";
import { type Clock, sleep } from "../../lib/clock.ts";
import { errnoOf, hasCode, WeirError, undefinedOn } from "../../lib/errors.ts";
import { type InodeId, rootInodeId } from "../../lib/ids.ts";
import { rootAliasName } from "../../lib/os/mount-table.ts";
import { pageBytes } from "./protocol/negotiation.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { MountView } from "../mount-view.ts";
import type { PosixOperations } from "../operations.ts";
import { isControlFile } from "../control-files.ts";
import { ReadOrder } from "../read-order.ts";
import { SavedState } from "../saved-state.ts";
import type { Buffers } from "./buffers.ts";
import { CopiedModes } from "./copied-modes.ts";
import { accessAclName } from "../../rpc/inode-rules/acl.ts";
import { CachedAcls } from "./caching/cached-acls.ts";
import { CachedAttributes } from "./caching/cached-attributes.ts";
import { CachedListings } from "./caching/cached-listings.ts";
import { CachedNames } from "./caching/cached-names.ts";
import { FileEnds } from "./caching/file-ends.ts";
import { ListedAttributes } from "./caching/listed-attributes.ts";
import { Callers, protectsHardLinks } from "./callers.ts";
import { type Device, maxBytes } from "./device.ts";
import { KeptNodes, lookUpHandle } from "./file-handles.ts";
import { isLastClose } from "./last-close.ts";
import { KernelLocks } from "./locks.ts";
import { rootAliasGeneration } from "./nodes.ts";
import { OpenDirectories } from "./open-directories.ts";
import { PageCache, type Use } from "./caching/page-cache.ts";
import { Passthrough, type PassthroughOptions } from "./passthrough.ts";
import type { PageDropper } from "./caching/page-dropper.ts";
import { capabilitiesXattr } from "../../rpc/inode-rules/xattr.ts";
import { Privileges } from "./privileges.ts";
import {
  absenceReply,
  attrReply,
  bytesReply,
  createReply,
  DirectoryReply,
  emptyReply,
  entryReply,
  type Lifetimes,
  attributesInvalidation,
  listingInvalidation,
  offsetReply,
  openReply,
  sizeReply,
  statfsReply,
  type KernelResponse,
} from "./protocol/replies.ts";
import type {
  Body,
  CreateBody,
  GetxattrBody,
  Header,
  OpenBody,
  ReadBody,
  SetattrBody,
  WriteBody,
} from "./protocol/requests.ts";
import { type SavedHandle, SavedHandles } from "./saved-handles.ts";
import { ShownOwners } from "./shown-owners.ts";
import { OpenRetries } from "./open-retries.ts";
import { appends, openFlag, outHeader, output, syncsData } from "./protocol/structures.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import { timestampAt } from "../../rpc/inode-rules/relatime.ts";

/** Flags of open(2). */
const accessMode = 0o3;
const writeOnly = 1;
const truncates = 0o1000;
const ownerSearches = 0o100;
const accessLists = "system.posix_acl_";

/**
 * Negative errnos: ERANGE (an xattr buffer is too small) and ENXIO (lseek found no data or hole).
 */
const notEnoughSpace = -34;
const notInFile = -6;

/** Requests that operate on the file system. */
export type Served = Exclude<
  Body,
  { kind: "forget" | "interrupt" | "init" | "destroy" | "unknown" }
>;

type BodyOf<K extends Body["kind"]> = Extract<Body, { kind: K }>;

/**
 * The requests that give file names to the kernel. `CachedNames` must learn of a caller without a
 * thread id before it grants that caller's first name. Other requests would mislead it, because the
 * kernel's own I/O can lack a thread id too.
 */
const namingKinds: ReadonlySet<Served["kind"]> = new Set(["lookup", "create", "readdirplus"]);

const done: KernelResponse = { reply: emptyReply };

/** Dummy handle returned when `PageDropper` opens a file only to invalidate its cached pages. */
const dropperHandle = 0;
const uncached: Lifetimes = { nameMs: 0, attributesMs: 0 };

export interface ServiceOptions {
  readonly state?: SavedState;
  readonly operations: PosixOperations;
  /** The view of a mount with `all_squash`, whose permissions the kernel does not check. */
  readonly squashed?: Pick<MountView, "checkAccess" | "shownTo"> | undefined;
  /** Set for an id-mapped mount, whose callers all look alike. */
  readonly hidesCallers?: boolean;
  readonly device: Pick<Device, "notify">;
  readonly buffers: Buffers;
  readonly clock: Clock;
  readonly lifetimes: Lifetimes;
  /** The lifetime of names and listings that a lease covers. Default: that of other names. */
  readonly leasedNameMs?: number;
  /** Whether programs see the root directory through a second node; see attach.ts. */
  readonly hasRootAlias?: boolean;
  /** Whether the mount shows only a part of the namespace. */
  readonly isSubdirectory?: boolean;
  readonly isKernelThread?: (thread: number) => boolean;
  readonly dropper: PageDropper;
  /** Called for each passthrough open. */
  readonly onPassed: () => void;
  /** Undefined if passthrough is disabled. */
  readonly passing?:
    | Pick<PassthroughOptions, "calls" | "includesMutable" | "device" | "logger">
    | undefined;
}

export class Service {
  readonly saved: SavedHandles;
  readonly #own: PosixOperations;
  readonly #squashed: ServiceOptions["squashed"];
  readonly #owners: ShownOwners | undefined;
  readonly #buffers: Buffers;
  readonly #clock: Clock;
  readonly #lifetimes: Lifetimes;
  readonly #leasedNameMs: number;
  /** The generation of the root's node at the mount point. */
  readonly #rootGeneration: number;
  readonly #callers: Callers;
  readonly #pages: PageCache;
  readonly #ends: FileEnds;
  readonly #cachedAttributes: CachedAttributes;
  readonly #cachedNames: CachedNames;
  readonly #cachedListings: CachedListings;
  readonly #acls: CachedAcls;
  readonly #copiedModes: CopiedModes;
  readonly #keptNodes: KeptNodes | undefined;
  readonly #listedAttributes = new ListedAttributes();
  readonly #order = new ReadOrder();
  /**
   * Files whose cached pages are being invalidated. The value is true if another invalidation was
   * requested in the meantime.
   */
  readonly #dropping = new Map<InodeId, boolean>();
  readonly #dropper: PageDropper;
  readonly #onPassed: () => void;
  readonly #locks: KernelLocks;
  readonly #passthrough: Passthrough | undefined;
  readonly #openRetries: OpenRetries;
  readonly #directories: OpenDirectories;
  readonly #privileges: Privileges;
  /** Handles that use direct I/O. */
  readonly #direct = new Set<number>();
  /** Handles that were opened with O_SYNC or O_DSYNC. */
  readonly #synchronous = new Set<number>();

  constructor(options: ServiceOptions) {
    const { operations, buffers, clock, lifetimes, dropper, passing, onPassed } = options;
    const { state = new SavedState() } = options;
    this.saved = new SavedHandles(operations, state);
    this.#rootGeneration = options.hasRootAlias === true ? rootAliasGeneration : 0;
    const invalidate = (inode: InodeId) => {
      const generation = inode === rootInodeId ? this.#rootGeneration : 0;
      return options.device.notify(listingInvalidation({ inode, generation }));
    };
    this.#cachedListings = new CachedListings(clock, invalidate);
    this.#directories = new OpenDirectories(operations, state, this.#cachedListings);
    this.#own = operations;
    this.#leasedNameMs = options.leasedNameMs ?? lifetimes.nameMs;
    if (options.isSubdirectory === true)
      this.#keptNodes = new KeptNodes(operations.files, this.#leasedNameMs, clock);
    this.#squashed = options.squashed;
    const isOpen = (handle: number) => operations.stateOf(handle) !== undefined;
    this.#owners = options.squashed && new ShownOwners(isOpen, clock);
    this.#onPassed = onPassed;
    this.#buffers = buffers;
    this.#clock = clock;
    this.#openRetries = new OpenRetries(clock, options.isKernelThread);
    this.#privileges = new Privileges(operations);
    this.#callers = new Callers(operations, clock);
    this.#pages = new PageCache((inode, from, to) => operations.files.isOwn(inode, from, to));
    this.#dropper = dropper;
    this.#ends = new FileEnds((inode) => dropper.drop(inode), clock);
    const onNewNode = (inode: InodeId) => this.#pages.forget(inode);
    const passthrough =
      passing && new Passthrough({ ...passing, clock, nameMs: lifetimes.nameMs, onNewNode }, state);
    this.#passthrough = passthrough;
    const generationOf = passthrough && ((inode: InodeId) => passthrough.generationOf(inode));
    this.#cachedAttributes = new CachedAttributes(
      operations.files,
      lifetimes.attributesMs,
      clock,
      state,
    );
    const fileMsOf = (status: FileStatus) => {
      const grantedMs = this.#cachedAttributes.grant(status);
      return this.#owners?.areMixed === true || this.#ends.isHeld(status) ? 0 : grantedMs;
    };
    this.#cachedNames = new CachedNames(lifetimes.nameMs, clock, state);
    this.#copiedModes = new CopiedModes({
      isOpen: (file) => this.#isOpen(file),
      invalidate: (node) => options.device.notify(attributesInvalidation(node)),
    });
    this.#acls = new CachedAcls(operations.files, lifetimes.nameMs, clock);
    const nameMsOf = (status: FileStatus) => this.#cachedNames.grant(status);
    // Under `all_squash`, each caller is shown as the owner. Suppose that user A stats the root or
    // ".", and then user B does. No LOOKUP precedes either call, so with cached attributes B would
    // get no reply of its own, and would see A as the owner.
    const showsCaller = this.#owners !== undefined && options.hidesCallers !== true;
    const attributesMs = showsCaller ? 0 : lifetimes.attributesMs;
    this.#lifetimes = { ...lifetimes, attributesMs, generationOf, fileMsOf, nameMsOf };
    // Another client writes and unlocks, and a program here then gets the lock through a handle
    // that was open all along. Its next read must see that data, so pages of an older version are
    // dropped before the lock is granted.
    const onLocked = async (handle: number, status: FileStatus) => {
      passthrough?.onLocked(handle, status);
      if (passthrough?.has(handle) === true) return;
      await this.#pages.renew(status, () => this.#drop(status.inode));
    };
    this.#locks = new KernelLocks(operations, onLocked, state);
    // Another client has written in place. The kernel would serve the old pages without asking.
    operations.files.onEdited((inode, version) => {
      if (!this.#pages.lagsBehind({ inode, version })) return;
      // If this fails, the next open drops the pages.
      this.#pages.renew({ inode, version }, () => this.#drop(inode)).catch(() => undefined);
    });
  }

  /** Reopens the previous serving process's files. Call it before serving any request. */
  async restore(failedHandles: readonly number[]): Promise<void> {
    const stale = new Set<InodeId>();
    await this.saved.reopenAll(failedHandles, (handle, saved) => {
      if (!this.#restored(handle, saved)) stale.add(saved.node.inode);
    });
    await this.#cachedAttributes.untilInheritedExpire();
    for (const inode of stale) this.#dropPages(inode);
  }

  /**
   * Registers a handle that was opened before the mount's process restarted. Returns whether the
   * file's cached pages are still valid.
   */
  #restored(handle: number, saved: SavedHandle): boolean {
    const { node, flags, version, isDirect, backing: id } = saved;
    if (id !== undefined) this.#passthrough?.restore(handle, { id, node, version });
    if (id !== undefined || isControlFile(node.inode)) return true;
    this.#pages.restore(handle, node.inode, { ...this.#useOf(handle, flags), isDirect });
    const reads = (flags & accessMode) !== writeOnly;
    this.#ends.opened(this.#own.opened(handle), { reads, keepsPages: true });
    if (isDirect) this.#direct.add(handle);
    if ((flags & syncsData) !== 0) this.#synchronous.add(handle);
    return !saved.state.isDirty && this.#own.opened(handle).version === version;
  }

  /** Records that the kernel supports mmap of direct I/O handles. */
  allowDirectFiles(): void {
    this.#pages.allowsDirectWrites = true;
  }

  /** Records that the kernel's cache of listings works. */
  allowCachedListings(): void {
    this.#cachedListings.wantedMs = this.#leasedNameMs;
  }

  /** `signal` cancels a lock wait or a hint. @throws WeirError from the underlying operation */
  serve(header: Header, body: Served, signal?: AbortSignal): Promise<KernelResponse> {
    return this.saved.during(body, () => this.#serve(header, body, signal));
  }

  async #serve(header: Header, body: Served, signal?: AbortSignal): Promise<KernelResponse> {
    const { node, pid } = header;
    if (namingKinds.has(body.kind)) this.#cachedNames.noteCaller(pid);
    if (this.#mayHaveLeft(node, body)) await this.#keptNodes!.check(node);
    switch (body.kind) {
      case "read":
        this.#noteRead(node, body);
        return this.#read(node, body);
      case "write":
        return this.#write(node, body);
      case "getattr": {
        const status = await this.#statusOf(node, body.handle);
        if (!this.#dropper.isShell(pid)) await this.#ends.prepare(status);
        return this.#attributes(header, status);
      }
      case "lookup":
        return this.#lookup(header, body.name);
      case "open":
        return this.#openRetries.track(pid, node, this.#open(header, body));
      case "create":
        return this.#openRetries.track(pid, node, this.#create(header, body));
      case "flush":
        return this.#replyToCommit(node, this.#flush(header, body));
      case "release":
        if (body.handle === dropperHandle) return done;
        if (this.#pages.close(body.handle)) this.#dropPages(node);
        if (!this.#pages.isOpen(node)) this.#ends.closed(node);
        this.#passthrough?.closed(body.handle);
        this.#privileges.closed(body.handle);
        this.#direct.delete(body.handle);
        this.#synchronous.delete(body.handle);
        return this.#replyToCommit(
          node,
          this.#locks.release(node, body, this.#own.release(body.handle)),
        );
      case "getlk":
        return this.#locks.test(node, body);
      case "setlk":
        return this.#locks.set(node, body, signal);
      case "fsync":
        return this.#replyToCommit(node, this.#own.sync(body.handle));
      case "setattr":
        return this.#setAttributes(header, body);
      case "opendir":
        return this.#openDirectory(header);
      case "readdir":
      case "readdirplus":
        return this.#readDirectory(header, body);
      case "releasedir":
        this.#directories.close(body.handle);
        return done;
      case "fsyncdir":
        await this.#asCaller(header).files.syncDirectory(node);
        return done;
      case "access":
        await this.#checkAccess(header, body.mask);
        return done;
      case "mkdir": {
        const place = { parent: node, name: body.name };
        return this.#entry(
          header,
          await this.#asCaller(header).mkdir(place, body.mode, body.umask),
        );
      }
      case "mknod":
        return this.#entry(
          header,
          await this.#asCaller(header).makeNode({ parent: node, name: body.name }, body),
        );
      case "symlink": {
        const place = { parent: node, name: body.name };
        return this.#entry(header, await this.#asCaller(header).symlink(place, body.target));
      }
      case "link": {
        if (this.#mayHaveLeft(body.inode, body)) await this.#keptNodes!.check(body.inode);
        const place = { parent: node, name: body.name };
        return this.#entry(header, await this.#link(header, body.inode, place));
      }
      case "readlink": {
        const target = this.#own.readlink(await this.#own.files.getStatus(node));
        return { reply: bytesReply(Buffer.from(target, "latin1")) };
      }
      case "unlink":
        await this.#asCaller(header).unlink({ parent: node, name: body.name });
        return done;
      case "rmdir":
        return this.#removeDirectory(header, body.name);
      case "rename": {
        if (this.#mayHaveLeft(body.newParent, body)) await this.#keptNodes!.check(body.newParent);
        const from = { parent: node, name: body.name };
        const to = { parent: body.newParent, name: body.newName };
        await this.#asCaller(header).rename(from, to, body.flags);
        return done;
      }
      case "statfs":
        return { reply: statfsReply(await this.#own.statFs(node)) };
      case "setxattr":
        await this.#acls.changing(
          this.#asCaller(header).setXattr(node, body.name, body.value, body.flags),
        );
        this.#privileges.onSet(body.name);
        if (body.name.startsWith(accessLists)) await this.#waitIfUnsearchable(node);
        return done;
      case "getxattr":
        return this.#getXattr(header, body);
      case "listxattr": {
        const { files } = this.#asCaller(header);
        const names = (await files.listXattrs(node)).filter((name) => !this.#hidesXattr(name));
        if (await this.#copiedModes.onList(header, files)) names.push(accessAclName);
        return sized(Buffer.from(names.map((name) => `${name}\0`).join(""), "latin1"), body.size);
      }
      case "removexattr":
        await this.#acls.changing(this.#asCaller(header).removeXattr(node, body.name));
        return done;
      case "fallocate":
        await this.#own.allocate(body.handle, body);
        this.#ends.extend(node, Math.min(body.offset + body.length, this.#own.sizeOf(body.handle)));
        return done;
      case "lseek": {
        const offset = await this.#own.seek(body.handle, body.offset, body.wanted);
        return offset === undefined
          ? { ...done, errno: notInFile }
          : { reply: offsetReply(offset) };
      }
      case "copyFileRange":
        return this.#copy(header, body);
      case "announce":
        await this.#asCaller(header).files.announce(node, body.paths, signal);
        return { reply: bytesReply(new Uint8Array(output.ioctl.bytes)) };
    }
  }

  /**
   * Tries a zero-copy read (see `FileHandle.readInPlace`). Returns false if that is not possible,
   * or if a write to the range is in flight.
   */
  readInPlace(node: InodeId, body: ReadBody, take: BytesTaker): boolean {
    const { handle, offset, size } = body;
    this.#noteRead(node, body);
    const isInTurn = !this.#order.isWritten({ file: node, from: offset, to: offset + size });
    return isInTurn && this.#own.readInPlace(handle, { offset, length: size }, take);
  }

  #noteRead(node: InodeId, { handle, offset, size }: ReadBody): void {
    this.#pages.used(node, handle);
    if (!this.#direct.has(handle)) this.#ends.read(node, offset + size);
  }

  async #flush({ node, pid }: Header, { handle, owner }: BodyOf<"flush">): Promise<void> {
    try {
      await this.#own.flush(handle, () => isLastClose(pid, node));
    } finally {
      await this.#locks.closed(node, owner);
    }
  }

  /**
   * Awaits a call that commits a file's writes. If it fails, the kernel's pages may hold bytes that
   * were never stored, under an unchanged version. The next open must then drop them.
   */
  async #replyToCommit(node: InodeId, work: Promise<void>): Promise<KernelResponse> {
    try {
      await work;
      return done;
    } catch (error) {
      this.#pages.forget(node);
      throw error;
    }
  }

  async #read(node: InodeId, { handle, offset, size }: ReadBody): Promise<KernelResponse> {
    // A read can time out while a hung disk still has its buffer. If the buffer went back to the
    // pool, that disk could later overwrite another reply. It is therefore reused only on success.
    const buffer = this.#buffers.take(size);
    const target = buffer.subarray(outHeader.bytes, outHeader.bytes + size);
    const gather = new Gather();
    const read = () => {
      gather.clear();
      return this.#own.read(handle, target, offset, gather);
    };
    try {
      const count = await this.#order.read({ file: node, from: offset, to: offset + size }, read);
      const reply = buffer.subarray(0, outHeader.bytes + count);
      const onDone = () => {
        gather.clear();
        this.#buffers.give(buffer);
      };
      return { reply, pieces: gather.piecesOf(reply), mayBeLate: gather.isStable, onDone };
    } catch (error) {
      gather.clear();
      throw error;
    }
  }

  async #write(node: InodeId, body: WriteBody): Promise<KernelResponse> {
    const { handle, offset, data } = body;
    const range = { file: node, from: offset, to: offset + data.length };
    this.#pages.used(node, handle);
    const isLonger = this.#ends.extend(node, range.to);
    await this.#order.write(range, () => this.#store(node, body));
    // A reply with the size from before this write may have undone the first call.
    this.#ends.extend(node, range.to);
    const reply = sizeReply(data.length);
    // If another client appended first, the kernel has cached this data at the wrong offset, so the
    // cached pages must be dropped. Unless a reader could see them, that is done after the reply,
    // because the last one may be locked until then.
    const isMisplaced = body.isAppended && this.#own.sizeOf(handle) !== range.to;
    // The kernel drops the pages of a direct write before it sends it, and some never do so again.
    if (body.isDirect || this.#direct.has(handle)) this.#ends.disturb(node);
    const repair = isLonger ? this.#ends.repair(node, { isMisplaced }) : undefined;
    if (repair === undefined)
      return isMisplaced ? { reply, onDone: () => this.#dropPages(node) } : { reply };
    this.#pages.forget(node);
    await repair;
    return { reply };
  }

  async #store(node: InodeId, body: WriteBody): Promise<void> {
    const { handle, offset, isAppended, data, killsSetId, loan } = body;
    await this.#privileges.beforeWrite(handle, killsSetId);
    // A program appends "occasional\n" 8 bytes before the end of a page that is not cached. The kernel
    // sends "occasion" and "al\n" as two requests, and another mount's lines must not come between.
    const mayContinue =
      isAppended && (offset % pageBytes) + data.length === pageBytes && data.length < pageBytes;
    await this.#own.write(handle, data, isAppended ? undefined : offset, loan, mayContinue);
    // The kernel drops the pages of an O_DIRECT write before it sends the write, and for asynchronous
    // I/O may not do so again. A reader can have cached the old bytes in between.
    if (body.isDirect) this.#pages.forget(node);
    // Sync an O_SYNC write here only if it used direct I/O. After a write through the page cache,
    // the kernel sends a separate FSYNC.
    if (body.isSynchronous && this.#direct.has(handle)) await this.#own.sync(handle);
  }

  /**
   * Serves COPY_FILE_RANGE. Unlike WRITE, the request does not say whether to clear setuid or to
   * sync, so the caller's uid and the handle's open flags decide.
   */
  async #copy(header: Header, body: BodyOf<"copyFileRange">): Promise<KernelResponse> {
    await this.#privileges.beforeWrite(body.to.handle, header.uid !== 0);
    const count = await this.#own.copyRange(body.from, body.to, body.length);
    this.#ends.extend(this.#own.opened(body.to.handle).inode, body.to.offset + count);
    if (this.#synchronous.has(body.to.handle)) await this.#own.sync(body.to.handle);
    return { reply: sizeReply(count) };
  }

  #drop(node: InodeId): Promise<void> {
    this.#ends.disturb(node);
    return this.#dropper.drop(node);
  }

  /** Invalidates the cached pages of an open file in the background. */
  #dropPages(node: InodeId): void {
    this.#pages.forget(node);
    const isInFlight = this.#dropping.has(node);
    this.#dropping.set(node, isInFlight);
    if (isInFlight) return;
    // If this fails, the next open drops the pages.
    const dropped = this.#drop(node).catch(() => undefined);
    void dropped.then(() => {
      const isMore = this.#dropping.get(node) === true;
      this.#dropping.delete(node);
      if (isMore) this.#dropPages(node);
    });
  }

  /** Returns whether a request is for the root of the temporary mount; see attach.ts. */
  #isAboveAlias({ node, generation }: Header): boolean {
    return node === rootInodeId && generation !== this.#rootGeneration;
  }

  /** Returns whether a node may be outside the mounted directory. An open file stays usable there. */
  #mayHaveLeft(node: InodeId, body: Served): boolean {
    if (this.#keptNodes?.needsCheck(node) !== true || body.kind === "copyFileRange") return false;
    if (body.kind === "lookup" && isDots(body.name)) return false;
    return !("handle" in body && body.handle !== undefined) && !this.#isOpen(node);
  }

  #isOpen(file: InodeId): boolean {
    return this.#pages.isOpen(file) || this.#passthrough?.isOpen(file) === true;
  }

  async #lookUpHandle(header: Header, name: "." | ".."): Promise<KernelResponse> {
    const status = await lookUpHandle(this.#own.files, header.node, name);
    // The kernel accepts only the node id that the handle has, whichever is current.
    const generationOf = (inode: InodeId) =>
      name === "." ? header.generation : inode === rootInodeId ? this.#rootGeneration : 0;
    return this.#entry(header, status, { ...this.#lifetimes, generationOf, nameMsOf: () => 0 });
  }

  async #lookup(header: Header, name: string): Promise<KernelResponse> {
    const { node, pid } = header;
    const inode = this.#dropper.inodeAt(pid, name);
    if (inode !== undefined) {
      const { generationOf, clusterTag } = this.#lifetimes;
      const status = this.#shown(header, await this.#own.files.getStatus(inode));
      const shown = this.#dropper.disguise(pid, status) ?? status;
      return { reply: entryReply(shown, { ...uncached, generationOf, clusterTag }) };
    }
    if (this.#isAboveAlias(header)) {
      if (name !== rootAliasName) return { ...done, errno: errnoOf.NotFound };
      const lifetimes = { ...uncached, generationOf: () => this.#rootGeneration };
      return this.#entry(header, await this.#own.files.getStatus(node), lifetimes);
    }
    if (isDots(name)) return this.#lookUpHandle(header, name);
    const place = { parent: node, name };
    const nameMs = this.#owners?.areMixed === true ? 0 : this.#leasedNameMs;
    // A retried open is accepted without checking its name, because a second ESTALE would reach the
    // program. If this lookup were answered from the client's cache, it could return a file that
    // has been renamed, and the retry would then write to it.
    const fresh = this.#openRetries.isPending(pid);
    try {
      const status = await this.#asCaller(header).files.lookup(node, name, { fresh });
      if (needsNameLease(status)) {
        const nameMsOf = () => this.#cachedAttributes.grantName(place, status, nameMs);
        return this.#entry(header, status, { ...this.#lifetimes, nameMsOf });
      }
      this.#listedAttributes.onLookup(status.inode);
      const isRetry = fresh && status.kind === "file" && this.#openRetries.found(pid, status);
      if (!isRetry) return this.#entry(header, status);
      this.#passthrough?.retireBackedNode(status.inode);
      this.#cachedNames.grant(status);
      this.#keptNodes?.found(status.inode);
      // The thread's next open of this file now counts as the retry, and skips the checks. But the
      // retry may never arrive: the kernel can deny it by itself, after this lookup. If the name
      // were cached, another client could then move the file, and a later open by the same thread
      // would use the old name unchecked. With a lifetime of 0, that open needs a new lookup.
      return {
        reply: entryReply(this.#shown(header, status), { ...this.#lifetimes, nameMsOf: () => 0 }),
      };
    } catch (error) {
      this.#openRetries.end(pid);
      const ms = hasCode(error, "NotFound")
        ? this.#cachedAttributes.grantAbsence(place, nameMs)
        : 0;
      if (ms === 0) throw error;
      return { reply: absenceReply(ms) };
    }
  }

  async #open(header: Header, { flags, killsSetId }: OpenBody): Promise<KernelResponse> {
    if (this.#dropper.isShell(header.pid)) {
      return { reply: openReply(dropperHandle, openFlag.directIo | openFlag.noFlush) };
    }
    const { node, pid } = header;
    // Suppose that another client has appended to the file, and the kernel still has the old size.
    // An open does not refresh attributes, so the program would not see the new end of the file.
    // ESTALE makes the kernel look the file up, which brings the current size.
    const isOutdated = (version: number) => this.#cachedAttributes.isOutdated(node, version);
    const refuses = this.#openRetries.refusal(pid, node, "version", isOutdated);
    const handle = await this.#openNamed(header, flags);
    let reply: Buffer;
    try {
      if ((flags & truncates) === 0 && refuses(this.#own.opened(handle).version))
        throw new WeirError("Stale", `Cannot open inode ${node}: its cached size may be outdated`);
      if (killsSetId) await this.#privileges.drop(header.node);
      reply = await this.#opened(header, handle, flags);
      this.#save(header, handle, flags);
    } catch (error) {
      this.#abandon(handle);
      throw error;
    }
    return { reply, onLost: () => this.#abandon(handle) };
  }

  /** Chooses passthrough, page cache or direct I/O for a new handle, and builds the reply. */
  async #opened({ node, generation, pid }: Header, handle: number, flags: number): Promise<Buffer> {
    if (isControlFile(node)) return openReply(handle, openFlag.directIo | openFlag.noFlush);
    const isReader = (flags & (accessMode | truncates)) === 0;
    const passthrough = this.#passthrough;
    const isFirstReader = isReader && !this.#pages.isOpen(node);
    const isCandidate = isFirstReader && passthrough?.suits(this.#own.opened(handle)) === true;
    // On failure, open the file without passthrough.
    const local = isCandidate
      ? await this.#own.localFile(handle).catch(() => undefined)
      : undefined;
    // Another thread may be about to retry an open of this node, perhaps to write. If this open
    // gave the node a backing file first, that retry would conflict with it and get a second
    // ESTALE.
    const isCached = this.#pages.isOpen(node) || this.#openRetries.isAwaited(node, { by: pid });
    const backing =
      passthrough?.enter(handle, {
        node: { inode: node, generation },
        version: this.#own.opened(handle).version,
        isReader,
        isCached,
        isReopen: this.#openRetries.isReopen(pid, node),
        local,
      }) ?? "cached";
    if (typeof backing !== "number") {
      const open = this.#openFlags(handle, flags);
      if (backing === "cached") return openReply(handle, open);
      // The kernel keeps a page cache per node id, and this open used an old node id of the inode.
      // The pages under the current id were therefore not refreshed, so make the next open drop
      // them.
      this.#pages.forget(node);
      this.#direct.add(handle);
      return openReply(handle, open | openFlag.directIo);
    }
    this.#onPassed();
    return openReply(handle, this.#flushFlag(handle, flags) | openFlag.passthrough, backing);
  }

  /**
   * Opens a file by node id. The kernel may have taken the id from a stale dentry. If the file has
   * been unlinked, or is to be written and has been moved, fails with ESTALE. The kernel then looks
   * the path up again, and finds any file that another client has put in its place.
   */
  async #openNamed(header: Header, flags: number): Promise<number> {
    const { node, pid } = header;
    // If the file is already open on this mount, allow the open even if the file is unlinked, as
    // when a program opens /proc/PID/fd/N.
    const isOpen = this.#isOpen(node);
    // If the kernel is retrying this open after ESTALE, it has just looked the name up again. Allow
    // the open even if the file has been unlinked since.
    const wasNamed = this.#openRetries.isRetry(pid, node);
    try {
      // Open without O_APPEND and let each WRITE request say whether it appends. fcntl(2) can
      // change the flag later, and mmap writes through the same handle must never append.
      return await this.#asCaller(header).open(node, flags & ~appends, {
        named: !isOpen && !wasNamed,
        missedMove: this.#missedMoveOf(header),
      });
    } catch (error) {
      if (!hasCode(error, "NotFound")) throw error;
    }
    throw new WeirError("Stale", `Cannot open inode ${node}: it was removed or replaced`);
  }

  #missedMoveOf({ node, pid }: Header): OpenOptions["missedMove"] {
    return this.#openRetries.refusal(pid, node, "movedIndex", this.#cachedNames.testFor(node));
  }

  /** Implements truncate(2), which the kernel retries after ESTALE as it does an open. */
  async #truncateNamed(header: Header, size: number): Promise<FileStatus> {
    const { node } = header;
    const status = await this.#asCaller(header)
      .truncate(node, size, this.#missedMoveOf(header))
      .catch(undefinedOn("NotFound"));
    if (status !== undefined) return status;
    throw new WeirError("Stale", `Cannot truncate inode ${node}: it was removed or moved`);
  }

  /** Implements link(2). As on NFS, the host's setting decides whether others' files can be linked. */
  async #link(header: Header, inode: InodeId, place: PathPlace): Promise<FileStatus> {
    const by = this.#asCaller(header);
    try {
      return await by.link(inode, place);
    } catch (error) {
      if (!hasCode(error, "NotPermitted") || protectsHardLinks()) throw error;
      return this.#own.as({ ...by.caller!, linksAnyFile: true }).link(inode, place);
    }
  }

  async #create(header: Header, body: CreateBody): Promise<KernelResponse> {
    const place = { parent: header.node, name: body.name };
    const flags = body.flags & ~appends;
    const handle = await this.#asCaller(header).createOrOpen(place, { ...body, flags });
    // The file may already exist and be open with passthrough. The kernel does not allow a writer
    // on the same node, so give the inode a new node id in that case.
    this.#passthrough?.retireBackedNode(this.#own.opened(handle).inode);
    this.#keptNodes?.found(this.#own.opened(handle).inode);
    const opened = { handle, flags: this.#openFlags(handle, body.flags) };
    this.#save(header, handle, body.flags);
    return {
      reply: createReply(this.#shown(header, this.#own.opened(handle)), this.#lifetimes, opened),
      onLost: () => this.#abandon(handle),
    };
  }

  #save(header: Header, handle: number, flags: number): void {
    const request = Math.abs(header.unique);
    // If the kernel resent this request after a crash, the previous process may already have opened
    // a handle for it. The kernel never learned of that handle, so it is closed below.
    const orphan = header.unique < 0 ? this.saved.openedBy(request) : undefined;
    const { inode, version } = this.#own.opened(handle);
    if ((flags & accessMode) !== 0) this.#owners?.claim(header, inode, handle);
    this.saved.opened(handle, {
      request,
      flags,
      version,
      node: { inode, generation: header.generation },
      caller: this.#asCaller(header).caller,
      isDirect: this.#direct.has(handle),
      backing: this.#passthrough?.backingOf(handle),
    });
    if (orphan !== undefined) this.#abandon(orphan);
  }

  #useOf(handle: number, flags: number): Use {
    const version = () => this.#own.opened(handle).version;
    return {
      reads: (flags & accessMode) === writeOnly ? undefined : version,
      writes: (flags & accessMode) !== 0,
    };
  }

  #openFlags(handle: number, flags: number): number {
    const status = this.#own.opened(handle);
    const cache = this.#pages.open(handle, status, this.#useOf(handle, flags));
    const reads = (flags & accessMode) !== writeOnly;
    this.#ends.opened(status, { reads, keepsPages: (cache & openFlag.keepCache) !== 0 });
    if ((flags & truncates) !== 0) this.#ends.resized(status.inode, status.size);
    if ((cache & openFlag.directIo) !== 0) this.#direct.add(handle);
    if ((flags & syncsData) !== 0) this.#synchronous.add(handle);
    return cache | this.#flushFlag(handle, flags);
  }

  /**
   * Returns FOPEN_NOFLUSH, which makes the kernel skip FLUSH on close, if the handle is read-only
   * and the file has no locks to release.
   */
  #flushFlag(handle: number, flags: number): number {
    const writes = (flags & accessMode) !== 0;
    const skipsFlush = !writes && !this.#locks.areOn(this.#own.opened(handle).inode);
    return skipsFlush ? openFlag.noFlush : 0;
  }

  /** Closes a handle that the kernel never received. */
  #abandon(handle: number): void {
    const inode = this.#pages.inodeOf(handle);
    this.#pages.close(handle, { isUndelivered: true });
    if (inode !== undefined && !this.#pages.isOpen(inode)) this.#ends.closed(inode);
    this.#direct.delete(handle);
    this.#synchronous.delete(handle);
    this.#passthrough?.closed(handle);
    this.saved.closed(handle);
    this.#own.release(handle).catch(() => undefined);
  }

  async #setAttributes(header: Header, body: SetattrBody): Promise<KernelResponse> {
    const { node, pid } = header;
    const { handle, size } = body;
    const by = this.#asCaller(header);
    let status: FileStatus | undefined;
    if (size !== undefined) {
      if (handle === undefined)
        status = await this.#openRetries.track(pid, node, this.#truncateNamed(header, size));
      else await this.#own.truncateOpen(handle, size);
      this.#ends.resized(node, size);
    }
    const changes = this.#changesOf(body);
    if (Object.values(changes).some((each) => each !== undefined)) {
      const change = by.setAttributes(node, changes);
      status = await (changes.mode === undefined ? change : this.#acls.changing(change));
      if (changes.mode !== undefined) await this.#waitIfUnsearchable(node);
    }
    if (body.killsSetId && (await this.#privileges.drop(node))) status = undefined;
    // `cp -a` sets a directory's times and then its ACL, without opening it. If another user's
    // `stat` came between the two, the kernel would store that user as the owner and deny the ACL.
    // So setting the times claims the inode, as an open for writing does.
    if (changes.mtime !== undefined) this.#owners?.claim(header, node);
    return this.#attributes(header, status ?? (await this.#statusOf(node, handle)));
  }

  /**
   * Under `all_squash`, delays the reply to a change of rights that has made a directory
   * unsearchable. After `chmod 0 d`, a program expects `d/sub` to fail. But the kernel checks no
   * permissions on such a mount, and would still resolve the names that it has cached in `d`.
   * Another client's chmod waits for them to expire, through the lease recall. This mount's own
   * chmod recalls nothing, so it waits here.
   */
  async #waitIfUnsearchable(node: InodeId): Promise<void> {
    if (this.#squashed === undefined) return;
    const status = await this.#own.files.getStatus(node).catch(undefinedOn("NotFound"));
    if (status?.kind === "directory" && (status.mode & ownerSearches) === 0)
      await sleep(Math.min(this.#leasedNameMs, maxPromiseMs) + promiseSlackMs);
  }

  #changesOf({ mode, uid, gid, atime, mtime }: SetattrBody): AttributeChanges {
    // Setting both times to now needs only write permission. Other values need ownership.
    if (atime === "now" && mtime === "now") return { mode, uid, gid, touch: true };
    const now = timestampAt(this.#clock.wallMs());
    return {
      mode,
      uid,
      gid,
      atime: atime === "now" ? now : atime,
      mtime: mtime === "now" ? now : mtime,
    };
  }

  /** See invariant 3 of squash.ts. */
  #hidesXattr(name: string): boolean {
    return this.#squashed !== undefined && name === capabilitiesXattr;
  }

  async #getXattr(header: Header, { name, size }: GetxattrBody): Promise<KernelResponse> {
    if (this.#hidesXattr(name)) return { ...done, errno: errnoOf.NoData };
    // The kernel itself reads capabilities and ACLs during writes and permission checks. Few files
    // have them, so use the cached status to answer without a request where possible.
    const isForKernel = name === capabilitiesXattr || name.startsWith(accessLists);
    if (!isForKernel)
      return sized(await this.#asCaller(header).files.getXattr(header.node, name), size);
    const copied = name === accessAclName ? this.#copiedModes.aclFor(header) : undefined;
    const value =
      copied ?? (await this.#acls.xattr(await this.#own.files.getStatus(header.node), name));
    return value === undefined ? { ...done, errno: errnoOf.NoData } : sized(value, size);
  }

  async #checkAccess(header: Header, requested: number): Promise<void> {
    const { node } = header;
    if (!isControlFile(node)) await this.#squashed?.checkAccess(header, node, requested);
  }

  async #removeDirectory(header: Header, name: string): Promise<KernelResponse> {
    const by = this.#asCaller(header);
    // The kernel has just resolved the name, so this is normally cached.
    const status = await by.files.lookup(header.node, name).catch(undefinedOn("NotFound"));
    await by.rmdir({ parent: header.node, name });
    if (status !== undefined) this.#directories.removed(status);
    return done;
  }

  async #openDirectory(header: Header): Promise<KernelResponse> {
    // A root alias is first mounted in a temporary directory (attach.ts). If that mount could be
    // listed, a program that cleans /tmp would descend into it and delete the users' files.
    if (this.#isAboveAlias(header)) return { ...done, errno: errnoOf.NotFound };
    // Let the open succeed even if the directory has been removed. READDIR reports the error later.
    const status = await this.#own.files.getStatus(header.node).catch(undefinedOn("NotFound"));
    if (status !== undefined) await this.#checkAccess(header, permission.read);
    this.#copiedModes.onOpenDirectory(header);
    const { handle, flags } = this.#directories.open(header.node, this.#asCaller(header), status);
    const onLost = () => this.#directories.close(handle, { isUndelivered: true });
    return { reply: openReply(handle, flags), onLost };
  }

  async #readDirectory(
    header: Header,
    { kind, handle, offset, size }: ReadBody,
  ): Promise<KernelResponse> {
    const { node } = header;
    const stream = this.#directories.streamOf(handle);
    // `max_read` does not limit listings, so a kernel with large pages may ask for more.
    const buffer = this.#buffers.take(Math.min(size, maxBytes));
    const lifetimes = kind === "readdirplus" ? this.#lifetimes : undefined;
    const reply = new DirectoryReply(buffer, size, lifetimes);
    const own = { inode: node, kind: "directory" } as const;
    // Positions 0 and 1 are "." and "..".
    let position = offset;
    if (position === 0 && reply.add(".", own, 1)) position++;
    if (position === 1) {
      const { parent = node } = await this.#statusOf(node, undefined);
      if (reply.add("..", { ...own, inode: parent }, 2)) position++;
    }
    while (position >= 2) {
      const entry = await stream.at(position - 2);
      if (entry === undefined) break;
      // The kernel stores what READDIRPLUS returns, so three kinds of entry go without attributes.
      // 1. An entry may have been listed before a chmod or write whose result the kernel already
      //    has. Its attributes would replace the newer ones.
      // 2. Only LOOKUP grants a lifetime to the name of a directory or link. This reply would carry
      //    a lifetime of 0, and so end the one that the kernel has.
      // 3. A long walk of a data set may want only names.
      const isOmitted =
        entry.isDated === true ||
        needsNameLease(entry.status) ||
        this.#listedAttributes.omits(entry.status.inode);
      const attributes = isOmitted ? undefined : this.#shown(header, entry.status);
      if (!reply.add(entry.name, entry.status, position + 1, attributes)) break;
      this.#keptNodes?.found(entry.status.inode);
      position++;
    }
    this.#directories.listed(handle, Math.max(0, offset - 2), position - 2);
    if (position === offset) await this.#directories.ended(handle);
    return { reply: reply.bytes, onDone: () => this.#buffers.give(buffer) };
  }

  /** Returns an inode's attributes, or the last known ones if it was removed while open. */
  async #statusOf(node: InodeId, handle: number | undefined): Promise<FileStatus> {
    try {
      return await this.#own.files.getStatus(node);
    } catch (error) {
      if (!hasCode(error, "NotFound")) throw error;
      const last = handle === undefined ? this.#directories.lastOf(node) : this.#own.opened(handle);
      if (last === undefined) throw error;
      return { ...last, nlink: 0 };
    }
  }

  #attributes(header: Header, status: FileStatus): KernelResponse {
    this.#directories.note(status);
    const shown = this.#shown(header, status);
    const disguised = this.#dropper.disguise(header.pid, shown);
    return { reply: attrReply(disguised ?? shown, disguised ? uncached : this.#lifetimes) };
  }

  #entry(header: Header, status: FileStatus, lifetimes = this.#lifetimes): KernelResponse {
    this.#directories.note(status);
    this.#keptNodes?.found(status.inode);
    return { reply: entryReply(this.#shown(header, status), lifetimes) };
  }

  #shown(header: Header, status: FileStatus): FileStatus {
    const owned = this.#squashed?.shownTo(this.#owners!.ownerFor(header, status), status);
    return this.#ends.shown(owned ?? status);
  }

  #asCaller(header: Header): PosixOperations {
    return this.#callers.operationsOf(header);
  }
}

/** The kernel resolves these names in a path by itself, and looks them up only for file handles. */
function isDots(name: string): name is "." | ".." {
  return name === "." || name === "..";
}

/** Builds an xattr reply for a buffer of `size` bytes. A size of 0 asks for the length. */
function sized(bytes: Uint8Array, size: number): KernelResponse {
  if (size === 0) return { reply: sizeReply(bytes.length) };
  if (bytes.length > size) return { ...done, errno: notEnoughSpace };
  return { reply: bytesReply(bytes) };
}

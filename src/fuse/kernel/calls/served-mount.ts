/**
 * The state that the calls of one mount share. Most of it tracks what the kernel has cached. The other
 * files of this folder each serve one group of requests.
 */
import type { FileHandle } from "../../../client/file-system.ts";
import type { Clock } from "../../../lib/clock.ts";
import { hasCode } from "../../../lib/errors.ts";
import { type InodeId, isDataSetId, rootInodeId } from "../../../lib/ids.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { isControlFile } from "../../control-files.ts";
import type { Activity } from "../../activity.ts";
import type { MountView } from "../../mount-view.ts";
import type { PosixOperations } from "../../operations.ts";
import { ReadOrder } from "../../read-order.ts";
import { SavedState } from "../../saved-state.ts";
import { CachedAcls } from "../caching/cached-acls.ts";
import { CachedAttributes } from "../caching/cached-attributes.ts";
import { CachedListings } from "../caching/cached-listings.ts";
import { CachedNames } from "../caching/cached-names.ts";
import { FileEnds } from "../caching/file-ends.ts";
import { ListedAttributes } from "../caching/listed-attributes.ts";
import { PageCache } from "../caching/page-cache.ts";
import type { PageDropper } from "../caching/page-dropper.ts";
import { Callers } from "../callers.ts";
import { CopiedModes } from "../copied-modes.ts";
import type { Device } from "../device.ts";
import { KeptNodes } from "../file-handles.ts";
import { KernelLocks } from "../locks.ts";
import { rootAliasGeneration } from "../nodes.ts";
import { OpenDirectories } from "../open-directories.ts";
import { OpenRetries } from "../open-retries.ts";
import { Passthrough, type PassthroughOptions } from "../passthrough.ts";
import { Privileges } from "../privileges.ts";
import {
  attrReply,
  emptyReply,
  entryReply,
  type Lifetimes,
  attributesInvalidation,
  listingInvalidation,
  type KernelResponse,
} from "../protocol/replies.ts";
import type { Body, Header } from "../protocol/requests.ts";
import { SavedHandles } from "../saved-handles.ts";
import { ShownOwners } from "../shown-owners.ts";

/** Requests that operate on the file system. */
export type Served = Exclude<
  Body,
  { kind: "forget" | "interrupt" | "init" | "destroy" | "unknown" }
>;

export type BodyOf<K extends Body["kind"]> = Extract<Body, { kind: K }>;

export const done: KernelResponse = { reply: emptyReply };
export const uncached: Lifetimes = { nameMs: 0, attributesMs: 0 };

export interface ServiceOptions {
  readonly state?: SavedState;
  readonly operations: PosixOperations;
  /** The view of a mount with `all_squash`, whose permissions the kernel does not check. */
  readonly squashed?: Pick<MountView, "checkAccess" | "shownTo"> | undefined;
  /** Set for an id-mapped mount, whose callers all look alike. */
  readonly hidesCallers?: boolean;
  readonly device: Pick<Device, "notify" | "sendPlan" | "sendAtOnce">;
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
  readonly activity: Activity;
  /** The mounted directory. Default: the namespace's root. */
  readonly root?: InodeId;
  /** Undefined if passthrough is disabled. */
  readonly passing?:
    | Pick<PassthroughOptions, "calls" | "includesMutable" | "device" | "logger">
    | undefined;
}

/** What the calls need of fast-path/fast-path.ts, which is built on them. */
export interface FastPathHooks {
  /** Records that the service has opened a small file of a data set as `handle`. */
  onOpened(header: Header, handle: number, file: FileHandle): void;
  /** Returns whether a file is open through a handle that the service does not know. */
  isOpen(file: InodeId): boolean;
}

export class ServedMount {
  readonly saved: SavedHandles;
  readonly own: PosixOperations;
  readonly device: ServiceOptions["device"];
  readonly squashed: ServiceOptions["squashed"];
  readonly owners: ShownOwners | undefined;
  readonly clock: Clock;
  readonly lifetimes: Lifetimes;
  readonly leasedNameMs: number;
  /** The generation of the root's node at the mount point. */
  readonly rootGeneration: number;
  readonly callers: Callers;
  readonly pages: PageCache;
  readonly ends: FileEnds;
  readonly cachedAttributes: CachedAttributes;
  readonly cachedNames: CachedNames;
  readonly cachedListings: CachedListings;
  readonly acls: CachedAcls;
  readonly copiedModes: CopiedModes;
  readonly keptNodes: KeptNodes | undefined;
  readonly listedAttributes = new ListedAttributes();
  readonly order = new ReadOrder();
  /**
   * Files whose cached pages are being invalidated. The value is true if another invalidation was
   * requested in the meantime.
   */
  readonly #dropping = new Map<InodeId, boolean>();
  readonly dropper: PageDropper;
  readonly activity: Activity;
  fastPath: FastPathHooks | undefined;
  readonly locks: KernelLocks;
  readonly passthrough: Passthrough | undefined;
  readonly openRetries: OpenRetries;
  readonly directories: OpenDirectories;
  readonly privileges: Privileges;
  /** Handles that use direct I/O. */
  readonly direct = new Set<number>();
  /** Handles that were opened with O_SYNC or O_DSYNC. */
  readonly synchronous = new Set<number>();

  constructor(options: ServiceOptions) {
    const { operations, clock, lifetimes, dropper, passing } = options;
    const { state = new SavedState() } = options;
    this.saved = new SavedHandles(operations, state);
    this.rootGeneration = options.hasRootAlias === true ? rootAliasGeneration : 0;
    const invalidate = (inode: InodeId) => {
      const generation = inode === rootInodeId ? this.rootGeneration : 0;
      return options.device.notify(listingInvalidation({ inode, generation }));
    };
    this.cachedListings = new CachedListings(clock, invalidate);
    this.directories = new OpenDirectories(operations, state, this.cachedListings);
    this.own = operations;
    this.device = options.device;
    this.leasedNameMs = options.leasedNameMs ?? lifetimes.nameMs;
    if (options.isSubdirectory === true)
      this.keptNodes = new KeptNodes(operations.files, this.leasedNameMs, clock);
    this.squashed = options.squashed;
    const isOpen = (handle: number) => operations.stateOf(handle) !== undefined;
    this.owners = options.squashed && new ShownOwners(isOpen, clock);
    this.activity = options.activity;
    this.clock = clock;
    this.openRetries = new OpenRetries(clock, options.isKernelThread);
    this.privileges = new Privileges(operations);
    this.callers = new Callers(operations, clock);
    this.pages = new PageCache((inode, from, to) => operations.files.isOwn(inode, from, to));
    this.dropper = dropper;
    this.ends = new FileEnds((inode) => dropper.drop(inode), clock);
    const onNewNode = (inode: InodeId) => this.pages.forget(inode);
    const passthrough =
      passing && new Passthrough({ ...passing, clock, nameMs: lifetimes.nameMs, onNewNode }, state);
    this.passthrough = passthrough;
    const generationOf = passthrough && ((inode: InodeId) => passthrough.generationOf(inode));
    this.cachedAttributes = new CachedAttributes(
      operations.files,
      lifetimes.attributesMs,
      clock,
      state,
    );
    const fileMsOf = (status: FileStatus) => {
      const grantedMs = this.cachedAttributes.grant(status);
      return this.owners?.areMixed === true || this.ends.isHeld(status) ? 0 : grantedMs;
    };
    this.cachedNames = new CachedNames(lifetimes.nameMs, clock, state);
    this.copiedModes = new CopiedModes({
      isOpen: (file) => this.isOpen(file),
      invalidate: (node) => options.device.notify(attributesInvalidation(node)),
    });
    this.acls = new CachedAcls(operations.files, lifetimes.nameMs, clock);
    const nameMsOf = (status: FileStatus) => this.cachedNames.grant(status);
    // Under `all_squash`, each caller is shown as the owner. Suppose that user A stats the root or
    // ".", and then user B does. No LOOKUP precedes either call, so with cached attributes B would
    // get no reply of its own, and would see A as the owner.
    const showsCaller = this.owners !== undefined && options.hidesCallers !== true;
    const attributesMs = showsCaller ? 0 : lifetimes.attributesMs;
    this.lifetimes = { ...lifetimes, attributesMs, generationOf, fileMsOf, nameMsOf };
    // Another client writes and unlocks, and a program here then gets the lock through a handle
    // that was open all along. Its next read must see that data, so pages of an older version are
    // dropped before the lock is granted.
    const onLocked = async (handle: number, status: FileStatus) => {
      passthrough?.onLocked(handle, status);
      if (passthrough?.has(handle) === true) return;
      await this.pages.renew(status, () => this.drop(status.inode));
    };
    this.locks = new KernelLocks(operations, onLocked, state);
    // Another client has written in place. The kernel would serve the old pages without asking.
    operations.files.onEdited((inode, version) => {
      if (!this.pages.lagsBehind({ inode, version })) return;
      // If this fails, the next open drops the pages.
      this.pages.renew({ inode, version }, () => this.drop(inode)).catch(() => undefined);
    });
  }

  drop(node: InodeId): Promise<void> {
    this.ends.disturb(node);
    return this.dropper.drop(node);
  }

  /** Invalidates the cached pages of an open file in the background. */
  dropPages(node: InodeId): void {
    this.pages.forget(node);
    const isInFlight = this.#dropping.has(node);
    this.#dropping.set(node, isInFlight);
    if (isInFlight) return;
    // If this fails, the next open drops the pages.
    const dropped = this.drop(node).catch(() => undefined);
    void dropped.then(() => {
      const isMore = this.#dropping.get(node) === true;
      this.#dropping.delete(node);
      if (isMore) this.dropPages(node);
    });
  }

  /** Returns whether a request is for the root of the temporary mount; see attach.ts. */
  isAboveAlias({ node, generation }: Header): boolean {
    return node === rootInodeId && generation !== this.rootGeneration;
  }

  /** Returns whether a node may be outside the mounted directory. An open file stays usable there. */
  mayHaveLeft(node: InodeId, body: Served): boolean {
    if (this.keptNodes?.needsCheck(node) !== true || body.kind === "copyFileRange") return false;
    if (body.kind === "lookup" && isDots(body.name)) return false;
    return !("handle" in body && body.handle !== undefined) && !this.isOpen(node);
  }

  isOpen(file: InodeId): boolean {
    if (isDataSetId(file) && this.fastPath?.isOpen(file) === true) return true;
    return this.pages.isOpen(file) || this.passthrough?.isOpen(file) === true;
  }

  async checkAccess(header: Header, requested: number): Promise<void> {
    const { node } = header;
    if (!isControlFile(node)) await this.squashed?.checkAccess(header, node, requested);
  }

  /** Returns an inode's attributes, or the last known ones if it was removed while open. */
  async statusOf(node: InodeId, handle: number | undefined): Promise<FileStatus> {
    try {
      return await this.own.files.getStatus(node);
    } catch (error) {
      if (!hasCode(error, "NotFound")) throw error;
      const last = handle === undefined ? this.directories.lastOf(node) : this.own.opened(handle);
      if (last === undefined) throw error;
      return { ...last, nlink: 0 };
    }
  }

  attributes(header: Header, status: FileStatus): KernelResponse {
    this.directories.note(status);
    const shown = this.shown(header, status);
    const disguised = this.dropper.disguise(header.pid, shown);
    return { reply: attrReply(disguised ?? shown, disguised ? uncached : this.lifetimes) };
  }

  entry(header: Header, status: FileStatus, lifetimes = this.lifetimes): KernelResponse {
    this.directories.note(status);
    this.keptNodes?.found(status.inode);
    return { reply: entryReply(this.shown(header, status), lifetimes) };
  }

  shown(header: Header, status: FileStatus): FileStatus {
    const owned = this.squashed?.shownTo(this.owners!.ownerFor(header, status), status);
    return this.ends.shown(owned ?? status);
  }

  asCaller(header: Header): PosixOperations {
    return this.callers.operationsOf(header);
  }
}

/** The kernel resolves these names in a path by itself, and looks them up only for file handles. */
export function isDots(name: string): name is "." | ".." {
  return name === "." || name === "..";
}

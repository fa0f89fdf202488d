/**
 * The context in which a command is applied, and helpers for changing records. Commands reread a
 * record before each change, so that they do not overwrite their own earlier updates.
 *
 * Invariant: when a command is rejected, the state machine rolls back its writes, along with the
 * events and change notifications that it recorded.
 */
import type { ErrorCode, LeaseWait } from "../../../lib/errors.ts";
import type {
  InodeId,
  LineageId,
  MountId,
  Position,
  SessionId,
  TreeOpId,
  WritebackOpId,
  WorkerId,
  WriteId,
} from "../../../lib/ids.ts";
import type { Request } from "../../../rpc/protocol/commands.ts";
import type { Actor, FileKind, Timestamp } from "../../../rpc/protocol/namespace.ts";
import type { PathPolicy } from "../../../rpc/protocol/path-policy.ts";
import type { StateWriter } from "../../metastore/types.ts";
import { trackPart } from "../core/output-rows.ts";
import type { Depths } from "./depths.ts";
import { immutableHint, isMarkedImmutable } from "./immutable.ts";
import {
  type CounterName,
  counterKey,
  inodeCountKey,
  inodeKey,
  mountKey,
  policyRowKey,
} from "../core/keys.ts";
import {
  count,
  inode,
  type Inode,
  type InodePatch,
  type Link,
  type Mount,
  mount,
  storedId,
  withPatch,
} from "../core/model.ts";
import { countsOf, ownPolicy, type PolicyCounts } from "../core/path-policies.ts";
import { inodeCount, inodeOf, mountOf, nextId } from "../core/queries.ts";
import type { UsageLedger } from "./usage-ledger.ts";
import type { LeaseRecall } from "../../../rpc/protocol/directory-leases.ts";
import { frozenReason } from "./frozen.ts";
import type { InodeLineage } from "../core/inode-lineage.ts";
import { type FileEvent, initialStates, statesAfter } from "../core/file-events.ts";
import { detachedPathOf, sourceOf } from "../core/file-states.ts";
import { isDataSetId } from "../../../lib/ids.ts";

/** Writable state that supports rollback. */
export interface TransactionalState extends StateWriter {
  savepoint(): { rollback(): void; commit(): void };
}

/**
 * Events that tell the leader's background services that there may be work to do. They are only
 * hints: each service reads the replicated state to decide what to do.
 */
export type StateEvent =
  /** A file must revert to its content in the UFS, but first has to wait for upload `op` to end. */
  | { readonly kind: "restoreWaits"; readonly mount: MountId; readonly op: WritebackOpId }
  | {
      readonly kind: "writebackOpQueued";
      readonly mount: MountId;
      readonly op: WritebackOpId;
      readonly position: Position;
    }
  /** The operation was marked as failed, or is to be retried. */
  | { readonly kind: "writebackOpChanged"; readonly mount: MountId; readonly op: WritebackOpId }
  /** The operation has a new `formerId`. `isRepeated` if the one that it stands for had one too. */
  | {
      readonly kind: "placeInherited";
      readonly mount: MountId;
      readonly op: WritebackOpId;
      readonly isRepeated: boolean;
    }
  | { readonly kind: "writebackOpDone"; readonly mount: MountId; readonly op: WritebackOpId }
  /** Finished write-back operations may have changed these directory entries in the UFS. */
  | { readonly kind: "ufsChanged"; readonly names: readonly Link[] }
  /** Observations of the UFS may have changed the directory's entries. */
  | { readonly kind: "ufsLoaded"; readonly directory: InodeId }
  /** Write-back of the file was asked for explicitly, and is not to be delayed. */
  | { readonly kind: "persistRequested"; readonly inode: InodeId }
  | { readonly kind: "directoryLoaded"; readonly directory: InodeId }
  | { readonly kind: "mounted"; readonly mount: MountId }
  | { readonly kind: "mountUpdated"; readonly mount: MountId }
  | { readonly kind: "indexBuildStarted" }
  /** The root mount's UFS may have parts of indexes that nothing refers to any more. */
  | { readonly kind: "indexPartsDropped" }
  | { readonly kind: "unmounted"; readonly mount: MountId }
  | { readonly kind: "sessionOpened"; readonly session: SessionId }
  | { readonly kind: "sessionClosed"; readonly session: SessionId }
  | { readonly kind: "workerRegistered"; readonly worker: WorkerId }
  | { readonly kind: "workerSuspect"; readonly worker: WorkerId }
  | { readonly kind: "workerLost"; readonly worker: WorkerId }
  /** Draining of the worker was started or cancelled. */
  | { readonly kind: "workerDrained"; readonly worker: WorkerId }
  /** The worker has lost dirty replicas. */
  | { readonly kind: "holderGone"; readonly worker: WorkerId }
  /** The workers in `holders` may now evict the block file: it is persisted or unreferenced. */
  | {
      readonly kind: "holdersReleased";
      readonly inode: InodeId;
      readonly writeId: WriteId;
      readonly holders: readonly WorkerId[];
    }
  /** The file no longer refers to this UFS object, which any worker may have cached. */
  | { readonly kind: "objectDropped"; readonly inode: InodeId; readonly writeId: WriteId }
  /** The inode's path policy changed. */
  | { readonly kind: "policyChanged"; readonly inode: InodeId }
  /** That change concerns its pin, its minimum replica count or its share of the cache. */
  | { readonly kind: "pinChanged"; readonly inode: InodeId }
  /** The inode inherits its policies from another directory. Undefined means that it has no link. */
  | {
      readonly kind: "parentChanged";
      readonly inode: InodeId;
      readonly from: InodeId | undefined;
      readonly to: InodeId | undefined;
    }
  | { readonly kind: "lineageRecorded"; readonly lineage: LineageId }
  | { readonly kind: "lineageChanged"; readonly lineage: LineageId }
  /** No attempt refers to these logs any more. */
  | { readonly kind: "logsDropped"; readonly paths: readonly string[] }
  /** A file that lineage jobs read was modified, or one of its names was removed. */
  | { readonly kind: "inputChanged"; readonly inode: InodeId }
  /** A persisted file was modified. Its unmodified bytes may exist only in its UFS object. */
  | { readonly kind: "persistedFileChanged"; readonly inode: InodeId }
  | { readonly kind: "garbageAdded" }
  | { readonly kind: "treeRemoved" }
  | { readonly kind: "treeOpStarted"; readonly treeOp: TreeOpId }
  | { readonly kind: "treeOpCancelled"; readonly treeOp: TreeOpId };

interface NotesMark {
  readonly events: number;
  readonly recalled: number;
  readonly endedWaits: number;
  readonly leaseRecalls: number;
  readonly inodes: number;
  readonly links: number;
}

/** The changes made by one log entry. They are sent to clients, which invalidate their caches. */
export interface Changes {
  /** Upper bound on the total length of the lists. */
  readonly size: number;
  /** Inodes whose status changed, each once. */
  readonly inodes: readonly InodeId[];
  /** The (parent, child) pair of each directory entry that was added or removed. */
  readonly links: readonly (readonly [InodeId, InodeId])[];
  /** Inodes whose write lease another session waits for. */
  readonly recalled?: readonly InodeId[] | undefined;
  /** The waits for a lock or a write lease that are over, identified by their log positions. */
  readonly endedWaits?: readonly Position[] | undefined;
  /** The session of each of `endedWaits`. */
  readonly waiters?: readonly SessionId[] | undefined;
  readonly leaseRecalls?: readonly LeaseRecall[] | undefined;
}

/** Collects changes. */
class NotedChanges implements Changes {
  readonly #inodes: InodeId[] = [];
  readonly #parents: InodeId[] = [];
  readonly #children: InodeId[] = [];
  readonly recalled: InodeId[] = [];
  readonly endedWaits: Position[] = [];
  readonly waiters: SessionId[] = [];
  readonly leaseRecalls: LeaseRecall[] = [];

  /** Records that an inode's status changed. */
  inode(id: InodeId): void {
    this.#inodes.push(id);
  }

  /** Records that an entry for `child` was added to or removed from `parent`. */
  link(parent: InodeId, child: InodeId): void {
    this.#parents.push(parent);
    this.#children.push(child);
  }

  endedWait(position: Position, session: SessionId): void {
    this.endedWaits.push(position);
    this.waiters.push(session);
  }

  get size(): number {
    const notices = this.recalled.length + this.endedWaits.length + this.leaseRecalls.length;
    return this.#inodes.length + this.#children.length + notices;
  }

  /** Returns a savepoint for `undo`. `events` is the current number of events. */
  mark(events: number): NotesMark {
    const { length: recalled } = this.recalled;
    const { length: endedWaits } = this.endedWaits;
    const [inodes, links] = [this.#inodes.length, this.#children.length];
    return { events, recalled, endedWaits, inodes, links, leaseRecalls: this.leaseRecalls.length };
  }

  /** Discards everything recorded since the mark. */
  undo({ inodes, links, recalled, endedWaits, leaseRecalls }: NotesMark): void {
    this.#inodes.length = inodes;
    this.#parents.length = links;
    this.#children.length = links;
    this.recalled.length = recalled;
    this.endedWaits.length = endedWaits;
    this.waiters.length = endedWaits;
    this.leaseRecalls.length = leaseRecalls;
  }

  get inodes(): readonly InodeId[] {
    return [...new Set(this.#inodes)];
  }

  get links(): readonly (readonly [InodeId, InodeId])[] {
    return this.#children.map((child, i) => [this.#parents[i]!, child]);
  }
}

/** The events and changes of one log entry, in order. */
export class ChangeNotes {
  readonly events: StateEvent[] = [];
  readonly changes = new NotedChanges();

  /** Returns a savepoint for `undo`. */
  mark(): NotesMark {
    return this.changes.mark(this.events.length);
  }

  /** Discards everything recorded since the mark. */
  undo(mark: NotesMark): void {
    this.events.length = mark.events;
    this.changes.undo(mark);
  }
}

/** Thrown to reject a command. The state machine turns it into `{ ok: false, code, detail }`. */
export class Refusal extends Error {
  readonly code: string;
  readonly detail: string;
  /** Runs after the rollback, for changes that must survive the rejection. */
  readonly afterwards: ((context: Context) => void) | undefined;
  readonly queued: LeaseWait | undefined;

  constructor(
    code: string,
    detail: string,
    afterwards?: (context: Context) => void,
    queued?: LeaseWait,
  ) {
    super(detail);
    this.name = "Refusal";
    this.code = code;
    this.detail = detail;
    this.afterwards = afterwards;
    this.queued = queued;
  }
}

/** Rejects the current command. `detail` becomes the REASON in `Cannot VERB "OBJECT": REASON`. */
export function refuse(
  code: ErrorCode,
  detail: string,
  afterwards?: (context: Context) => void,
): never {
  throw new Refusal(code, detail, afterwards);
}

/** Rejects a command with more than `max` items. `items` is a plural noun for the message. */
export function requireAtMost(count: number, max: number, items: string): void {
  if (count > max) refuse("InvalidArgument", `got ${count} ${items}, expected at most ${max}`);
}

/** Rejects a command with `InvalidArgument` if a validator returned an error message. */
export function requireValid(error: string | undefined): void {
  if (error !== undefined) refuse("InvalidArgument", error);
}

export interface Context {
  readonly state: StateWriter;
  /** Log index of the entry. */
  readonly index: number;
  /** Unique log position of this command. */
  readonly position: Position;
  /** The session of the client that sent the command, or 0 if the leader issued it. */
  readonly session: SessionId;
  /** The requesting user. The leader acts as the superuser. */
  readonly caller: Actor;
  /**
   * If true, the caller may use an inode id only if it has search permission on the directories
   * above that inode (see visibility.ts).
   */
  readonly isUntrusted?: boolean | undefined;
  /**
   * Names that the leader looked up in the UFS and did not find. Needed for directories whose
   * listing has not been loaded from the UFS.
   */
  readonly absent: Request["absent"];
  readonly clusterTimeMs: number;
  readonly wallTime: Timestamp;
  /** For a deferred change, the plausible time that its client has shown. Inodes get this time. */
  readonly seenAt?: Timestamp | undefined;
  readonly blockSizeBytes: number;
  /** Gates every change in the effect of a command (cluster-version.ts). */
  readonly clusterVersion: number;
  readonly notes: ChangeNotes;
  readonly usage: UsageLedger;
  readonly depths: Depths;
}

/** Allocates the next id from a counter. */
export function allocateId(context: Context, name: CounterName): number {
  const id = nextId(context.state, name);
  context.state.write(storedId, counterKey(name), id + 1);
  return id;
}

/** Updates fields of an existing inode and returns the new record. */
export function patchInode(context: Context, id: InodeId, patch: InodePatch): Inode {
  return patchKnown(context, inodeOf(context.state, id)!, patch);
}

/** Like `patchInode`, for a caller that has just read the inode. */
export function patchKnown(context: Context, current: Inode, patch: InodePatch): Inode {
  context.notes.changes.inode(current.id);
  return replaceInode(context, current, withPatch(current, patch));
}

/** These events change nothing that a client caches. */
const internalEvents = new Set<FileEvent["kind"]>([
  "storedEarlier",
  "sourceChanged",
  "oldObjectChanged",
  "previousChanged",
  "attributesQueued",
  "attributesEnded",
  "rightsCancelled",
  "moveQueued",
  "removalQueued",
  "removalDropped",
  "objectRemoved",
]);

/** Returns the leader's wall time for this entry, in Unix milliseconds. */
export function wallMsOf({ wallTime }: Context): number {
  return Math.max(0, wallTime.sec * 1000 + Math.floor(wallTime.nsec / 1e6));
}

/** Applies an event to an inode's states, and `patch` to its other fields. Returns the new record. */
export function transition(
  context: Context,
  id: InodeId,
  event: FileEvent,
  patch?: InodePatch,
): Inode {
  const current = inodeOf(context.state, id)!;
  if (patch !== undefined || !internalEvents.has(event.kind)) context.notes.changes.inode(id);
  const changed = Object.assign(withPatch(current, patch ?? {}), statesAfter(current, event));
  if (event.kind === "uploadQueued" && current.kind === "file")
    Object.assign(changed, { behindSinceMs: current.behindSinceMs ?? wallMsOf(context) });
  else if (event.kind === "storedEarlier" || changed.writeback.kind === "persisted")
    Object.assign(changed, { behindSinceMs: undefined });
  return replaceInode(context, current, changed);
}

/** Updates inode fields that clients do not cache. No change notification is sent. */
export function patchInternal(
  context: Context,
  id: InodeId,
  patch: Partial<
    Pick<
      Inode,
      | "behindSinceMs"
      | "removedIndex"
      | "movedIndex"
      | "gatheredAtMs"
      | "hasLostNames"
      | "isContended"
      | "hasOtherObjects"
      | "holds"
      | "lease"
      | "leaseQueue"
      | "link"
      | "cleared"
      | "extentCount"
      | "properties"
      | "baseRights"
      | "baseXattrs"
      | "defaultRights"
      | "plainVersion"
      | "syncedAtMs"
      | "compaction"
      | "blockFileGc"
      | "holes"
      | "height"
      | "lastParent"
      | "lastQuotas"
      | "unpublished"
      | "overwrites"
    >
  > & { readonly lineage?: Pick<InodeLineage, "readers" | "contentHash" | "bucketVersion"> },
): void {
  const current = inodeOf(context.state, id)!;
  replaceInode(context, current, withPatch(current, patch));
}

function replaceInode(context: Context, current: Inode, changed: Inode): Inode {
  context.state.write(inode, inodeKey(current.id), changed);
  if (current.lineage?.part !== undefined) trackPart(context, current, changed);
  trackSource(context, current, changed);
  context.usage.changed(current, changed);
  return changed;
}

function trackSource(context: Context, before: Inode, now: Inode | undefined): void {
  const [{ id }, source] = [before, sourceOf(before)];
  if (source === undefined || source.writeId === sourceOf(now)?.writeId) return;
  context.notes.events.push({ kind: "objectDropped", inode: id, writeId: source.writeId });
}

/** Updates the cluster-wide count of each kind of path policy after an inode's policy changed. */
export function countPolicy(
  context: Context,
  id: InodeId,
  before: PathPolicy | undefined,
  after: PathPolicy | undefined,
): void {
  const known = context.usage.tree;
  const [less, more] = [countsOf(before), countsOf(after)];
  const counts: Partial<Record<keyof PolicyCounts, number>> = {};
  for (const name of Object.keys(more) as (keyof PolicyCounts)[]) {
    if (more[name] !== less[name]) counts[name] = (known[name] ?? 0) + more[name] - less[name];
  }
  if (Object.keys(counts).length > 0) context.usage.setTree(counts);
  if ((before?.cacheShare === undefined) === (after?.cacheShare === undefined)) return;
  const others = (known.shares ?? []).filter((each) => each !== id);
  const shares = after?.cacheShare === undefined ? others : [...others, id].sort((a, b) => a - b);
  context.usage.setTree({ shares: shares.length === 0 ? undefined : shares });
}

/** Updates fields of an existing mount. */
export function patchMount(context: Context, id: MountId, patch: Partial<Mount>): void {
  const changed = mount.with(mountOf(context.state, id)!, patch);
  context.state.write(mount, mountKey(id), changed);
}

/** The attributes required to create an inode. */
export interface NewInode {
  readonly kind: FileKind;
  readonly mode: number;
  readonly uid: number;
  readonly gid: number;
  readonly mountId: MountId;
  readonly target?: string | undefined;
  readonly rdev?: number | undefined;
}

/** Creates an empty inode with `patch` and `event` applied. The caller adds the directory entry. */
export function createInode(
  context: Context,
  attributes: NewInode,
  patch: InodePatch = {},
  event?: FileEvent,
): Inode {
  const id = patch.id ?? (allocateId(context, "Inode") as InodeId);
  const isDirectory = attributes.kind === "directory";
  const empty: Inode = {
    id,
    kind: attributes.kind,
    mode: attributes.mode & 0o7777,
    uid: attributes.uid,
    gid: attributes.gid,
    size: 0,
    nlink: isDirectory ? 2 : 1,
    atime: context.wallTime,
    mtime: context.wallTime,
    ctime: context.wallTime,
    version: 1,
    mountId: attributes.mountId,
    mountPoint: false,
    childCount: 0,
    // A new directory counts as loaded, because it has no entries in the UFS to fetch.
    loaded: isDirectory,
    removedIndex: 0,
    target: attributes.target,
    writeType: undefined,
    persistedVersion: 0,
    content: initialStates.content,
    writeback: initialStates.writeback,
    extentCount: 0,
    lease: undefined,
    holds: 0,
    link: undefined,
    rdev: attributes.rdev,
  };
  const created = Object.assign(withPatch(empty, patch), event && statesAfter(empty, event));
  // An inode with a reserved id gets its content or its write-back in the same command.
  context.state.add(inode, inodeKey(id), created, patch.id !== undefined);
  context.notes.changes.inode(id);
  context.state.write(count, inodeCountKey, inodeCount(context.state) + 1);
  if (created.link !== undefined) context.usage.created(created, created.link.parent);
  return created;
}

/** Deletes an inode and its policy. The caller deletes its links, extents and block files. */
export function deleteInode(context: Context, id: InodeId): void {
  const current = inodeOf(context.state, id)!;
  trackSource(context, current, undefined);
  const policy = ownPolicy(context.state, current);
  if (policy !== undefined) {
    context.state.delete(policyRowKey(id));
    countPolicy(context, id, policy, undefined);
  }
  context.state.delete(inodeKey(id));
  context.notes.changes.inode(id);
  context.state.write(count, inodeCountKey, inodeCount(context.state) - 1);
}

/** Returns the inode. Fails with `NotFound`, or with `ReadOnly` for an entry of a data set. */
export function requireInode(context: Context, id: InodeId): Inode {
  if (isDataSetId(id)) refuse("ReadOnly", "it is in a data set, which is read-only");
  return inodeOf(context.state, id) ?? refuse("NotFound", `no inode ${id} exists`);
}

/** Returns the directory, or fails with `NotFound` or `NotDirectory`. */
export function requireDirectory(context: Context, id: InodeId): Inode {
  const found = requireInode(context, id);
  if (found.kind !== "directory") refuse("NotDirectory", `inode ${id} is a ${found.kind}`);
  return found;
}

/** Fails with `NotFound` if the directory cannot be reached from the root. */
export function requireInTree(context: Context, directory: InodeId): void {
  if (context.depths.of(directory) === undefined) {
    refuse("NotFound", `directory ${directory} was removed`);
  }
}

/** Rejects the command if the inode is immutable, or if its mount is read-only or was removed. */
export function requireWritable(context: Context, inode: Inode): void {
  // Not even the superuser may open up a `kept` directory, or bypass the trash inside it.
  if (detachedPathOf(inode) !== undefined) refuse("NotFound", `directory ${inode.id} was removed`);
  requireWritableMount(context, inode);
  requireMutable(context, inode);
  requireUnfrozen(context, inode);
}

/** Refuses to change a kept output, or a file in the trash that the session cannot have open. */
export function requireUnfrozen({ state, session }: Context, inode: Inode): void {
  const reason = frozenReason(state, session, inode);
  if (reason !== undefined) refuse("NotPermitted", reason);
}

/** Refuses with EPERM, as Linux does for a file with the immutable attribute. */
export function requireMutable(context: Context, inode: Inode): void {
  if (isMarkedImmutable(context.state, inode)) refuse("NotPermitted", immutableHint);
}

/**
 * Checks only that the mount is writable. The immutable flag is ignored, so that writes accepted
 * before it was set can complete.
 */
export function requireWritableMount(context: Context, inode: Inode): void {
  const found = mountOf(context.state, inode.mountId);
  if (found === undefined) refuse("NotFound", "its mount is gone");
  if (found.readOnly) refuse("ReadOnly", `the mount of "${found.uri}" is read-only`);
}

/**
 * What a command has at hand while it is applied: the state, its place in the log, the two times of its entry, and the
 * lists of what it changed. Commands read a record afresh before each change of it, so that none overwrites what another
 * part of the same command did.
 *
 * Invariant: a command that refuses leaves nothing behind; the executor takes back its writes and its notes.
 */
import type { ErrorCode } from "../../../lib/errors.ts";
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
import type { Caller, FileKind, Timestamp } from "../../../rpc/protocol/namespace.ts";
import type { PathPolicy } from "../../../rpc/protocol/path-policy.ts";
import type { StateWriter } from "../../metastore/types.ts";
import type { Depths } from "../namespace/depths.ts";
import { immutableHint, isMarkedImmutable } from "../policies/immutable.ts";
import {
  type CounterName,
  counterKey,
  inodeCountKey,
  inodeKey,
  mountKey,
  policyRowKey,
} from "./keys.ts";
import { count, type Inode, inode, type Mount, mount, storedId, type Link } from "./model.ts";
import type { NewNames } from "../namespace/new-names.ts";
import { countsOf, ownPolicy, type PolicyCounts } from "../policies/path-policies.ts";
import { inodeCount, inodeOf, mountOf, nextId } from "./queries.ts";
import type { UsageLedger } from "../quotas/usage-ledger.ts";

/** What apply works on: a store, or a part of it that can take back writes. */
export interface TransactionalState extends StateWriter {
  savepoint(): { rollback(): void; commit(): void };
}

/** What happened, for the services of the leader: hints to look, the state itself says what is to do. */
export type StateEvent =
  /** The upload is superseded, and a file returns to its UFS version once that has ended. */
  | { readonly kind: "restoreWaits"; readonly mount: MountId; readonly op: WritebackOpId }
  | { readonly kind: "writebackOpQueued"; readonly mount: MountId; readonly op: WritebackOpId }
  /** It was given up, or is to be tried again. */
  | { readonly kind: "writebackOpChanged"; readonly mount: MountId; readonly op: WritebackOpId }
  | { readonly kind: "writebackOpDone"; readonly mount: MountId; readonly op: WritebackOpId }
  /** Operations have ended that may have changed these names in the UFS. */
  | { readonly kind: "ufsChanged"; readonly names: readonly Link[] }
  /** Write-back of the file was asked for explicitly, and is not to be delayed. */
  | { readonly kind: "persistRequested"; readonly inode: InodeId }
  | { readonly kind: "directoryLoaded"; readonly directory: InodeId }
  | { readonly kind: "mounted"; readonly mount: MountId }
  | { readonly kind: "mountUpdated"; readonly mount: MountId }
  | { readonly kind: "unmounted"; readonly mount: MountId }
  | { readonly kind: "sessionOpened"; readonly session: SessionId }
  | { readonly kind: "sessionClosed"; readonly session: SessionId }
  | { readonly kind: "workerRegistered"; readonly worker: WorkerId }
  | { readonly kind: "workerLost"; readonly worker: WorkerId }
  /** Others are to keep what it keeps, or not any more. */
  | { readonly kind: "workerDrained"; readonly worker: WorkerId }
  /** It has lost copies that it was to keep. */
  | { readonly kind: "holderGone"; readonly worker: WorkerId }
  /** Nobody is to keep the block file any more: a store has it, or nothing names it. */
  | {
      readonly kind: "dutiesEnded";
      readonly inode: InodeId;
      readonly writeId: WriteId;
      readonly holders: readonly WorkerId[];
    }
  /** What is said for its path. */
  | { readonly kind: "policyChanged"; readonly inode: InodeId }
  | { readonly kind: "lineageRecorded"; readonly lineage: LineageId }
  | { readonly kind: "lineageChanged"; readonly lineage: LineageId }
  /** A file that recorded jobs read has other content, or one name less. */
  | { readonly kind: "inputChanged"; readonly inode: InodeId }
  /** A persisted file was changed; its other bytes may exist only in its UFS object. */
  | { readonly kind: "persistedFileChanged"; readonly inode: InodeId }
  | { readonly kind: "garbageAdded" }
  | { readonly kind: "trashAdded" }
  | { readonly kind: "treeOpStarted"; readonly treeOp: TreeOpId }
  | { readonly kind: "treeOpCancelled"; readonly treeOp: TreeOpId };

interface NotesMark {
  readonly events: number;
  readonly recalled: number;
  readonly endedWaits: number;
  readonly inodes: number;
  readonly links: number;
}

/** What an entry changed, for the change feed. */
export interface Changes {
  /** Number of notes: at least what the lists together hold. */
  readonly size: number;
  /** Inodes whose status changed, each once. */
  readonly inodes: readonly InodeId[];
  /** For each name that came or went its directory, and the inode that it names or named. */
  readonly links: readonly (readonly [InodeId, InodeId])[];
  /** Inodes whose write lease another session waits for. */
  readonly recalled?: readonly InodeId[] | undefined;
  /** Waits for locks that are over, by the positions of their commands. */
  readonly endedWaits?: readonly Position[] | undefined;
}

/** Changes as they are noted. The lists are made when they are asked for: on most masters nobody does. */
class NotedChanges implements Changes {
  readonly #inodes: InodeId[] = [];
  readonly #parents: InodeId[] = [];
  readonly #children: InodeId[] = [];
  readonly recalled: InodeId[] = [];
  readonly endedWaits: Position[] = [];

  /** An inode whose status changed. */
  inode(id: InodeId): void {
    this.#inodes.push(id);
  }

  /** A name of `child` came or went in `parent`. */
  link(parent: InodeId, child: InodeId): void {
    this.#parents.push(parent);
    this.#children.push(child);
  }

  get size(): number {
    const { recalled, endedWaits } = this;
    return this.#inodes.length + this.#children.length + recalled.length + endedWaits.length;
  }

  /** What is noted so far, after so many events. */
  mark(events: number): NotesMark {
    const { length: recalled } = this.recalled;
    const { length: endedWaits } = this.endedWaits;
    const [inodes, links] = [this.#inodes.length, this.#children.length];
    return { events, recalled, endedWaits, inodes, links };
  }

  /** Forgets what was noted since the mark. */
  undo({ inodes, links, recalled, endedWaits }: NotesMark): void {
    this.#inodes.length = inodes;
    this.#parents.length = links;
    this.#children.length = links;
    this.recalled.length = recalled;
    this.endedWaits.length = endedWaits;
  }

  get inodes(): readonly InodeId[] {
    return [...new Set(this.#inodes)];
  }

  get links(): readonly (readonly [InodeId, InodeId])[] {
    return this.#children.map((child, i) => [this.#parents[i]!, child]);
  }
}

/** Notes of what changed, in the order of the changes. */
export class ChangeNotes {
  readonly events: StateEvent[] = [];
  readonly changes = new NotedChanges();

  /** An inode whose status changed. */
  inode(id: InodeId): void {
    this.changes.inode(id);
  }

  /** A name of `child` came or went in `parent`. */
  link(parent: InodeId, child: InodeId): void {
    this.changes.link(parent, child);
  }

  /** What is noted so far, for `undo`. */
  mark(): NotesMark {
    return this.changes.mark(this.events.length);
  }

  /** Forgets what was noted since the mark. */
  undo(mark: NotesMark): void {
    this.events.length = mark.events;
    this.changes.undo(mark);
  }
}

/** The decision against a command; the executor turns it into `{ ok: false, code, detail }`. */
export class Refusal extends Error {
  readonly code: string;
  readonly detail: string;
  /** What stays of the refused command: done once all that it wrote was taken back. */
  readonly afterwards: ((context: Context) => void) | undefined;

  constructor(code: string, detail: string, afterwards?: (context: Context) => void) {
    super(detail);
    this.name = "Refusal";
    this.code = code;
    this.detail = detail;
    this.afterwards = afterwards;
  }
}

/** Ends the command. `detail` follows `Cannot VERB "OBJECT": `. */
export function refuse(
  code: ErrorCode,
  detail: string,
  afterwards?: (context: Context) => void,
): never {
  throw new Refusal(code, detail, afterwards);
}

export interface Context {
  readonly state: StateWriter;
  /** Log index of the entry. */
  readonly index: number;
  /** Of this command: no other command has the same. */
  readonly position: Position;
  /** 0: the leader itself. */
  readonly session: SessionId;
  /** Who asks for the command; undefined: the superuser, or the leader itself. */
  readonly caller: Caller | undefined;
  /** Names of directories that are not loaded, which their stores do not have. */
  readonly absent: Request["absent"];
  readonly clusterTimeMs: number;
  readonly wallTime: Timestamp;
  readonly blockSizeBytes: number;
  readonly notes: ChangeNotes;
  readonly newNames: NewNames;
  readonly usage: UsageLedger;
  readonly depths: Depths;
}

/** The next id of a kind. */
export function takeId(context: Context, name: CounterName): number {
  const id = nextId(context.state, name);
  context.state.write(storedId, counterKey(name), id + 1);
  return id;
}

/** Puts a changed inode and notes that its status changed. */
function putInode(context: Context, value: Inode): void {
  context.state.write(inode, inodeKey(value.id), value);
  context.notes.inode(value.id);
}

/** Sets some fields of an inode that exists; returns it as it is now. */
export function patchInode(context: Context, id: InodeId, patch: Partial<Inode>): Inode {
  return patchKnown(context, inodeOf(context.state, id)!, patch);
}

/** `patchInode` for a caller who has just read the inode. */
export function patchKnown(context: Context, now: Inode, patch: Partial<Inode>): Inode {
  const changed = inode.with(now, patch);
  putInode(context, changed);
  if (
    changed.size !== now.size ||
    changed.persistence !== now.persistence ||
    changed.loaded !== now.loaded
  ) {
    context.usage.changed(now, changed);
  }
  return changed;
}

/** Sets fields of an inode that exists and that no status shows. */
export function patchUnseen(
  context: Context,
  id: InodeId,
  patch: Partial<
    Pick<
      Inode,
      | "removedIndex"
      | "movedIndex"
      | "gatheredAtMs"
      | "hasLostNames"
      | "hasFurtherObjects"
      | "persistOp"
      | "source"
      | "oldObject"
      | "holds"
      | "lease"
      | "link"
      | "cleared"
      | "extentCount"
      | "removeOp"
      | "attributesOp"
      | "aside"
      | "syncedAtMs"
      | "compaction"
      | "blockFileGc"
      | "holes"
      | "height"
      | "readers"
    >
  >,
): void {
  const changed = inode.with(inodeOf(context.state, id)!, patch);
  context.state.write(inode, inodeKey(id), changed);
}

/** Sets which keys the own policy of an inode has. */
export function patchPolicies(context: Context, id: InodeId, policies: number | undefined): void {
  context.state.write(inode, inodeKey(id), inode.with(inodeOf(context.state, id)!, { policies }));
  context.notes.inode(id);
}

/** Keeps the numbers of policies of each kind. */
export function countPolicy(
  context: Context,
  before: PathPolicy | undefined,
  after: PathPolicy | undefined,
): void {
  const known = context.usage.tree;
  const [less, more] = [countsOf(before), countsOf(after)];
  const counts: Partial<Record<keyof PolicyCounts, number>> = {};
  for (const name of Object.keys(more) as (keyof PolicyCounts)[]) {
    if (more[name] !== less[name]) counts[name] = known[name] + more[name] - less[name];
  }
  if (Object.keys(counts).length > 0) context.usage.setTree(counts);
}

/** Sets some fields of a mount that exists. */
export function patchMount(context: Context, id: MountId, patch: Partial<Mount>): void {
  const changed = mount.with(mountOf(context.state, id)!, patch);
  context.state.write(mount, mountKey(id), changed);
}

/** What makes an inode; the rest begins empty. */
export interface NewInode {
  readonly kind: FileKind;
  readonly mode: number;
  readonly uid: number;
  readonly gid: number;
  readonly mountId: MountId;
  readonly target?: string | undefined;
  readonly rdev?: number | undefined;
}

/**
 * Makes an inode; the edge of its `link` is the caller's. `patch` sets what differs from an empty one made by a client.
 */
export function makeInode(context: Context, wanted: NewInode, patch: Partial<Inode> = {}): Inode {
  const id = patch.id ?? (takeId(context, "Inode") as InodeId);
  const isDirectory = wanted.kind === "directory";
  const empty: Inode = {
    id,
    kind: wanted.kind,
    mode: wanted.mode & 0o7777,
    uid: wanted.uid,
    gid: wanted.gid,
    size: 0,
    nlink: isDirectory ? 2 : 1,
    atime: context.wallTime,
    mtime: context.wallTime,
    ctime: context.wallTime,
    version: 1,
    mountId: wanted.mountId,
    mountPoint: false,
    childCount: 0,
    // Nothing can lie in the store below what was just made here.
    loaded: isDirectory,
    removedIndex: 0,
    target: wanted.target,
    lineageId: undefined,
    writeType: undefined,
    persistence: "none",
    persistedVersion: 0,
    persistOp: undefined,
    source: undefined,
    form: "extents",
    extentCount: 0,
    lease: undefined,
    holds: 0,
    link: undefined,
    rdev: wanted.rdev,
    xattrCount: undefined,
    acl: undefined,
    xattrBytes: undefined,
    usage: undefined,
    policies: undefined,
    removeOp: undefined,
    aside: undefined,
    syncedAtMs: undefined,
  };
  const made = inode.with(empty, patch);
  context.state.add(inode, inodeKey(id), made);
  if (isDirectory) context.newNames.begin(id);
  context.notes.inode(id);
  context.state.write(count, inodeCountKey, inodeCount(context.state) + 1);
  if (made.link !== undefined) context.usage.made(made, made.link.parent);
  return made;
}

/** Takes the record of an inode away, and its policy; its names, extents and block files are the caller's. */
export function deleteInode(context: Context, id: InodeId): void {
  const policy = ownPolicy(context.state, inodeOf(context.state, id)!);
  if (policy !== undefined) {
    context.state.delete(policyRowKey(id));
    countPolicy(context, policy, undefined);
  }
  context.state.delete(inodeKey(id));
  context.notes.inode(id);
  context.state.write(count, inodeCountKey, inodeCount(context.state) - 1);
}

/** The inode, or `NotFound`. */
export function needInode(context: Context, id: InodeId): Inode {
  return inodeOf(context.state, id) ?? refuse("NotFound", `no inode ${id} exists`);
}

/** The directory, or `NotFound` or `NotDirectory`. */
export function needDirectory(context: Context, id: InodeId): Inode {
  const found = needInode(context, id);
  if (found.kind !== "directory") refuse("NotDirectory", `inode ${id} is a ${found.kind}`);
  return found;
}

/** Refuses changes to an immutable inode, and below a mount that is read-only or gone. */
export function needWritable(context: Context, inode: Inode): void {
  needWritableMount(context, inode);
  needMutable(context, inode);
}

/** Refuses with EPERM, as Linux does for a file with the immutable attribute. */
export function needMutable(context: Context, inode: Inode): void {
  if (isMarkedImmutable(context.state, inode)) refuse("NotPermitted", immutableHint);
}

/** Checks the mount alone: writes accepted before a path became immutable must still complete. */
export function needWritableMount(context: Context, inode: Inode): void {
  const found = mountOf(context.state, inode.mountId);
  if (found === undefined) refuse("NotFound", "its mount is gone");
  if (found.readOnly) refuse("ReadOnly", `the mount of "${found.uri}" is read-only`);
}

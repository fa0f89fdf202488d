/**
 * Every transition of an inode's states (file-states.ts). Commands report an event with `transition`
 * (context/context.ts), and cannot assign a state.
 *
 * The main transitions are:
 *
 *   content      object --edited--> overlay --a hole--> spliced --emptied--> cached
 *                any --stored, reverted--> object
 *   writeback    unqueued --uploadQueued--> queued --stored--> persisted --edited--> unqueued
 *                queued --uploadFailed--> failed --uploadQueued, edited--> queued
 *   unfinished   (no) --draftBegun--> new --draftReplaces--> overwrite --draftEnded--> (no)
 *                (no) --revertWaits--> reverting --revertEnded--> (no)
 *   location     (there) --removalQueued--> removing --removalDropped--> left
 *                (there) --inherited--> inherited
 *                any of those --objectRemoved--> unlinked if a reader needs it, or else (there)
 *
 * A failed assertion here ends every master at the same log entry. Each one therefore states what the
 * callers have checked, and none depends on a client's or a worker's input.
 */
import { assert } from "../../../lib/assert.ts";
import type { InodeId, WritebackOpId } from "../../../lib/ids.ts";
import {
  type Content,
  type Draft,
  draftOf,
  type FileStates,
  type FormerObject,
  formerOf,
  type OldObject,
  oldObjectIn,
  type PreviousContent,
  type Revert,
  type Source,
  uploadOpOf,
  type WritebackState,
} from "./file-states.ts";

export interface Edit {
  /** The size and the number of extents after the edit. */
  readonly size: number;
  readonly extentCount: number;
  /** The number of data bytes that the edit has overwritten or removed. */
  readonly removedBytes: number;
  /** The edit has punched a hole into the object, and added extents for the rest of it. */
  readonly splices?: boolean | undefined;
  readonly former: FormerObject | undefined;
  /** Describes the file's object. It is called only if the file stops using that object. */
  readonly oldObject: () => OldObject | undefined;
}

type Events = {
  /** A commit, a truncation or a hole has made a new version. */
  edited: Edit;
  /** A job has supplied all bytes. `isSame` if they equal those of the current version. */
  computed: { isSame: boolean };
  /** The UFS has the current version: an upload or mkdir has succeeded, or a sync has found it. */
  stored: { source?: Source | undefined };
  /**
   * An upload has replaced the object, but the file has changed or lost its name since. Its unmodified
   * bytes are now read from `source`. If it has none, the new object is outdated already.
   */
  storedEarlier: { source: Source; oldObject: OldObject };
  /** A revert has dropped the file's unpersisted content in favor of its old object. */
  reverted: { source: Source };
  /** A revert has given the file's name and object to a new inode. */
  dispossessed: object;
  /** The data of a deleted file was freed, but a recorded job keeps its inode. */
  hollowed: object;
  /** The same object has a new fingerprint or new cached replicas. */
  sourceChanged: { patch: Partial<Pick<Source, "fingerprint" | "lastHolders" | "firstEtag">> };
  /** The file has taken over an outdated object, or Weir has learned more about that. */
  oldObjectChanged: { oldObject: OldObject | undefined };
  /** Jobs can no longer rely on the former object, because its name or fingerprint may change. */
  formerLost: object;

  uploadQueued: { op: WritebackOpId };
  uploadFailed: object;
  /** The latest upload has left the queue. Only `stored` says that it has succeeded. */
  uploadEnded: object;
  /** The UFS will not have the entry: its creation was withdrawn, or its removal was queued. */
  withdrawn: object;
  attributesQueued: { op: WritebackOpId };
  attributesEnded: object;
  /** The changes of rights that were queued before operation `before` must not reach the UFS. */
  rightsCancelled: { before: WritebackOpId };
  moveQueued: { op: WritebackOpId };

  /** A session has created or emptied the file. It takes over another session's draft. */
  draftBegun: Pick<Draft, "session" | "version" | "previous"> & { as: Draft["kind"] };
  /** A new draft was renamed over a file whose object must now survive until the draft ends. */
  draftReplaces: { oldObject: OldObject | undefined };
  /** The writer has closed a descriptor at this version, or, without one, begins to write again. */
  draftClosed: Pick<Draft, "closedVersion">;
  draftEnded: object;
  /** A write was committed that is not part of the draft, or of the overwrite that has failed. */
  laterWrite: object;
  previousChanged: { patch: Partial<PreviousContent> };
  /** The file must revert, but a queued operation may still change its object. */
  revertWaits: { revert: Revert };
  /** The revert is about to run, or a truncation has made it pointless. */
  revertEnded: object;

  /** Operation `op` will delete or overwrite the object of a file that loses its last name. */
  removalQueued: { op: WritebackOpId };
  /** An operation that was to overwrite the object at `path` has left the queue. */
  removalDropped: { parent: InodeId; path: string };
  /** Operation `op` has destroyed the object, or cluster `keptBy` has moved it to its unlinked path. */
  objectRemoved: { op: WritebackOpId; keptBy: string | undefined };
  /** A job's new output has taken the file's name, and will overwrite its object. */
  inherited: { heir: InodeId };
  /** A directory outside the namespace is at this UFS path. Undefined leaves the UFS alone. */
  detached: { path: string | undefined };
};

export type FileEvent = { [K in keyof Events]: { readonly kind: K } & Events[K] }[keyof Events];

const unqueued: WritebackState = { kind: "unqueued" };
export const initialStates = { content: { kind: "cached" }, writeback: unqueued } as const;

/** Returns the states that an event changes. */
export function statesAfter(
  now: Pick<FileStates, "content" | "writeback"> & Partial<FileStates>,
  event: FileEvent,
): Partial<FileStates> {
  const { content, writeback, unfinished, location } = now;
  const op = uploadOpOf(now);
  switch (event.kind) {
    case "edited":
      return {
        content: contentAfterEdit(content, event),
        writeback: op === undefined ? unqueued : { kind: "queued", op },
      };
    case "computed":
      return {
        content: withoutSource(now),
        writeback: event.isSame || op !== undefined ? writeback : unqueued,
      };
    case "stored":
      return {
        content: event.source ? { kind: "object", source: event.source } : content,
        writeback: { kind: "persisted", op },
      };
    case "storedEarlier":
      if (content.kind === "cached") return { content: { ...content, oldObject: event.oldObject } };
      return { content: onObject(content, event.source) };
    case "reverted":
      return {
        content: { kind: "object", source: event.source },
        writeback: { kind: "persisted" },
      };
    case "dispossessed":
      return {
        content: content.kind === "cached" ? initialStates.content : withoutFormer(content),
        writeback: unqueued,
      };
    case "hollowed":
      return {
        content: withoutSource(now),
        writeback: unqueued,
        location: location?.kind === "unlinked" ? undefined : location,
      };
    case "sourceChanged":
      assert(content.kind !== "cached", "the object of a file that has none changes");
      return { content: { ...content, source: { ...content.source, ...event.patch } } };
    case "oldObjectChanged":
      return { content: withOldObject(content, event.oldObject) };
    case "formerLost":
      return { content: withoutFormer(content) };

    case "uploadQueued":
      assert(event.op > (op ?? 0), "an upload supersedes a later one");
      return { writeback: { kind: "queued", op: event.op } };
    case "uploadFailed":
      assert(op !== undefined, "an upload fails that is not queued");
      return { writeback: { kind: "failed", op } };
    case "uploadEnded":
      assert(op !== undefined, "an upload ends that is not queued");
      return { writeback: writeback.kind === "persisted" ? { kind: "persisted" } : unqueued };
    case "withdrawn":
      return { writeback: unqueued };
    case "attributesQueued":
      return { attributesOp: event.op };
    case "attributesEnded":
      assert(now.attributesOp !== undefined, "an attribute update ends that is not queued");
      return { attributesOp: undefined };
    case "rightsCancelled":
      assert(event.before > (now.attributesOp ?? 0), "a later change of rights is not cancelled");
      return { rightsFromOp: event.before };
    case "moveQueued":
      assert(event.op > (now.moveOp ?? 0), "a move precedes an earlier one");
      return { moveOp: event.op };

    case "draftBegun": {
      assert(unfinished?.kind !== "reverting", "an overwrite begins during a revert");
      const { as: kind, session, version } = event;
      const isShared = unfinished ? unfinished.isShared || unfinished.session !== session : false;
      const previous = unfinished?.previous ?? event.previous;
      return { unfinished: { kind, session, version, isShared, previous } };
    }
    case "draftReplaces":
      assert(unfinished?.kind === "new", "a file that is no new draft takes over an object");
      return {
        unfinished: { ...unfinished, kind: "overwrite", previous: undefined },
        content: withOldObject(content, event.oldObject),
      };
    case "draftClosed":
      assert(unfinished?.kind === "overwrite", "a file is closed that is not being overwritten");
      return { unfinished: { ...unfinished, closedVersion: event.closedVersion } };
    case "draftEnded":
      assert(draftOf(now) !== undefined, "a draft ends that has not begun");
      return { unfinished: undefined };
    case "laterWrite":
      assert(unfinished !== undefined, "a finished file records a write");
      if (unfinished.kind === "reverting")
        return { unfinished: { ...unfinished, keepsBytes: true, hasLaterWrites: true } };
      return { unfinished: { ...unfinished, isShared: true } };
    case "previousChanged":
      assert(unfinished?.previous !== undefined, "a file without previous content changes it");
      return {
        unfinished: { ...unfinished, previous: { ...unfinished.previous, ...event.patch } },
      };
    case "revertWaits":
      assert(draftOf(now) === undefined, "a file reverts while a session has its draft");
      return { unfinished: { ...event.revert, kind: "reverting" } };
    case "revertEnded":
      assert(unfinished?.kind === "reverting", "a revert ends that was not waiting");
      return { unfinished: undefined };

    case "removalQueued":
      assert(location === undefined, "a file loses its last name twice");
      return { location: { kind: "removing", op: event.op } };
    case "removalDropped":
      if (location?.kind === "unlinked") return {};
      return { location: { kind: "left", parent: event.parent, path: event.path } };
    case "objectRemoved": {
      assert(location?.kind !== "detached", "a directory is removed as an object");
      if (event.keptBy !== undefined)
        return { location: { kind: "unlinked", owner: event.keptBy } };
      const isGone =
        location?.kind === "removing" ? location.op === event.op : location?.kind === "left";
      return isGone ? { location: undefined } : {};
    }
    case "inherited":
      assert(location === undefined, "a file without a name gets an heir");
      return { location: { kind: "inherited", heir: event.heir } };
    case "detached":
      assert((location?.kind ?? "detached") === "detached", "a file is detached as a directory");
      return {
        location: event.path === undefined ? undefined : { kind: "detached", path: event.path },
      };
  }
}

function contentAfterEdit(content: Content, edit: Edit): Content {
  const { former } = edit;
  if (content.kind === "cached")
    return content.former === former ? content : { ...content, former };
  const source = withFewerHoles(content.source, edit.removedBytes);
  if (content.kind === "spliced" || edit.splices === true) {
    const named = content.kind === "spliced" ? content.named : undefined;
    if (edit.extentCount > 0) return { kind: "spliced", source, named, former };
  } else {
    const shown = Math.min(content.kind === "object" ? source.size : content.shown, edit.size);
    if (shown > 0) return { kind: "overlay", source, shown, former };
  }
  return { kind: "cached", oldObject: edit.oldObject(), former };
}

/**
 * Reduces the object's count of hole bytes after `bytes` were overwritten or truncated. Hole
 * positions are unknown, so all those bytes are assumed to have been holes. Overcounting holes is
 * unsafe, because archivers skip the content of a file that reports no allocated blocks.
 */
function withFewerHoles(source: Source, bytes: number): Source {
  if (source.holes === undefined) return source;
  return { ...source, holes: source.holes > bytes ? source.holes - bytes : undefined };
}

/**
 * Redirects edited content to the object that has replaced its own. Unmodified bytes never change
 * their offset, so no extent is rewritten: spliced ones keep the old write id as an alias.
 */
export function onObject(content: Content, object: Source): Content {
  if (content.kind === "object" || content.kind === "cached") return content;
  const { holes, lastHolders } = content.source;
  const source = { ...object, holes, lastHolders };
  if (content.kind === "overlay") return { ...content, source };
  return { ...content, source, named: content.named ?? content.source.writeId };
}

function withoutSource(file: Pick<FileStates, "content">): Content {
  return { kind: "cached", oldObject: oldObjectIn(file), former: formerOf(file) };
}

function withoutFormer(content: Content): Content {
  return content.kind === "object" ? content : { ...content, former: undefined };
}

function withOldObject(content: Content, oldObject: OldObject | undefined): Content {
  assert(content.kind === "cached", "a file that reads from its object gets an outdated one");
  return { ...content, oldObject };
}

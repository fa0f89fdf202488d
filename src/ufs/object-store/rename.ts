/**
 * Renames objects by copying and deleting. This is not atomic; a retry resumes and skips
 * finished copies (rename-checkpoint.ts). If a copy has a new ETag, the old one stays valid (previous-fingerprints.ts).
 *
 * Readers use the source directory until its rename completes, so nothing is deleted before
 * everything is copied. Objects that are added to the source meanwhile are moved too. An object
 * that cannot be copied may stay, together with the markers that hold its directories' rights.
 *
 * Invariant: a directory's marker is copied before anything below it, and deleted after everything
 * below it. A prefix without its marker is open to anyone who mounts the bucket, and a crash could
 * leave it so. Likewise, a commit marker such as `_SUCCESS` is copied after everything else.
 */
import { Readable } from "node:stream";
import { isDeepStrictEqual } from "node:util";
import pMap from "p-map";
import { batchesOf } from "../../lib/collections/batches.ts";
import { commitMarkerDepthOf, treeOfCommitMarker } from "../../lib/commit-markers.ts";
import { hasCode } from "../../lib/errors.ts";
import { areSameBytes, conflictError, requireExpected } from "../conditions.ts";
import { requirePermit } from "../errors.ts";
import { requestConcurrency } from "../resilience/retries.ts";
import type { Conditional, Move, OperationControl } from "../types.ts";
import { below, compareKeys, fromMetadata, noteKey, replacedKey, timestampOf } from "./keys.ts";
import { pathOfKey } from "./locations.ts";
import {
  emptyNote,
  hasContentEtag,
  isEmptyNote,
  noteFormer,
  previousFingerprints,
  readNote,
  retainHiddenCopy,
  watchMtime,
} from "./previous-fingerprints.ts";
import { hasHeadersAndTags, haveSameProperties, propertiesAfterRename } from "./properties.ts";
import { removeUnchanged } from "./removal.ts";
import { objectsPerCheckpoint, RenameCheckpoint } from "./rename-checkpoint.ts";
import {
  fingerprintOf,
  type Head,
  isUsableEtag,
  listedFingerprint,
  type ListedObject,
  objectFingerprint,
  type ObjectHead,
  withMtime,
} from "./responses.ts";
import { type ObjectStore, pageLimit } from "./store.ts";

type DirectoryControl = Conditional &
  Pick<Move, "onDenied" | "keepsEqualTargets" | "commitMarkers">;

type MarkerMoves = readonly Promise<unknown>[];

interface RenameKeys {
  readonly source: string;
  readonly target: string;
}

/**
 * Renames an object. If `unlinked` is given, the object that the rename replaces is kept at that
 * hidden key. In the result, `wasThere` says whether the source existed.
 */
export async function renameObject(
  store: ObjectStore,
  { source, target, unlinked }: RenameKeys & { readonly unlinked: string | undefined },
  control: Move & OperationControl,
  operation: string,
): Promise<{ movedToUnlinkedPath: boolean; wasThere: boolean }> {
  const { expected } = control;
  const seen: Head | undefined = control.head;
  // Nobody can ask for an earlier version or fingerprint, so no hidden object has to move along.
  const movesAlone =
    control.isCurrent === true && seen !== undefined && hasContentEtag(store, seen);
  const replaced = movesAlone ? undefined : replacedKey(source);
  // A missing target passes nothing on, so the copy's own condition is enough.
  const skipsTarget = seen !== undefined && expected === null;
  const [head, present, retained] = await Promise.all([
    seen ?? store.head(source, operation),
    skipsTarget ? undefined : store.head(target, operation),
    replaced === undefined ? undefined : store.head(replaced, operation),
  ]);
  requireExpected(control.source, head && objectFingerprint(head), operation);
  requireExpected(expected, present && objectFingerprint(present), operation);
  const isRetained = async () =>
    unlinked !== undefined && (await store.head(unlinked, operation)) !== undefined;
  const retainedAt = replacedKey(target);
  if (retained !== undefined && retainedAt !== undefined) {
    if (skipsTarget && (await store.head(target, operation))) throw conflictError(operation);
    requirePermit(control, operation);
    await store.copy(replaced!, retainedAt, retained, operation);
    await store.delete(replaced!, operation);
  }
  if (head !== undefined) {
    // An interrupted attempt may already have saved the original target at `unlinked` and
    // overwritten the target. Saving the target again would then destroy the original.
    const mayBeCopy = present?.ContentLength === head.ContentLength;
    if (unlinked !== undefined && present !== undefined && !(mayBeCopy && (await isRetained()))) {
      await retainHiddenCopy(store, { key: target, head: present }, unlinked, control, operation);
    }
    const original = { key: source, head };
    const noted = movesAlone ? emptyNote : await readNote(store, original, operation);
    const watch = watchMtime(withMtime(head), noted, control);
    let now: string | undefined = objectFingerprint(head);
    const found = control.keepsEqualTargets === true && present && { key: target, head: present };
    if (found && (await isEqualOutsideObject(store, original, found, operation))) {
      now = objectFingerprint(present);
    } else if (
      present === undefined ||
      // Without an mtime, only the response to a new copy can identify the target later.
      fromMetadata(present.Metadata ?? {}).mtime === undefined ||
      !isCopy(present, head) ||
      !(await haveSameProperties(
        store.properties,
        original,
        { key: target, head: present },
        operation,
      ))
    ) {
      const properties = await propertiesAfterRename(
        store.properties,
        original,
        { key: target, head: present, properties: control.replacedProperties },
        operation,
      );
      requirePermit(control, operation);
      const options = { ...control, onWritten: watch.onWritten, isCompared: present !== undefined };
      now = await store.copy(source, target, head, operation, properties, options);
    }
    const former = [...noted.former, objectFingerprint(head)];
    await noteFormer(store, target, { former, now, time: watch.time }, control, operation);
    const removal = { ...control, isExpectedTime: control.isSourceTime };
    await removeUnchanged(store, original, removal, operation);
    if (!isEmptyNote(noted)) await store.delete(noteKey(store.root, source)!, operation);
  }
  return { movedToUnlinkedPath: await isRetained(), wasThere: head !== undefined };
}

/** Moves all objects under a directory key. Returns false if there are none. */
export async function renameBelow(
  store: ObjectStore,
  renameKeys: RenameKeys,
  control: DirectoryControl,
  operation: string,
): Promise<boolean> {
  const checkpoint = new RenameCheckpoint(store, renameKeys, operation);
  const copiedThrough = await checkpoint.read();
  if (!(await store.hasBelow(renameKeys.source, operation))) {
    await store.pruneDirectories?.(renameKeys.source, control, operation);
    await checkpoint.remove();
    return false;
  }
  await store.requireListable?.(renameKeys.target, operation);
  const notes = noteKey(store.root, renameKeys.source);
  const hasNotes = notes !== undefined && (await store.hasBelow(notes, operation));
  const move = new DirectoryRename(
    store,
    { ...renameKeys, hasNotes, copiedThrough },
    control,
    operation,
  );
  await move.pass({ deletes: false, checkpoint });
  let hasMoved: boolean;
  do hasMoved = await move.pass({ deletes: true });
  while (move.isPartial ? hasMoved : await store.hasBelow(renameKeys.source, operation));
  if (hasNotes && !move.isPartial) await store.deleteBelow(notes, control, operation);
  await store.pruneDirectories?.(renameKeys.source, control, operation);
  await checkpoint.remove();
  return true;
}

interface DirectoryRenameKeys extends RenameKeys {
  /**
   * Whether any source object has a record of the fingerprints it had before earlier copies. Such
   * records must move with the objects.
   */
  readonly hasNotes: boolean;
  /** The source key up to which an earlier attempt has copied everything. */
  readonly copiedThrough: string | undefined;
}

class DirectoryRename {
  readonly #store: ObjectStore;
  readonly #renameKeys: DirectoryRenameKeys;
  readonly #control: DirectoryControl;
  readonly #operation: string;
  /**
   * Objects that were already copied but cannot be matched to their copy in a listing. Maps the
   * source key to its listed version, so that later passes do not copy it again.
   */
  readonly #changed = new Map<string, string>();
  /**
   * Fingerprints of the copies that this attempt made, by source key. If a source changes and must
   * be copied again, this shows that the existing target is ours and safe to overwrite.
   */
  readonly #copies = new Map<string, string | undefined>();
  /** Keys of the objects that could not be copied, and of the markers above them. */
  readonly #staying = new Set<string>();
  /** The reason why the latest of those objects stays. */
  #denial: unknown;

  constructor(
    store: ObjectStore,
    renameKeys: DirectoryRenameKeys,
    control: DirectoryControl,
    operation: string,
  ) {
    this.#store = store;
    this.#renameKeys = renameKeys;
    this.#control = control;
    this.#operation = operation;
  }

  get isPartial(): boolean {
    return this.#staying.size > 0;
  }

  /**
   * Makes one pass over the source directory, copying the objects that the target lacks. With
   * `deletes`, also deletes the source objects that an earlier pass copied. Returns whether there
   * was any object to move.
   */
  async pass({
    deletes,
    checkpoint,
  }: {
    readonly deletes: boolean;
    readonly checkpoint?: RenameCheckpoint;
  }): Promise<boolean> {
    const [store, control, operation] = [this.#store, this.#control, this.#operation];
    const { source, target, copiedThrough } = this.#renameKeys;
    let startAfter: string | undefined;
    let movedCount = 0;
    let hasObjects = false;
    /** The copied markers that may still go in this pass, with their fingerprints, by key. */
    const markers = new Map<string, string>();
    const keepMarkersAbove = (key: string) => {
      for (const each of markersAbove(key)) markers.delete(each);
    };
    /** The copies of commit markers, by the key of their tree. */
    const commits = new Map<string, { key: string; copy: () => Promise<unknown> }[]>();
    for await (const listed of store.pagesBelow(source, operation)) {
      // The listing of a directory that spans pages is too old by its end to prove it empty, so its
      // marker is left to the next pass.
      keepMarkersAbove(listed[0]!.key);
      await this.#deleteMarkers(markers);
      const page = deletes ? listed.filter(({ key }) => !this.#staying.has(key)) : listed;
      hasObjects ||= page.length > 0;
      requirePermit(control, operation);
      const range = { prefix: below(target), startAfter, limit: pageLimit };
      const { keys, token } = await store.list(range, operation);
      const present = new Map(keys.map((each) => [each.key, each]));
      const isCopied = (object: ListedObject) => {
        const { key, size, etag } = object;
        if (this.#changed.get(key) === listedVersion(object)) return true;
        const copy = present.get(this.#targetOf(key));
        if (copy === undefined || !isUsableEtag(etag)) return false;
        if (fingerprintOf(copy.etag) !== fingerprintOf(etag)) return false;
        // A source that is newer than its copy may have been written again with the same bytes.
        if (!(Number(object.modified) < Number(copy.modified))) return false;
        // Equal ETags do not prove that an empty object was copied: all empty objects, such as
        // directory markers, have the same ETag even if their metadata differs.
        if (deletes) return size > 0;
        return copiedThrough !== undefined && compareKeys(key, copiedThrough) <= 0;
      };
      const copied = deletes ? page.filter(isCopied) : [];
      for (const each of copied) if (isMarker(each)) markers.set(each.key, listedFingerprint(each));
      const remaining = await this.#deleteCopied(copied.filter((each) => !isMarker(each)));
      const others = page.filter((each) => !isCopied(each));
      // Moves start in key order, so those of the markers above an object are already here.
      const markerMoves = new Map<string, Promise<unknown>>();
      const move = async (object: ListedObject) => {
        const { key } = object;
        const mayBeThere = token !== undefined || present.has(this.#targetOf(key));
        const after = markersAbove(key).flatMap((each) => markerMoves.get(each) ?? []);
        const start = () => this.#move(object, { mayBeThere, deletes, after });
        const tree = deletes ? undefined : this.#treeOf(key);
        if (tree !== undefined) {
          if (!commits.has(tree)) commits.set(tree, []);
          return commits.get(tree)!.push({ key, copy: start });
        }
        const moved = start();
        if (isMarker(object)) markerMoves.set(key, moved);
        // Only the copying pass may leave an object, so that its markers are known to stay.
        if (!deletes) return moved.catch((thrown: unknown) => this.#leave(key, thrown, after));
        const end = await moved;
        if (end === "remains") remaining.push(key);
        else if (end !== "gone") markers.set(key, end.fingerprint);
      };
      for (const batch of batchesOf(others, objectsPerCheckpoint)) {
        await finishEach(batch, move);
        movedCount += batch.length;
        const last = batch.at(-1)!.key;
        const isProgress =
          copiedThrough === undefined
            ? movedCount >= objectsPerCheckpoint
            : compareKeys(last, copiedThrough) > 0;
        if (isProgress) await checkpoint?.write(last, control);
      }
      for (const key of remaining) keepMarkersAbove(key);
      startAfter = this.#targetOf(listed.at(-1)!.key);
      await control.pace?.();
    }
    await this.#deleteMarkers(markers);
    await this.#copyCommits(commits);
    return hasObjects;
  }

  /** If an object is a commit marker at its target, returns the key prefix of its tree at the source. */
  #treeOf(key: string): string | undefined {
    const path = Buffer.from(this.#targetOf(key)).toString("latin1");
    const depth = key.endsWith("/")
      ? undefined
      : commitMarkerDepthOf(path, this.#control.commitMarkers);
    return depth && below(treeOfCommitMarker(key, depth));
  }

  /** Copies inner trees first, and a tree's markers in key order. They stay if any of its files does. */
  async #copyCommits(commits: Map<string, { key: string; copy: () => Promise<unknown> }[]>) {
    const copyAll = async (tree: string) => {
      for (const { key, copy } of commits.get(tree)!) {
        if (this.#staying.has(tree)) await this.#leave(key, this.#denial, []);
        else await copy().catch((thrown: unknown) => this.#leave(key, thrown, []));
      }
    };
    for (const level of deepestFirst(commits.keys())) await finishEach(level, copyAll);
  }

  /** Deletes the markers of emptied directories, deepest first, and clears the map. */
  async #deleteMarkers(markers: Map<string, string>): Promise<void> {
    const [store, control, operation] = [this.#store, this.#control, this.#operation];
    const remove = async (key: string) => {
      const fingerprint = markers.get(key);
      if (fingerprint === undefined) return;
      await control.pace?.();
      requirePermit(control, operation);
      try {
        await store.delete(key, operation, fingerprint);
        control.onProgress?.();
      } catch (thrown) {
        if (!hasCode(thrown, "Stale", "NotFound")) throw thrown;
        for (const each of markersAbove(key)) markers.delete(each);
      }
    };
    for (const level of deepestFirst(markers.keys())) await pMap(level, remove, requestConcurrency);
    markers.clear();
  }

  /** Leaves an object in place if its copy was denied and the caller allows that. Throws if not. */
  async #leave(key: string, thrown: unknown, markerMoves: MarkerMoves): Promise<void> {
    // The denial may be that of a marker above the object.
    await Promise.all(markerMoves);
    const { onDenied } = this.#control;
    if (onDenied === undefined || !hasCode(thrown, "PermissionDenied") || key.endsWith("/"))
      throw thrown;
    onDenied(await pathOfKey(this.#store, key, this.#operation), thrown);
    this.#denial = thrown;
    this.#staying.add(key);
    for (const each of markersAbove(key)) this.#staying.add(each);
  }

  /** Deletes copied source objects. Returns the keys of those that changed after their listing. */
  async #deleteCopied(objects: readonly ListedObject[]): Promise<string[]> {
    if (objects.length === 0) return [];
    const known = objects.map((each) => ({ key: each.key, fingerprint: listedFingerprint(each) }));
    const refusals = await this.#store.deleteMany(known, this.#control, this.#operation);
    const refusal = refusals.find(({ error }) => !hasCode(error, "Stale", "NotFound"));
    if (refusal !== undefined) throw refusal.error;
    if (objects.length > refusals.length) this.#control.onProgress?.();
    return refusals.map(({ key }) => key);
  }

  /**
   * Copies an object once the moves in `after` have ended. If it was copied earlier and `deletes` is
   * set, deletes it instead; for a marker, returns the fingerprint with which to do that later.
   */
  async #move(
    listed: ListedObject,
    { mayBeThere, deletes, after }: { mayBeThere: boolean; deletes: boolean; after: MarkerMoves },
  ): Promise<"gone" | "remains" | { readonly fingerprint: string }> {
    const { key } = listed;
    const [store, control, operation] = [this.#store, this.#control, this.#operation];
    const target = this.#targetOf(key);
    await control.pace?.();
    const [head, present] = await Promise.all([
      store.head(key, operation),
      mayBeThere ? store.head(target, operation) : undefined,
    ]);
    if (head === undefined) return "gone";
    const source = { key, head };
    const found = present && { key: target, head: present };
    const isOutdated = found !== undefined && precedes(found.head, source);
    // An earlier attempt may have copied the object but not its tags.
    const isCopied =
      found !== undefined &&
      !isOutdated &&
      (isCopy(found.head, head) || (await isNotedCopy(store, found, head, operation))) &&
      (deletes || (await hasHeadersAndTags(store.properties, source, found, operation)));
    const mayStay = found !== undefined && control.keepsEqualTargets === true;
    const isPresent =
      isCopied || (mayStay && (await isEqualOutsideObject(store, source, found, operation)));
    const print = objectFingerprint(head);
    const noted = this.#renameKeys.hasNotes ? await readNote(store, source, operation) : emptyNote;
    const former = [...noted.former, print];
    const watch = watchMtime(withMtime(head), noted, control);
    const note = (now: string | undefined) =>
      noteFormer(store, target, { former, now, time: watch.time }, control, operation);
    if (isPresent) {
      // An earlier attempt may have copied the object without recording its previous fingerprints.
      // A note with an mtime is complete, and only the response to the copy could restore it.
      const mayHaveMtime =
        noted.mtime !== undefined || !fromMetadata(found.head.Metadata ?? {}).mtime;
      if (!mayHaveMtime || (await readNote(store, found, operation)).mtime === undefined)
        await note(objectFingerprint(present));
      if (!deletes) return "remains";
      if (isMarker(listed)) return { fingerprint: print };
      requirePermit(control, operation);
      await store.delete(key, operation, print);
      control.onProgress?.();
      return "gone";
    }
    await Promise.all(after);
    let { expected } = control;
    if (expected === null && found !== undefined) {
      expected = objectFingerprint(present);
      const isOwn = this.#copies.get(key) === expected;
      if (!isOwn && !(await haveSameBytes(store, source, found))) throw conflictError(operation);
    }
    requirePermit(control, operation);
    try {
      const now = await this.#copy(source, target, {
        ...control,
        expected,
        onWritten: watch.onWritten,
      });
      this.#copies.set(key, now);
      await note(now);
      // If the source has a time in the future, every new copy may look earlier.
      if (now !== print || !isUsableEtag(head.ETag) || isOutdated)
        this.#changed.set(key, listedVersion(listed));
      if (isUsableEtag(head.ETag) && !isOutdated) control.onProgress?.();
    } catch (thrown) {
      // The objects below a marker cannot go ahead of it, so the whole rename starts again.
      if (isMarker(listed) && hasCode(thrown, "Stale")) throw conflictError(operation);
      // The object was replaced or deleted after the HEAD. The next pass handles it.
      if (!hasCode(thrown, "Stale", "NotFound")) throw thrown;
    }
    return "remains";
  }

  async #copy(source: ObjectHead, target: string, control: Conditional) {
    const [store, operation] = [this.#store, this.#operation];
    const { key, head } = source;
    try {
      return await store.copy(key, target, head, operation, undefined, control);
    } catch (thrown) {
      // An archived marker cannot be copied, but it has no content that would have to be read.
      if (!hasCode(thrown, "PermissionDenied") || head.ContentLength !== 0) throw thrown;
      const own = await store.properties.of(source, operation);
      const properties = { ...own, Metadata: withMtime(head, own.Metadata) };
      return store.put(target, Readable.from([]), { ...control, size: 0, properties }, operation);
    }
  }

  #targetOf(key: string): string {
    return this.#renameKeys.target + key.slice(this.#renameKeys.source.length);
  }
}

/**
 * Runs moves concurrently. After a failure it starts no more, but throws only when the others have ended.
 *
 * The end of an attempt cancels its requests. A copy that was in flight would then get no note, and if its
 * metadata has no mtime, the retry and later deletes would take it for another program's object.
 */
async function finishEach<T>(items: readonly T[], move: (item: T) => Promise<unknown>) {
  const failures: unknown[] = [];
  const run = async (item: T) => {
    if (failures.length === 0) await move(item).catch((thrown: unknown) => failures.push(thrown));
  };
  await pMap(items, run, requestConcurrency);
  if (failures.length > 0) throw failures[0];
}

function isMarker({ key }: ListedObject): boolean {
  return key.endsWith("/");
}

/** Returns the keys that the markers of the directories above an object or marker would have. */
function markersAbove(key: string): string[] {
  return [...key.slice(0, -1).matchAll(/\//g)].map(({ index }) => key.slice(0, index + 1));
}

/** Groups the keys of directories by depth. */
function deepestFirst(keys: Iterable<string>): string[][] {
  const levels: string[][] = [];
  for (const key of keys) (levels[markersAbove(key).length] ??= []).push(key);
  return Object.values(levels).reverse();
}

/** Unlike a fingerprint, this changes if the same bytes are written again. */
function listedVersion(object: ListedObject): string {
  return `${listedFingerprint(object)} ${Number(object.modified)}`;
}

/** Returns whether the object at a target dates from before its source was last written. */
function precedes(target: Head, { key, head }: ObjectHead): boolean {
  // A marker must get the rights that protect the directory's files.
  if (key.endsWith("/")) return false;
  const { mtime = timestampOf(head.LastModified) } = fromMetadata(head.Metadata ?? {});
  const given = fromMetadata(target.Metadata ?? {}).mtime;
  const order = given && (given.sec - mtime.sec || given.nsec - mtime.nsec);
  if (order !== undefined && order <= 0) return order < 0;
  return Number(target.LastModified) < Number(head.LastModified);
}

/**
 * Returns whether another program has written the source's bytes to the target. Weir's own copies
 * have an mtime, in their metadata or their note.
 */
async function isEqualOutsideObject(
  store: ObjectStore,
  source: ObjectHead,
  target: ObjectHead,
  operation: string,
): Promise<boolean> {
  // A marker must get the rights that protect the directory's files.
  if (source.key.endsWith("/") || fromMetadata(target.head.Metadata ?? {}).mtime) return false;
  const { mtime } = await readNote(store, target, operation);
  return mtime === undefined && haveSameBytes(store, source, target);
}

async function haveSameBytes(store: ObjectStore, source: ObjectHead, target: ObjectHead) {
  if (isUsableEtag(source.head.ETag) && source.head.ETag === target.head.ETag) return true;
  const read = ({ key, head }: ObjectHead) => store.contentOf(key, head);
  return (
    source.head.ContentLength === target.head.ContentLength &&
    areSameBytes(read(source), read(target))
  );
}

/** Returns whether two objects have the same content and metadata, so that no copy is needed. */
function isCopy(present: Head, source: Head): boolean {
  const isSame = isUsableEtag(source.ETag) && present.ETag === source.ETag;
  return isSame && hasMetadataOf(present, source);
}

/** Like `isCopy`, for a copy that has got another ETag, as an encrypted one does. */
async function isNotedCopy(store: ObjectStore, copy: ObjectHead, source: Head, operation: string) {
  if (!isUsableEtag(source.ETag) || !hasMetadataOf(copy.head, source)) return false;
  return (await previousFingerprints(store, copy, operation)).includes(objectFingerprint(source));
}

function hasMetadataOf(copy: Head, source: Head): boolean {
  return [source.Metadata, withMtime(source)].some((each) =>
    isDeepStrictEqual(copy.Metadata, each),
  );
}

/**
 * Distinguishes Weir's own objects in a UFS from those written by other programs. `isOurs` is the
 * main test. The `stat` methods differ in their cost, and in the failures that they tolerate.
 */
import { randomUUID } from "node:crypto";
import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { hasCode, undefinedOn, WeirError } from "../../lib/errors.ts";
import { hasGivenTime, isExpectedVersion } from "../../rpc/inode-rules/object-versions.ts";
import { probeOwner, stagingPath } from "../../lib/reserved-names.ts";
import {
  type BaseVersion,
  refusedNameCodes,
  substitutePrefix,
  type ObjectVersion,
} from "../../rpc/protocol/conflicts.ts";
import type { UfsObject } from "../../rpc/protocol/types/layouts.ts";
import { areSameBytes, requireMetadata } from "../../ufs/conditions.ts";
import type {
  OperationControl,
  StatHint,
  UfsAttributes,
  UnderFileSystem,
  Expected,
} from "../../ufs/types.ts";
import type { UfsStat } from "../../ufs/entries.ts";
import { storableMode } from "../../ufs/object-store/keys.ts";
import { layeringOf } from "../../ufs/layering.ts";
import { prefixesOf } from "../../ufs/paths.ts";
import {
  hasUnfinishedMode,
  hasWorkersOwner,
  isStoredForm,
  mayBeUnfinished,
} from "./rights-checks.ts";
import { pickRights, type Rights, withoutAcls } from "../../rpc/inode-rules/rights.ts";
import { appliedChanges } from "../../lib/mirrored-xattrs.ts";
import { ignoreRefusal } from "../../lib/ufs-failures.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { isSameFile } from "../../ufs/file-ids.ts";
import { changeSecondsOf, contentPart, differInChangeTime } from "../../ufs/local/stat.ts";
import { isAliasOf, mayHideRewrite } from "./change-times.ts";
import type { ReadObject } from "../read/layout-source.ts";
import { entryPages } from "../../ufs/entry-pages.ts";

/** A UFS object's path and the result of a recent `stat`. */
export interface Seen extends UfsStat {
  readonly path: string;
}

const pageLength = 1000;

export class BaseChecks {
  readonly #ufs: UnderFileSystem;
  readonly #attempt: OperationControl;

  constructor(ufs: UnderFileSystem, attempt: OperationControl) {
    this.#ufs = ufs;
    this.#attempt = attempt;
  }

  /** Stats a path; undefined if absent. @throws WeirError `Unavailable` if the root is missing */
  async stat(path: string, hint?: StatHint): Promise<Seen | undefined> {
    const stat = await this.#ufs.stat(path, hint);
    if (stat !== undefined) return { ...stat, path };
    if ((await this.#ufs.stat("", "unmarked")) !== undefined) return undefined;
    throw new WeirError("Unavailable", `Cannot use ${this.#ufs.uri}: there is no such directory`);
  }

  /**
   * Like `stat`, for a file that is changed in place. In a bucket, that is one HEAD request if the object
   * has the times of `base`. Otherwise it may be Weir's copy, whose mtime is in a hidden note.
   */
  async statFileToChange(path: string, base: BaseVersion): Promise<Seen | undefined> {
    if (!capabilitiesOf(this.#ufs).changesByCopy) return this.stat(path);
    const seen = await this.stat(path, "toChange");
    if (seen === undefined || seen.lacksMetadata || isExpectedVersion(base, seen)) return seen;
    return this.stat(path, "copy");
  }

  /** Like `stat`, but takes one request for a directory of a bucket that has a marker. */
  async statDirectory(path: string): Promise<Seen | undefined> {
    const ufs = this.#ufs;
    const stat = capabilitiesOf(ufs).hasDirectories ? undefined : await ufs.stat(path, "marked");
    return stat?.hasMarker === true ? { ...stat, path } : this.stat(path);
  }

  /** Like `stat`, for a caller that uses the rights or the mtime. See `requireMetadata`. */
  async statWithMetadata(path: string, hint?: StatHint): Promise<Seen | undefined> {
    const seen = await this.stat(path, hint);
    requireMetadata(this.#ufs, path, seen);
    return seen;
  }

  /**
   * Like `statWithMetadata`, for a file that is about to be moved or deleted. A name that was never stored
   * counts as missing if the UFS refuses even to look it up.
   */
  async statSourceWithMetadata(
    path: string,
    base?: BaseVersion,
    hint?: StatHint,
  ): Promise<Seen | undefined> {
    try {
      return await this.statWithMetadata(path, hint);
    } catch (thrown) {
      const isUnstored = base !== undefined && (base.object ?? base.target) === undefined;
      if (isUnstored && hasCode(thrown, ...refusedNameCodes)) return undefined;
      throw thrown;
    }
  }

  /**
   * Like `statWithMetadata`, for a path that is about to be written. An unreadable object that cannot be
   * Weir's is returned, so that a new file of `size` bytes is still persisted, as a conflict copy.
   */
  async statTargetWithMetadata(
    path: string,
    base: BaseVersion | undefined,
    size?: number,
  ): Promise<Seen | undefined> {
    const seen = await this.statTarget(path);
    const isNew =
      size !== undefined && (base?.object ?? base?.target ?? base?.observed) === undefined;
    const sizes = [size, ...(base?.uploads ?? []).map((each) => each.size)];
    if (!isNew || sizes.includes(seen?.size)) requireMetadata(this.#ufs, path, seen);
    return seen;
  }

  /**
   * Stats a path that is about to be written. In a union mount, tolerates unreachable layers other
   * than the write layer.
   */
  async statTarget(path: string): Promise<Seen | undefined> {
    const stat = await layeringOf(this.#ufs).statToReplace(path);
    return stat && { ...stat, path };
  }

  /**
   * Returns whether a UFS object is the version that Weir last saw, a copy that Weir made of that
   * version, or the result of one of Weir's uploads, which may have stopped halfway in a local file.
   */
  async isOurs(seen: Seen, base: BaseVersion): Promise<boolean> {
    if (isAliasOf(seen, base)) return true;
    return (await this.isWholeVersion(seen, base)) || this.#isEdited(seen, base);
  }

  async #isEdited({ kind, path, fingerprint }: Seen, { object }: BaseVersion): Promise<boolean> {
    if (kind !== "file" || object === undefined || changeSecondsOf(fingerprint) === undefined)
      return false;
    const layering = layeringOf(this.#ufs);
    const [base, now] = [layering.holderOf(object.fingerprint), layering.holderOf(fingerprint)];
    const versions = { base: base.fingerprint, now: now.fingerprint };
    return (await now.ufs?.isEditOf?.(path, versions)) === true;
  }

  /** Like `isOurs`, but false for a file that only the record of a write in place shows as Weir's. */
  async isWholeVersion(seen: Seen, base: BaseVersion): Promise<boolean> {
    const { object, target, uploads, observed } = base;
    if (seen.kind === "directory") return false;
    if (seen.kind === "symlink" && seen.target === target) return true;
    if (observed?.some((each) => each.fingerprint === seen.fingerprint) === true) return true;
    for (const { size, mtime, uid } of uploads) {
      const isAlike = size === seen.size && hasGivenTime(mtime, seen);
      if (isAlike && (await this.#isWrittenFor(seen, uid))) return true;
    }
    return object !== undefined && (await this.#isVersion(seen, object.fingerprint));
  }

  /** Returns whether an earlier attempt at `change` has given a version of `base` its new mtime. */
  async isRetimed(seen: Seen, base: BaseVersion, change: UfsAttributes): Promise<boolean> {
    const { object, rights, uploads } = base;
    const { mtime } = change;
    if (seen.kind !== "file" || mtime === undefined || !hasGivenTime(mtime, seen)) return false;
    if (object?.size === seen.size) {
      if (isSameFile(object.fingerprint, seen.fingerprint)) return true;
      // The file system has no birth times, or the file is a user's imitation, and only the owner tells
      // which. That fails if a worker may have written the file under its own account, because all
      // users' files then have that owner.
      const holder = layeringOf(this.#ufs).holderOf(seen.fingerprint).ufs;
      const mayBeWorkers =
        hasWorkersOwner(seen) || capabilitiesOf(holder).ownership === "mountUser";
      if (!mayBeWorkers && seen.uid === (change.uid ?? rights?.uid)) return true;
    }
    for (const { size, uid } of uploads) {
      if (size !== seen.size) continue;
      if (seen.uid === change.uid || (await this.#isWrittenFor(seen, uid))) return true;
    }
    return false;
  }

  /**
   * Returns whether the file belongs to `uid`, or a worker has written it for that user. A user can
   * copy the size and mtime of another's file, but neither its owner nor its intended owner.
   */
  async #isWrittenFor(seen: Seen, uid: number | undefined): Promise<boolean> {
    if (uid === undefined || uid === seen.uid) return true;
    // A mount without attributes has no owners, and only Weir stores a fraction of a second there.
    if (seen.hasDefaultRights === true && seen.mtime.nsec !== 0) return true;
    // A worker that may not call chown records the intended owner in an extended attribute. Any user
    // can set that attribute on a file of their own, so it counts only on the worker's files.
    if (!(await this.mayBelongTo(seen, uid))) return false;
    return uid === (await this.#ufs.intendedOwnerOf?.(seen.path, seen.fingerprint));
  }

  /** Stats a file again. In a union, asks only the layer in which it had `fingerprint`. */
  statInSameLayer(path: string, fingerprint: string): Promise<UfsStat | undefined> {
    return layeringOf(this.#ufs).statInLayer(path, fingerprint);
  }

  /**
   * Returns whether a write for the user `uid` can have produced the entry. That is no proof, so
   * callers must also know that the entry has no content which the user lacks.
   */
  async mayBelongTo(seen: UfsStat, uid: number | undefined): Promise<boolean> {
    if (uid === undefined || uid === seen.uid || seen.hasDefaultRights === true) return true;
    const { ownership } = capabilitiesOf(this.#ufs);
    if (ownership === "metadata") return false;
    if (ownership !== "mountUser") {
      if (!hasWorkersOwner(seen)) return false;
      if (seen.uid === process.geteuid?.()) return true;
    }
    const stored = this.#storedOwner(uid).catch(ignoreRefusal);
    return seen.uid === (await stored);
  }

  /** Returns the owner that the UFS gives to a file of `uid`. Only trying it out can tell. */
  async #storedOwner(uid: number): Promise<number | undefined> {
    const [ufs, path] = [this.#ufs, stagingPath(randomUUID(), probeOwner)];
    const attributes = { mode: 0o600, uid };
    const fingerprint = await ufs.write(path, Readable.from([]), {
      size: 0,
      attributes,
      ...this.#attempt,
    });
    try {
      return (await this.statInSameLayer(path, fingerprint))?.uid;
    } finally {
      await ufs.delete(path, { of: "file", ...this.#attempt });
    }
  }

  /** Returns whether a write with the rights `wanted` can have produced the entry. */
  async hasRights(seen: UfsStat, wanted: Rights): Promise<boolean> {
    return isStoredForm(seen, wanted) && (await this.mayBelongTo(seen, wanted.uid));
  }

  /** Returns whether `path` is another program's directory, which must not get `wanted`. */
  async isOthersDirectory(path: string, wanted: Rights, isExclusive = false): Promise<boolean> {
    const seen = await this.#ufs.stat(path);
    if (seen?.kind !== "directory") return false;
    requireMetadata(this.#ufs, path, seen);
    const { uid, gid } = wanted;
    if (seen.hasDefaultRights === true)
      return isExclusive && uid !== seen.uid && this.#hasEntries(path);
    if ((uid === seen.uid || uid === 0) && isStoredForm(seen, wanted)) return false;
    // An earlier attempt may have stopped between mkdir, chown and chmod. Its directory has rights
    // from one of these steps, and is empty, because the operations inside it wait for this one.
    const shown =
      capabilitiesOf(this.#ufs).ownership === "mountUser" ? { ...seen, uid, gid } : seen;
    if (!isStoredForm(shown, wanted) && !mayBeUnfinished(shown, wanted)) return true;
    if (!hasUnfinishedMode(seen) && !(await this.mayBelongTo(seen, uid))) return true;
    return this.#hasEntries(path);
  }

  async #hasEntries(path: string): Promise<boolean> {
    const { entries } = await this.#ufs.list(path, { limit: 1, signal: this.#attempt.signal });
    return entries.length > 0;
  }

  /**
   * Returns the rights that the UFS stored when it was given `wanted`. If the entry no longer has
   * `fingerprint`, returns `wanted`, so that the next sync notices the outside change.
   */
  async storedRights(
    { path, kind }: Pick<Seen, "path" | "kind">,
    wanted: Rights & Pick<UfsAttributes, "xattrs">,
    fingerprint?: string,
  ): Promise<Rights & Pick<UfsAttributes, "xattrs">> {
    if (capabilitiesOf(this.#ufs).ownership === "metadata")
      return withoutAcls({ ...wanted, mode: storableMode(wanted.mode, kind) });
    const seen = await (fingerprint === undefined
      ? this.statTarget(path)
      : this.statInSameLayer(path, fingerprint));
    const isUnchanged =
      seen !== undefined && (fingerprint ?? seen.fingerprint) === seen.fingerprint;
    const isStored = isUnchanged && seen.hasDefaultRights !== true && !seen.lacksMetadata;
    const xattrs = wanted.xattrs && seen && appliedChanges(wanted.xattrs, seen.xattrs);
    return { ...pickRights(isStored ? seen : wanted), ...(xattrs && { xattrs }) };
  }

  /**
   * Returns the precondition for writing `path`, or false if another program's file is there. An upload
   * passes its `size`, and itself calls `mayHideRewrite` for the base version, to which it may append.
   */
  async conditionToReplace(
    path: string,
    base: BaseVersion | undefined,
    isIdentical: (seen: Seen) => boolean | Promise<boolean>,
    size?: number,
  ): Promise<Expected | false> {
    if (base === undefined) return undefined;
    const seen = await this.statTargetWithMetadata(path, base, size);
    if (seen === undefined) return null;
    const isBase = contentPart(seen.fingerprint) === contentPart(base.object?.fingerprint ?? "");
    const reader = { ufs: this.#ufs, attempt: this.#attempt };
    const isTouched = !(isBase && size !== undefined) && (await mayHideRewrite(reader, seen, base));
    const isOurs = !isTouched && (await this.isOurs(seen, base));
    return (isOurs || (await isIdentical(seen))) && seen.fingerprint;
  }

  /** Returns the precondition for replacing `seen`, or false unless it is the version `wanted`. */
  async conditionForExactly(
    seen: Seen | undefined,
    wanted: ObjectVersion | undefined,
  ): Promise<Expected | false> {
    if (seen === undefined) return wanted === undefined && null;
    const isWanted = wanted !== undefined && (await this.#isVersion(seen, wanted.fingerprint));
    return isWanted && seen.fingerprint;
  }

  #isVersion({ path, fingerprint: now }: Seen, known: string): Promise<boolean> {
    return layeringOf(this.#ufs).isSameVersion(path, { known, now }, this.#attempt);
  }

  /**
   * Returns whether the UFS object already has exactly this content, so that overwriting it loses
   * nothing.
   */
  async hasBytes(
    seen: Seen,
    size: number,
    bytes: () => AsyncIterable<Uint8Array>,
  ): Promise<boolean> {
    return (
      seen.kind === "file" && seen.size === size && (await areSameBytes(bytes(), this.#read(seen)))
    );
  }

  /**
   * Returns whether `target` has the same content as `source`. An object store renames by copying
   * and deleting, so an interrupted rename leaves such a pair.
   */
  async isCopy(target: Seen, source: Seen): Promise<boolean> {
    if (await this.#isVersion(target, source.fingerprint)) return true;
    if (!(await this.hasRights(target, source))) return false;
    if (source.kind === "symlink") return source.target === target.target;
    return source.kind === "file" && this.hasBytes(target, source.size, () => this.#read(source));
  }

  /**
   * Like `isCopy`, but false for an object without the mtime that Weir gives its copies.
   *
   * `mv a b; rm b` is queued, and another program writes the bytes of `a` to `b`. If the rename took
   * that object for its own copy, it would become the base version, and the delete would destroy it.
   */
  async isCopyByWeir(target: Seen, source: Seen): Promise<boolean> {
    if (!(await this.isCopy(target, source))) return false;
    return !target.isWriteTime || !(await this.stat(target.path, "copy"))?.isWriteTime;
  }

  #read({ path, size: length, fingerprint }: Pick<Seen, "path" | "size" | "fingerprint">) {
    return this.#ufs.read(path, { offset: 0, length, fingerprint, signal: this.#attempt.signal });
  }

  /**
   * Returns whether moving `source` onto `target` would destroy data. Files at the target that are
   * identical to their counterparts in `source` do not count.
   */
  async wouldOverwrite(source: Seen, target: Seen): Promise<boolean> {
    if ((source.kind === "directory") !== (target.kind === "directory")) return true;
    if (source.kind !== "directory") return !(await this.isCopy(target, source));
    if (source.hasDefaultRights !== true && !(await this.hasRights(target, source))) return true;
    const options = { limit: pageLength, signal: this.#attempt.signal };
    for await (const { entries, range } of entryPages(this.#ufs, target.path, options)) {
      const sources = await this.#ufs.list(source.path, range).catch(undefinedOn("NotFound"));
      const prints = new Map(sources?.entries.map(({ name, fingerprint }) => [name, fingerprint]));
      for (const entry of entries) {
        // The listings show most copies of an interrupted rename, without a request for each.
        if (entry.kind === "file" && prints.get(entry.name) === entry.fingerprint) continue;
        if (sources?.last === true && range.after === undefined && !prints.has(entry.name))
          continue;
        const ours = await this.stat(`${source.path}/${entry.name}`);
        const theirs = { ...entry, path: `${target.path}/${entry.name}` };
        if (ours !== undefined && (await this.wouldOverwrite(ours, theirs))) return true;
      }
    }
    return false;
  }

  /**
   * Returns a reader of an edited file's local object, if only its ctime has changed. After a chmod the
   * object has the cached bytes, and after `cp -p` it may not. An upload that reads all unchanged bytes
   * from it is right in both cases. `target` is the upload's path, and the fingerprint found there.
   */
  async readerIfTouched(
    source: UfsObject | undefined,
    target: { readonly path: string; readonly found: Expected },
  ): Promise<ReadObject | undefined> {
    if (source === undefined || changeSecondsOf(source.fingerprint) === undefined) return undefined;
    const { path, fingerprint: known } = source;
    const fingerprint =
      path === target.path && target.found
        ? target.found
        : (await this.statInSameLayer(path, known))?.fingerprint;
    if (fingerprint === undefined || !differInChangeTime(known, fingerprint)) return undefined;
    const { signal } = this.#attempt;
    return (range) => this.#ufs.read(path, { ...range, fingerprint, isExact: true, signal });
  }

  /** Returns whether this version of the object is definitely gone, not merely unreachable. */
  async isGone({ path, fingerprint }: UfsObject): Promise<boolean> {
    try {
      await buffer(this.#read({ path, fingerprint, size: 1 }));
      return false;
    } catch (thrown) {
      if (!hasCode(thrown, "Stale", "NotFound", "NotDirectory", "IsDirectory", "InvalidArgument"))
        return false;
      await this.stat(path);
      return true;
    }
  }

  /** Returns whether `path` is a directory of an object store that has a marker. */
  async hasMarker(path: string): Promise<boolean> {
    const page = this.#ufs.list(path, { limit: 1, signal: this.#attempt.signal });
    return (await page.catch(undefinedOn("NotFound", "NotDirectory")))?.hasMarker === true;
  }

  /** The first path above `path` that exists and is not a directory. */
  async blockedParent(path: string): Promise<string | undefined> {
    for (const above of prefixesOf(path).slice(0, -1)) {
      const stat = await this.#ufs.stat(above);
      if (stat?.kind !== "directory") return stat && above;
    }
    return undefined;
  }

  /**
   * When the UFS rejects a path as invalid, finds the component to rename. Returns the path of the
   * first ancestor missing from the UFS, or else `path` itself. Skips components that Weir has
   * already renamed for this reason.
   */
  async refusedPath(path: string): Promise<string | undefined> {
    for (const each of prefixesOf(path)) {
      if (each.startsWith(substitutePrefix, each.lastIndexOf("/") + 1)) continue;
      if (each === path) return each;
      if ((await this.stat(each).catch(undefinedOn("NameTooLong"))) === undefined) return each;
    }
    return undefined;
  }
}

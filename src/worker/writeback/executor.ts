/**
 * Executes write-back operations on a UFS. Each changes only the version that the leader expects
 * (the base version), with a conditional request. docs/internals/write-back.md lists the requests.
 *
 * An attempt runs in rounds. In round 0, a common operation on a bucket assumes that its target is
 * the base version, and sends its request at once (act-first.ts). Every other round first stats the
 * path and asks base-checks.ts whose object is there. A failed condition starts the next round.
 *
 * An attempt ends in one of four ways:
 * - Done. The outcome has the stored version, which becomes the next base version.
 * - `skipped`: the entry to move, delete or change is no longer Weir's. The operation ends.
 * - `obstacle`: another program's entry is in the way. The leader picks another name, and retries.
 * - An error, after which the leader retries. The UFS may have executed any of the requests, so every
 *   action must also succeed when it finds its own result.
 *
 * Invariant: an object written outside Weir is never moved, deleted or replaced with other bytes.
 * Actions on Weir's own hidden files have no base version and are unconditional.
 */
import { assert } from "../../lib/assert.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import {
  hasGivenTime,
  isExpectedVersion,
  pickVersion,
} from "../../rpc/inode-rules/object-versions.ts";
import { appliedChanges } from "../../lib/mirrored-xattrs.ts";
import { haveSameInode } from "../../ufs/file-ids.ts";
import { isRefusal } from "../../lib/ufs-failures.ts";
import type { WriteId } from "../../lib/ids.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import {
  type BaseVersion,
  type ObjectVersion,
  refusedNameCodes,
} from "../../rpc/protocol/conflicts.ts";
import { type FileLayout, replacedSource, unchangedRanges } from "../../rpc/protocol/namespace.ts";
import type { TaskResult, UfsAction } from "../../rpc/protocol/tasks.ts";
import {
  areOfOneFile,
  contentPart,
  differInChangeTime,
  withChangeTimeOf,
} from "../../ufs/local/stat.ts";
import {
  type ByteRange,
  defaultDirectory,
  type Expected,
  type FileDeleteResult,
  type FileToRemove,
  type OperationControl,
  type TimeTest,
  type UfsStat,
  type UnderFileSystem,
} from "../../ufs/types.ts";
import { UnionFileSystem } from "../../ufs/union/union.ts";
import type { ReadObject } from "../read/layout-source.ts";
import { mayActFirst } from "./act-first.ts";
import { BaseChecks, isAliasOf, type Seen } from "./base-checks.ts";
import { portableOf } from "../../ufs/object-store/client-properties.ts";
import { afterChange, hasWorkersOwner, outsideRights } from "./rights-checks.ts";
import {
  areSameRights,
  changesRights,
  pickRights,
  type Rights,
} from "../../rpc/inode-rules/rights.ts";
import { conflictError, requireMetadata } from "../../ufs/conditions.ts";
import { moveDirectory, moveRemaining } from "./denied-files.ts";
import { restoreParents } from "./parents.ts";
import { isReplaced } from "./replaced-directories.ts";
import { uploadOnce } from "./finished-uploads.ts";

type ActionOf<K extends UfsAction["kind"]> = Extract<UfsAction, { kind: K }>;
type Outcome = Partial<Omit<Extract<TaskResult, { kind: "ufsDone" }>, "kind" | "taskId" | "op">>;
type Attempt = OperationControl & { readonly signal: AbortSignal };

export interface FileSources {
  /**
   * Reads a whole file. `lost` is the write id of data known to be lost: any of its bytes that
   * cannot be read are returned as zeros instead of failing the read. Without `lost`, the sorted
   * ranges `omitted` are skipped. `readObject` replaces the caches for the bytes of the UFS object.
   */
  readonly readFile: (
    layout: FileLayout,
    signal: AbortSignal,
    lost?: WriteId,
    omitted?: readonly ByteRange[],
    readObject?: ReadObject,
  ) => AsyncIterable<Uint8Array>;
  readonly holeBytesOf: (layout: FileLayout, signal: AbortSignal) => Promise<number>;
}

/**
 * Maximum attempts of an action that fails with `Conflict`. A conflict need not be an outside
 * change: a resent request can conflict with its own first attempt.
 */
const maxRounds = 3;

const skipped: Outcome = { skipped: true };

export class WritebackExecutor {
  readonly #ufs: UnderFileSystem;
  readonly #files: FileSources;
  readonly #attempt: Attempt;
  readonly #checks: BaseChecks;

  constructor(ufs: UnderFileSystem, files: FileSources, attempt: Attempt) {
    this.#ufs = ufs;
    this.#files = files;
    this.#attempt = attempt;
    this.#checks = new BaseChecks(ufs, attempt);
  }

  /**
   * Executes one action. A conflict with a change made outside Weir is reported in the result.
   * `parents` are the rights for missing directories above the target, nearest first.
   * @throws WeirError from the UFS or from reading the file
   */
  async perform(action: UfsAction, parents: readonly Rights[] = []): Promise<Outcome> {
    for (let round = mayActFirst(this.#ufs, action) ? 0 : 1; ; round++) {
      this.#attempt.signal.throwIfAborted();
      this.#attempt.permit?.();
      try {
        await restoreParents(this.#ufs, action, parents, this.#attempt);
        return await this.#perform(withExplicitAcls(action), round === 0);
      } catch (thrown) {
        if (hasCode(thrown, "Conflict") && round < maxRounds) continue;
        // A conflict can look like another error. A bucket may deny the PUT of a marker because the
        // directory is somebody else's, and a copy fails if its source was just replaced. Only a
        // round that stats first can tell. An upload gets one in its next attempt, because its base
        // version then lists this one. A mkdir or rename would act first, and fail, forever.
        const isUnclear = isRefusal(thrown) || hasCode(thrown, "Stale", "NotFound");
        if (round === 0 && action.kind !== "persist" && isUnclear) continue;
        if (
          action.kind === "rename" &&
          action.maySubstitute === true &&
          hasCode(thrown, ...refusedNameCodes)
        ) {
          const refused = await this.#checks.refusedPath(action.to);
          if (refused !== undefined) return { obstacle: { reason: "refused", path: refused } };
        }
        // An earlier attempt has moved all but the `remaining` files to the target. An obstacle would
        // give Weir's directory a conflict name, while those files stay under the target's name.
        if (action.kind === "rename" && action.remaining !== undefined) throw thrown;
        const path = await this.#blockedPath(action, thrown);
        if (path === undefined) throw thrown;
        return occupied(path);
      }
    }
  }

  /**
   * If the action failed because an existing UFS entry is in the way, such as a file where a
   * directory is needed, returns that entry's path.
   */
  async #blockedPath(action: UfsAction, thrown: unknown): Promise<string | undefined> {
    const { kind } = action;
    if (kind !== "persist" && kind !== "rename" && kind !== "mkdir" && kind !== "symlink") return;
    const isTaken = hasCode(thrown, "AlreadyExists", "NotEmpty");
    if (!isTaken && !hasCode(thrown, "NotDirectory")) return;
    const path = kind === "rename" ? action.to : action.path;
    return (await this.#checks.blockedParent(path)) ?? (isTaken ? path : undefined);
  }

  async #perform(action: UfsAction, actsFirst: boolean): Promise<Outcome> {
    const [ufs, attempt] = [this.#ufs, this.#attempt];
    switch (action.kind) {
      case "persist": {
        const outcome = await this.#withRetained(action, await this.#persist(action, actsFirst));
        const lacksTags = outcome.obstacle === undefined && (await this.#lacksTags(action));
        return lacksTags ? { ...outcome, lacksTags } : outcome;
      }
      case "findUpload":
        return this.#findUpload(action);
      case "forgetReplaced":
        await ufs.forgetReplaced(action.path, action.fingerprint);
        return {};
      case "delete":
        return this.#delete(action);
      case "deleteFiles":
        return this.#deleteFiles(action);
      case "rename":
        return action.of === "directory"
          ? this.#renameDirectory(action)
          : this.#renameFile(action, actsFirst);
      case "mkdir": {
        const { path, rights: wanted, mtime, hasMarker, isExclusive } = action;
        if (!actsFirst && (await this.#checks.isOthersDirectory(path, wanted, isExclusive)))
          return occupied(path);
        const { written, onWritten } = storeTime();
        const control = { ...attempt, onWritten, ...(actsFirst && { expected: null }) };
        await ufs.mkdir(path, { ...wanted, mtime, hasMarker }, control);
        const stored = await this.#checks.storedRights({ path, kind: "directory" }, wanted);
        return { rights: stored, ...markerTime(written) };
      }
      case "symlink": {
        const { path, target, base, attributes } = action;
        const expected = await this.#conditionToReplace(
          path,
          base,
          (seen) => seen.target === target && this.#checks.mayBelongTo(seen, attributes?.uid),
        );
        if (expected === false) return occupied(path);
        assertConditional(base, expected);
        await ufs.symlink(path, target, { ...attempt, expected, attributes });
        return {
          rights:
            attributes &&
            (await this.#checks.storedRights(
              { path, kind: "symlink" },
              { ...attributes, mode: 0o777 },
            )),
        };
      }
      case "migrate": {
        const { path, from, to, keep, fingerprint, properties: clientProperties } = action;
        if (!(ufs instanceof UnionFileSystem)) {
          throw new WeirError(
            "NotSupported",
            `Cannot move "${path}" in ${ufs.uri}: only a union mount has layers to move files between`,
          );
        }
        return {
          fingerprint: await ufs.relocate(path, {
            from,
            to,
            keep,
            fingerprint,
            isSourceTime: timeTestOf(action.base),
            original: action.base?.object,
            clientProperties,
            ...attempt,
          }),
          ...(await this.#afterCopy(path)),
        };
      }
      case "setAttributes":
        return action.hasMarker === undefined
          ? this.#setAttributes(action)
          : this.#setMarker(action);
      case "setProperties":
        return this.#setProperties(action);
    }
  }

  /** Returns the precondition for writing `path`, or false if another program's file is there. */
  async #conditionToReplace(
    path: string,
    base: BaseVersion | undefined,
    isIdentical: (seen: Seen) => boolean | Promise<boolean>,
    size?: number,
  ): Promise<Expected | false> {
    if (base === undefined) return undefined;
    const seen = await this.#checks.statTargetWithMetadata(path, base, size);
    if (seen === undefined) return null;
    const isOurs = await this.#checks.isOurs(seen, base);
    return (isOurs || (await isIdentical(seen))) && seen.fingerprint;
  }

  async #findUpload({ path, uid, wanted, others }: ActionOf<"findUpload">): Promise<Outcome> {
    const checks = this.#checks;
    const seen = await checks.statWithMetadata(path);
    // Ann's private file is lost before its upload ends. Bob, who can write to the directory, puts a
    // file of the same size and mtime there. Taking it for the upload would tie Ann's file, and
    // any of its data that turns up again, to an object that Bob owns.
    if (seen?.kind !== "file" || seen.uid !== uid) return {};
    if (!(await checks.isWholeVersion(seen, wanted))) return {};
    if (await checks.isWholeVersion(seen, others)) return {};
    return { fingerprint: seen.fingerprint, stored: versionOf(seen) };
  }

  /**
   * Returns where to keep the replaced object, unless that is done. An attempt may keep the original,
   * upload the file and lose its result. The next one finds that upload at the path, and must not copy
   * it over the original, which readers still need.
   */
  async #pathToRetainAt({ retainAt, isConditional }: ActionOf<"persist">) {
    if (retainAt === undefined || isConditional === true) return retainAt;
    return (await this.#ufs.stat(retainAt)) === undefined ? retainAt : undefined;
  }

  /** Reports whether an upload has kept the replaced object. Deletes a copy that was made in vain. */
  async #withRetained({ retainAt }: ActionOf<"persist">, outcome: Outcome): Promise<Outcome> {
    if (retainAt === undefined) return outcome;
    if (outcome.obstacle === undefined)
      return { ...outcome, movedToUnlinkedPath: (await this.#ufs.stat(retainAt)) !== undefined };
    await this.#ufs.delete(retainAt, { of: "file", ...this.#attempt });
    return outcome;
  }

  /**
   * Returns whether the uploaded object may lack the client's tags. If the UFS refuses tags, the upload
   * goes without them, so that the data is stored. The tags then get an operation of their own.
   */
  async #lacksTags({ path, properties }: ActionOf<"persist">): Promise<boolean> {
    if (Object.keys(properties?.tags ?? {}).length === 0) return false;
    try {
      const found = await this.#ufs.clientPropertiesOf?.(path, "file");
      return found !== undefined && Object.keys(found.properties.tags).length === 0;
    } catch {
      // Writing the tags again is cheaper than repeating the upload.
      return true;
    }
  }

  /**
   * Uploads a file. After a partial change, the unchanged ranges come from its previous object. If that
   * is gone, they come from a hard link's object or from the workers' caches, in this order.
   */
  async #persist(action: ActionOf<"persist">, actsFirst: boolean): Promise<Outcome> {
    const { layout, path } = action;
    const source = layout.ufs;
    const linked = await this.#link(action);
    if (linked !== undefined) return linked;
    const direct = await this.#upload(action, layout, { actsFirst });
    if (!("readError" in direct)) return direct;
    if (source === undefined || !(await this.#checks.isGone(source))) throw direct.readError;
    for (const copy of action.replicas ?? []) {
      const ufs = { ...source, ...copy };
      if (await this.#checks.isGone(ufs)) continue;
      const copied = await this.#upload(action, { ...layout, ufs });
      if ("readError" in copied) throw copied.readError;
      return copied;
    }
    // The upload needs the file's unmodified ranges, but the UFS object that held them is gone. Try
    // reading them from the workers' caches.
    const lost = action.salvage === true ? source.writeId : undefined;
    const cached = await this.#upload(action, { ...layout, ufs: undefined }, { lost });
    if (!("readError" in cached)) return cached;
    if (lost !== undefined || !hasCode(cached.readError, "Unavailable", "Corrupt"))
      throw cached.readError;
    return { obstacle: { reason: "baseLost", path } };
  }

  /** Makes the path a hard link of the primary link's object. Returns undefined if it needs a copy. */
  async #link({ path, base, layout }: ActionOf<"persist">): Promise<Outcome | undefined> {
    if (base?.linkTo === undefined) return undefined;
    const { path: from, fingerprint: known } = base.linkTo;
    const [primary, seen] = await Promise.all([this.#checks.stat(from), this.#checks.stat(path)]);
    if (primary === undefined || contentPart(primary.fingerprint) !== contentPart(known))
      return undefined;
    const outcomeOf = (fingerprint: string) => ({
      fingerprint,
      stored: versionOf({ ...primary, fingerprint }),
      rights: pickRights(primary),
    });
    if (seen?.hostFile !== undefined && seen.hostFile === primary.hostFile)
      return outcomeOf(primary.fingerprint);
    const isOurs = seen !== undefined && (await this.#checks.isWholeVersion(seen, base));
    // Another program has changed or removed this link. The file has its other names, and the next sync
    // takes this one from it.
    const wasLink = base.copyOf !== undefined && base.inode === layout.status.inode;
    if (!isOurs && wasLink && base.isDeleted !== true) return {};
    if (!isOurs && seen !== undefined) return undefined;
    const conditions = { expected: seen?.fingerprint ?? null, source: known };
    const fingerprint = await this.#ufs.link?.(path, from, { ...conditions, ...this.#attempt });
    return fingerprint === undefined ? undefined : outcomeOf(fingerprint);
  }

  /** Uploads a file. Read errors are returned as `readError`; UFS write errors are thrown. */
  async #upload(
    action: ActionOf<"persist">,
    layout: FileLayout,
    { lost, actsFirst }: { lost?: WriteId | undefined; actsFirst?: boolean } = {},
  ): Promise<Outcome | { readonly readError: unknown }> {
    const { path, base, rights: wanted, mtime, properties, isConditional } = action;
    const { readFile, holeBytesOf } = this.#files;
    const { signal, onProgress } = this.#attempt;
    const { size } = layout.status;
    let readError: unknown;
    let readObject: ReadObject | undefined;
    let replacedRights: Rights | undefined;
    // An outside chmod keeps an object's ETag, so the upload's condition would not keep this from
    // undoing it.
    const checkReplaced = (replaced: UfsStat) => {
      if (replaced.fingerprint !== base?.object?.fingerprint) return;
      replacedRights = outsideRights(replaced, base.rights, wanted);
      if (replacedRights !== undefined) throw conflictError(`Cannot write "${path}"`);
    };
    async function* bytes(omitted?: readonly ByteRange[]): AsyncIterable<Uint8Array> {
      try {
        yield* readFile(layout, signal, lost, omitted, readObject);
      } catch (thrown) {
        readError = thrown;
        throw thrown;
      }
    }
    try {
      const isIdentical = async (seen: Seen) =>
        (await this.#checks.hasRights(seen, wanted)) && this.#checks.hasBytes(seen, size, bytes);
      let expected: Expected | false;
      if (actsFirst === true) expected = base?.object?.fingerprint ?? null;
      else if (isConditional === true) {
        const seen = await this.#checks.statTargetWithMetadata(path, base, size);
        expected = await this.#checks.conditionForExactly(seen, base?.object);
        // The object is not the required one, but an earlier attempt may have written it. Two clients
        // can race to create a lock file with the same bytes, and only one may succeed. So the object
        // counts as this client's only if it also has this upload's mtime.
        if (expected === false && seen && hasGivenTime(mtime, seen) && (await isIdentical(seen))) {
          const { fingerprint } = seen;
          return { fingerprint, stored: versionOf({ ...seen, mtime }), rights: pickRights(seen) };
        }
      } else {
        // Another program's object with the same bytes may be replaced, since nothing is lost. That
        // is not so if a client has set headers, which would replace the object's own. An object
        // with this upload's mtime has these headers already: it is from a request of this upload
        // whose response was lost.
        const keepsProperties = async (seen: Seen) =>
          properties?.headers === undefined ||
          hasGivenTime(mtime, seen) ||
          (await this.#ufs.clientPropertiesOf?.(path, "file")) === undefined;
        const losesNothing = async (seen: Seen) =>
          (await keepsProperties(seen)) && isIdentical(seen);
        expected = await this.#conditionToReplace(path, base, losesNothing, size);
      }
      if (expected === false) return occupied(path);
      const changedRights = () => this.#changedRights(action, expected);
      const changed = await changedRights();
      if (changed !== undefined) return otherRights(path, changed);
      readObject = await this.#checks.readerIfTouched(layout.ufs, { path, found: expected });
      let copied: readonly ByteRange[] = [];
      // An upload can take hours. If somebody runs chmod on the old file in the UFS meanwhile, the new
      // file would undo that. So the rights are checked again after the last chunk.
      async function* checkedBytes(): AsyncIterable<Uint8Array> {
        let takenBytes = 0;
        for await (const chunk of bytes(copied)) {
          takenBytes += chunk.length;
          yield chunk;
          // Report whole MiB. Otherwise the stuck upload of a small file would seem to advance
          // whenever another worker tries it.
          onProgress?.(Math.floor(takenBytes / 2 ** 20));
        }
        if ((await changedRights()) !== undefined) throw conflictError(`Cannot write "${path}"`);
      }
      const { written, onWritten } = storeTime();
      const keeps = replacedSource(layout, path);
      const options = {
        size,
        contentId: action.contentId,
        expected,
        onWritten,
        checkReplaced,
        clientProperties: properties,
        attributes: { ...wanted, mtime },
        retainAt: await this.#pathToRetainAt(action),
        keeps,
        isEdit: isEdit(action),
        // A new file does not inherit the extended attributes of a deleted one.
        ...(base?.isDeleted && capabilitiesOf(this.#ufs).isHostDirectory && { properties: {} }),
        unchanged: {
          ranges: keeps === undefined || readObject ? [] : unchangedRanges(layout),
          omit: (ranges: readonly ByteRange[]) => void (copied = ranges),
        },
        holeBytes: () => holeBytesOf(layout, signal),
        ...this.#attempt,
      };
      const [ufs, checks] = [this.#ufs, this.#checks];
      const write = async () => {
        assertConditional(base, options.expected);
        const fingerprint = await ufs.write(path, checkedBytes(), options);
        return { fingerprint, ...written };
      };
      const uploaded = await uploadOnce({ ufs, checks }, action, expected, write);
      const { fingerprint } = uploaded;
      const rights = await checks.storedRights({ path, kind: "file" }, wanted, fingerprint);
      const stored = { ...uploaded, size, mtime };
      if (readObject === undefined) return { fingerprint, stored, rights };
      // The cached pages of the old file pass to the new one, whose bytes they may not be.
      const marked = withChangeTimeOf(layout.ufs!.fingerprint, fingerprint) ?? fingerprint;
      return { fingerprint: marked, stored, rights };
    } catch (thrown) {
      if (replacedRights !== undefined) return otherRights(path, replacedRights);
      if (readError === undefined || signal.aborted) throw thrown;
      return { readError };
    }
  }

  /** Returns a file's rights if a copy to another layer may have made the worker its owner. */
  async #afterCopy(path: string): Promise<Outcome> {
    const seen = await this.#checks.statTarget(path);
    return seen !== undefined && hasWorkersOwner(seen) ? { rights: pickRights(seen) } : {};
  }

  /** Returns the rights of the file that an upload replaces, if they were changed outside Weir. */
  async #changedRights(action: ActionOf<"persist">, found: Expected): Promise<Rights | undefined> {
    const { object, rights } = action.base ?? {};
    const isBase =
      typeof found === "string" && contentPart(found) === contentPart(object?.fingerprint ?? "");
    if (!isBase || hasRightsInMetadata(this.#ufs)) return undefined;
    const seen = await this.#checks.statInSameLayer(action.path, found);
    requireMetadata(this.#ufs, action.path, seen);
    return seen && outsideRights(seen, rights, action.rights);
  }

  /**
   * Returns the fingerprint for a conditional delete of `path`, or undefined for an unconditional
   * one. If the path has no object that Weir may delete, returns the delete's final result instead.
   */
  async #conditionToDelete(
    path: string,
    base: BaseVersion | undefined,
  ): Promise<string | undefined | FileDeleteResult> {
    if (base === undefined) return undefined;
    const known = base.object?.fingerprint;
    const mayBeAlias = base.copyOf !== undefined && capabilitiesOf(this.#ufs).isHostDirectory;
    if ((base.target ?? base.observed) === undefined && base.uploads.length === 0 && !mayBeAlias)
      return known ?? { movedToUnlinkedPath: false };
    const seen = await this.#checks.statSourceWithMetadata(path, base);
    if (seen === undefined) return known ?? { movedToUnlinkedPath: false };
    if (await this.#checks.isOurs(seen, base)) return seen.fingerprint;
    return known ?? { movedToUnlinkedPath: false, isChanged: true };
  }

  async #delete(action: ActionOf<"delete">): Promise<Outcome> {
    const { path, of, base, unlinked, keepsMarker, directory } = action;
    if (of !== "file") {
      if (isReplaced(directory, directory && (await this.#ufs.stat(path)))) return skipped;
      if (keepsMarker === true && (await this.#checks.hasMarker(path))) return skipped;
      await this.#ufs.delete(path, { of, ...this.#attempt });
      // If the directory still exists, it contains files written outside Weir. Report the delete as
      // skipped.
      return (await this.#ufs.stat(path)) === undefined ? {} : skipped;
    }
    const fingerprint = await this.#conditionToDelete(path, base);
    assertConditional(base, fingerprint);
    const end =
      typeof fingerprint === "object"
        ? fingerprint
        : await this.#ufs.delete(path, {
            of,
            fingerprint,
            unlinked,
            isExpectedTime: timeTestOf(base),
            ...this.#attempt,
          });
    return { movedToUnlinkedPath: end.movedToUnlinkedPath, ...(end.isChanged && skipped) };
  }

  async #deleteFiles({ files }: ActionOf<"deleteFiles">): Promise<Outcome> {
    const ends = new Map<number, FileDeleteResult>();
    const batch: (FileToRemove & { readonly op: number })[] = [];
    for (const { op, path, base, unlinked } of files) {
      const fingerprint = await this.#conditionToDelete(path, base);
      assertConditional(base, fingerprint);
      if (typeof fingerprint === "object") ends.set(op, fingerprint);
      else batch.push({ op, path, fingerprint, unlinked, isExpectedTime: timeTestOf(base) });
    }
    const done = await this.#ufs.deleteFiles(batch, this.#attempt);
    for (const [i, { op }] of batch.entries()) ends.set(op, done[i]!);
    const ops = files.map(({ op }) => op);
    const failed = ops.flatMap((op) => {
      const { error } = ends.get(op)!;
      return error === undefined ? [] : [{ op, code: error.code, message: error.message }];
    });
    const movedToUnlinkedPath = ops.filter((op) => ends.get(op)!.movedToUnlinkedPath);
    return {
      files: { movedToUnlinkedPath, failed, skipped: ops.filter((op) => ends.get(op)!.isChanged) },
    };
  }

  /**
   * Moves the source if it is Weir's. Otherwise the target decides: if it has Weir's object, an earlier
   * attempt has moved it. If not, the source was replaced or deleted outside, and the rename is skipped.
   */
  async #renameFile(action: ActionOf<"rename">, actsFirst: boolean): Promise<Outcome> {
    const { from, to, unlinked, base, targetBase } = action;
    const [ufs, checks] = [this.#ufs, this.#checks];
    const replacedProperties = action.replacedProperties && portableOf(action.replacedProperties);
    const options = { of: "file", unlinked, replacedProperties, ...this.#attempt } as const;
    const isOurs = async (seen: Seen) => base === undefined || (await checks.isOurs(seen, base));
    const source = await checks.statSourceWithMetadata(
      from,
      base,
      actsFirst ? "toChange" : undefined,
    );
    if (source !== undefined && (await isOurs(source))) {
      const expected = actsFirst
        ? (targetBase?.object?.fingerprint ?? null)
        : await this.#conditionToReplace(to, targetBase, (seen) =>
            checks.isCopyByWeir(seen, source),
          );
      if (expected === false) return occupied(to);
      const { fingerprint, head } = source;
      // The rename stands for the removal of a primary link, and must not bring back the next link, which
      // another program has removed.
      if (expected === null && isNextLink(source, action)) {
        const end = await ufs.delete(from, { of: "file", fingerprint, ...this.#attempt });
        return end.isChanged === true ? skipped : { stored: versionOf(source) };
      }
      const isCurrent =
        action.fingerprint === fingerprint &&
        base?.object?.fingerprint === fingerprint &&
        !isRewritten(source, base);
      const conditions = { expected, source: fingerprint, isSourceTime: timeTestOf(base) };
      const { written, onWritten } = storeTime();
      assertConditional(targetBase, conditions.expected);
      const done = await ufs.rename(from, to, {
        ...options,
        ...conditions,
        head,
        isCurrent,
        onWritten,
      });
      const moved = await this.#afterRename(action, { ...source, ...written });
      return {
        ...done,
        ...moved,
        fingerprint: keepingTouch({ known: action.fingerprint, seen: source }, moved.fingerprint),
      };
    }
    const target = await checks.statWithMetadata(to);
    if (target === undefined || !(await isOurs(target))) return skipped;
    // An earlier attempt already renamed the file. Finish any cleanup that it left undone.
    const done =
      source === undefined
        ? await ufs.rename(from, to, { ...options, source: null })
        : {
            movedToUnlinkedPath:
              unlinked !== undefined && (await ufs.stat(unlinked.path)) !== undefined,
          };
    return { ...done, ...(await this.#afterRename(action, withExpectedTimes(target, base))) };
  }

  /** Returns the file's new fingerprint: a rename can change its ctime or its union mount layer. */
  async #afterRename(
    { to, fingerprint: known, base }: ActionOf<"rename">,
    moved: Seen,
  ): Promise<Outcome> {
    const ufs = this.#ufs;
    // The copy has kept the rights from an outside chmod. Without its time, the next sync reads them.
    const hasOtherRights = outsideRights(moved, base?.rights, {}) !== undefined;
    // An alias may have any content, which must not pass for the version that it had.
    const stored = isAliasOf(moved, base)
      ? base?.object
      : versionOf(hasOtherRights ? { ...moved, writtenSec: undefined } : moved);
    if (ufs instanceof UnionFileSystem) {
      return {
        stored,
        fingerprint: known && (await ufs.currentFingerprintOf(to, known)),
        ...(!hasWorkersOwner(moved) && (await this.#afterCopy(to))),
      };
    }
    const stat = capabilitiesOf(ufs).hasCtimeFingerprint ? await ufs.stat(to) : undefined;
    return { stored, fingerprint: stat?.kind === "file" ? stat.fingerprint : undefined };
  }

  /** Renames a directory, including any files that were created in it outside Weir. */
  async #renameDirectory(action: ActionOf<"rename">): Promise<Outcome> {
    const { from, to, directory, remaining, commitMarkers } = action;
    const control = this.#attempt;
    const rename = { from, to, commitMarkers };
    if (remaining !== undefined)
      return { obstacle: await moveRemaining(this.#ufs, { ...rename, remaining }, control) };
    const checks = this.#checks;
    const [source, target] = await Promise.all([checks.stat(from), checks.stat(to)]);
    if ((source ?? target)?.kind !== "directory") return skipped;
    // If Weir's directory is at the target, an earlier attempt has moved it.
    if (isReplaced(directory, source))
      return target?.directoryId === directory?.base.directoryId ? {} : skipped;
    if (source && target && (await checks.wouldOverwrite(source, target))) return occupied(to);
    const obstacle = await moveDirectory(this.#ufs, rename, control);
    return obstacle === undefined ? {} : { obstacle };
  }

  /** Changes the properties of an object or marker, unless another program has replaced it. */
  async #setProperties({ path, properties, base }: ActionOf<"setProperties">): Promise<Outcome> {
    const seen = await (base ? this.#checks.statFileToChange(path, base) : this.#checks.stat(path));
    const of = base === undefined ? "directory" : "file";
    if (seen?.kind !== of || (base && !(await this.#checks.isOurs(seen, base)))) return skipped;
    const writtenSec = await this.#ufs.setClientProperties?.(path, properties, {
      of,
      ...this.#attempt,
    });
    // New properties can take a copy, which has a new time. Record it, or a later delete would take
    // the copy for another program's object. If the object already was one, leave it unrecorded.
    if (writtenSec === undefined || isRewritten(seen, base)) return {};
    return { stored: versionOf({ ...seen, writtenSec }) };
  }

  /** Creates or deletes a directory's marker. Its prefix may have no objects yet, or no longer. */
  async #setMarker(action: ActionOf<"setAttributes">): Promise<Outcome> {
    const { path, rights, mtime, hasMarker } = action;
    const attributes = { ...rights, mtime, hasMarker };
    const seen = await this.#checks.stat(path);
    if (seen === undefined) await this.#ufs.mkdir(path, attributes, this.#attempt);
    else if (seen.kind !== "directory") return skipped;
    else {
      const changed = outsideRights(seen, action.baseRights, rights);
      if (changed !== undefined) return otherRights(path, changed);
      const changes = hasMarker === true ? attributes : { hasMarker: false };
      await this.#ufs.setAttributes(path, changes, this.#attempt);
    }
    if (hasMarker !== true) return {};
    const wanted = afterChange(seen ?? defaultDirectory, rights);
    return { rights: await this.#checks.storedRights({ path, kind: "directory" }, wanted) };
  }

  /**
   * Sets the mode, owner and mtime of a UFS entry, unless another program has replaced it or
   * changed its rights.
   */
  async #setAttributes(action: ActionOf<"setAttributes">): Promise<Outcome> {
    const { path, base, rights: patch } = action;
    const seen = await (base
      ? this.#checks.statFileToChange(path, base)
      : this.#checks.statDirectory(path));
    if (seen === undefined) return skipped;
    // A mount without attributes has nothing to change, so an unreadable object need not fail.
    if (seen.lacksMetadata && seen.hasDefaultRights === true && hasRightsInMetadata(this.#ufs))
      return {};
    requireMetadata(this.#ufs, path, seen);
    // `touch f; rm f` queues this update and a delete. Another program then writes the same bytes to
    // `f`, so only its time tells that object (`isLater`) from Weir's. If the update gave it Weir's
    // mtime, or reported its time as the new base version, the delete would destroy it. An object
    // that already has the wanted mtime is no such object: an earlier attempt has changed it.
    const isRetried = action.mtime !== undefined && hasGivenTime(action.mtime, seen);
    const isLater = !isRetried && isRewritten(seen, base);
    const mtime = isLater ? undefined : action.mtime;
    const isOurs =
      base === undefined
        ? seen.kind === "directory"
        : (await this.#checks.isOurs(seen, base)) ||
          (await this.#checks.isRetimed(seen, base, { ...patch, mtime: action.mtime }));
    if (!isOurs) return this.#setRightsOfWritten(action, seen);
    // An upload with new rights may have succeeded without its result being recorded. `baseRights`
    // then describe the object that it replaced, and a difference from them is no outside change.
    const isBase =
      !base?.uploads.length ||
      contentPart(seen.fingerprint) === contentPart(base.object?.fingerprint ?? "");
    const changed = isBase ? outsideRights(seen, action.baseRights, patch) : undefined;
    if (changed !== undefined) return otherRights(path, changed);
    const { written, onWritten } = storeTime();
    const options = {
      ...this.#attempt,
      expected: base && seen.fingerprint,
      head: seen.head,
      onWritten,
    };
    const hasMarker = (!capabilitiesOf(this.#ufs).hasDirectories && seen.hasMarker) || undefined;
    const changedTo = await this.#ufs.setAttributes(path, { ...patch, mtime, hasMarker }, options);
    // If the entry had these attributes already, an earlier attempt may have changed its ctime.
    const isDone =
      (isRetried || action.mtime === undefined) &&
      areSameRights(seen, afterChange(seen, patch)) &&
      appliedChanges(patch.xattrs, seen.xattrs).length === (patch.xattrs?.length ?? 0);
    const known = isDone ? undefined : base?.object?.fingerprint;
    const fingerprint = keepingTouch({ known, seen }, changedTo);
    // A mount without attributes changes nothing, and returns no fingerprint.
    const isIgnored = changedTo === undefined && mayIgnoreAttributes(this.#ufs);
    const now = isLater
      ? withExpectedTimes(seen, base)
      : { ...seen, ...written, ...(mtime && !isIgnored && { mtime }) };
    const stored = versionOf({ ...now, fingerprint: changedTo ?? seen.fingerprint });
    const marker = hasMarker && markerTime(written);
    if (!changesRights(patch) && patch.xattrs === undefined) {
      const { baseRights: rights } = action;
      const hasBaseRights = marker && rights && areSameRights(rights, seen);
      return { fingerprint, stored, ...(hasBaseRights && { rights, ...marker }) };
    }
    const rights = await this.#checks.storedRights(
      { path, kind: seen.kind },
      { ...afterChange(seen, patch), xattrs: patch.xattrs },
      stored && changedTo,
    );
    return { fingerprint, stored, rights, ...marker };
  }

  /**
   * Gives a local file its new rights although another program has written to it. A log that is made
   * private would otherwise stay readable. The new content remains an outside change, with its own mtime.
   */
  async #setRightsOfWritten(action: ActionOf<"setAttributes">, seen: Seen): Promise<Outcome> {
    const { path, base, rights: patch } = action;
    const sameFileAs = base?.object?.fingerprint;
    if (sameFileAs === undefined || !areOfOneFile(sameFileAs, seen.fingerprint)) return skipped;
    if (!changesRights(patch) && patch.xattrs === undefined) return skipped;
    const changed = outsideRights(seen, action.baseRights, patch);
    if (changed !== undefined) return otherRights(path, changed);
    await this.#ufs.setAttributes(path, patch, { ...this.#attempt, sameFileAs });
    const wanted = { ...afterChange(seen, patch), xattrs: patch.xattrs };
    return { rights: await this.#checks.storedRights({ path, kind: seen.kind }, wanted) };
  }
}

/** Returns whether the upload is a new version of the file whose object is at its path. */
function isEdit({ base, layout, salvage, isConditional }: ActionOf<"persist">): boolean {
  if (base?.inode !== layout.status.inode || base.copyOf !== undefined) return false;
  return (base.isDeleted ?? base.observed ?? salvage ?? isConditional ?? false) === false;
}

/** Returns whether the target of a rename was a hard link of its source. */
function isNextLink(source: Seen, { base, targetBase }: ActionOf<"rename">): boolean {
  if (targetBase?.copyOf === undefined || targetBase.isDeleted === true) return false;
  return (
    targetBase.inode === base?.inode &&
    haveSameInode(targetBase.object?.fingerprint, source.fingerprint)
  );
}

/** A UFS call without a condition would replace or delete an object that was written outside Weir. */
function assertConditional(base: BaseVersion | undefined, condition: unknown): void {
  assert(base === undefined || condition !== undefined, "write-back ignores the base version");
}

/**
 * Returns the fingerprint to record after a rename or an attribute change of a file.
 *
 * Another program rewrites a local file and restores its mtime, so only the ctime shows that. Weir then
 * renames the file, which changes the ctime again. If Weir recorded that one, it would take its cached
 * blocks for the file's content forever.
 */
function keepingTouch(
  { known, seen }: { readonly known: string | undefined; readonly seen: Seen },
  after: string | undefined,
): string | undefined {
  const isTouched = known !== undefined && differInChangeTime(known, seen.fingerprint);
  return isTouched && after !== undefined ? withChangeTimeOf(known, after) : after;
}

function hasRightsInMetadata(ufs: UnderFileSystem): boolean {
  return capabilitiesOf(ufs).ownership === "metadata";
}

/** Returns whether the UFS, or one of its layers, can have the option `attributes=false`. */
function mayIgnoreAttributes(ufs: UnderFileSystem): boolean {
  return hasRightsInMetadata(ufs) || ufs instanceof UnionFileSystem;
}

/** Returns the callback for a write, and an object in which it leaves the store's time. */
function storeTime() {
  const written: { writtenSec?: number } = {};
  return { written, onWritten: (sec: number) => void (written.writtenSec = sec) };
}

/** Reports when a marker was written, so that a listing of its tree need not read it. */
function markerTime({ writtenSec }: { writtenSec?: number }): Outcome | undefined {
  return writtenSec === undefined ? undefined : { markerSec: writtenSec };
}

/** Returns whether the object's times show that it was written after the base version. */
function isRewritten(seen: Seen, base: BaseVersion | undefined): boolean {
  return base !== undefined && !isExpectedVersion(base, seen);
}

/**
 * Returns `seen` with the times of the base version, if another program has written the same bytes
 * again. With that object's own times in the base version, a queued delete would take it for Weir's.
 */
function withExpectedTimes(seen: Seen, base: BaseVersion | undefined): Seen {
  if (!isRewritten(seen, base)) return seen;
  const { mtime = { sec: 0, nsec: 0 }, writtenSec } = base?.object ?? {};
  return { ...seen, mtime, writtenSec };
}

function timeTestOf(base: BaseVersion | undefined): TimeTest | undefined {
  return base && ((object) => isExpectedVersion(base, object));
}

/** In a task, a mode without ACLs means that there are none. A UFS would keep those it has. */
function withExplicitAcls(action: UfsAction): UfsAction {
  if (!("rights" in action) || action.rights.mode === undefined) return action;
  return { ...action, rights: { ...action.rights, acls: action.rights.acls ?? {} } } as UfsAction;
}

function occupied(path: string): Outcome {
  return { obstacle: { reason: "occupied", path } };
}

function otherRights(path: string, rights: Rights): Outcome {
  return { obstacle: { reason: "otherRights", path, rights } };
}

function versionOf(seen: Seen): ObjectVersion | undefined {
  return seen.kind === "directory" || seen.kind === "symlink" ? undefined : pickVersion(seen);
}

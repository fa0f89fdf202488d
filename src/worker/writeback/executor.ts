/**
 * Executes write-back operations on a UFS. Each changes only the version that the leader expects
 * (the base version), with a conditional request. Common operations on a bucket send that request
 * at once (act-first.ts). The others, and any whose condition fails, examine the object first.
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
import { isRefusal } from "../../lib/ufs-failures.ts";
import type { WriteId } from "../../lib/ids.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import {
  type BaseVersion,
  type ObjectVersion,
  refusedNameCodes,
} from "../../rpc/protocol/conflicts.ts";
import { type FileLayout, replacedSource } from "../../rpc/protocol/namespace.ts";
import type { TaskResult, UfsAction } from "../../rpc/protocol/tasks.ts";
import { contentPart } from "../../ufs/local/stat.ts";
import {
  defaultDirectory,
  type Expected,
  type FileDeleteResult,
  type FileToRemove,
  type OperationControl,
  type TimeTest,
  type UfsAttributes,
  type UnderFileSystem,
} from "../../ufs/types.ts";
import { UnionFileSystem } from "../../ufs/union/union.ts";
import { mayActFirst } from "./act-first.ts";
import { BaseChecks, type Seen } from "./base-checks.ts";
import { portableOf } from "../../ufs/object-store/client-properties.ts";
import { afterChange, hasWorkersOwner, outsideRights } from "./rights-checks.ts";
import {
  areSameRights,
  changesRights,
  patchRights,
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
   * cannot be read are returned as zeros instead of failing the read.
   */
  readonly readFile: (
    layout: FileLayout,
    signal: AbortSignal,
    lost?: WriteId,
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
        // These can hide a conflict. Unlike an upload's, the next attempt would act first again.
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
        // A conflict name for the directory would separate it from the files that have arrived.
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
        return { rights: await this.#checks.storedRights(path, wanted), ...markerTime(written) };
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
            attributes && (await this.#checks.storedRights(path, { ...attributes, mode: 0o777 })),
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
    // A user can imitate the size and mtime of a private file, and must not get its content.
    if (seen?.kind !== "file" || seen.uid !== uid) return {};
    if (!(await checks.isOurs(seen, wanted)) || (await checks.isOurs(seen, others))) return {};
    return { fingerprint: seen.fingerprint, stored: versionOf(seen) };
  }

  /** A repeated upload must not retain the object of its first attempt over the original. */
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

  /** An upload omits tags that the UFS refuses, so that they cannot keep data from it. */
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

  async #persist(action: ActionOf<"persist">, actsFirst: boolean): Promise<Outcome> {
    const { layout, path } = action;
    const source = layout.ufs;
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
    async function* bytes(): AsyncIterable<Uint8Array> {
      try {
        yield* readFile(layout, signal, lost);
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
        // An earlier attempt may have succeeded. Equal bytes alone could be a competitor's.
        if (expected === false && seen && hasGivenTime(mtime, seen) && (await isIdentical(seen))) {
          const { fingerprint } = seen;
          return { fingerprint, stored: versionOf({ ...seen, mtime }), rights: pickRights(seen) };
        }
      } else {
        // A client's headers would replace those of another program's object. One with this
        // upload's mtime comes from a request whose response was lost.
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
      // An upload can take hours, and must not undo a chmod that was made meanwhile.
      async function* checkedBytes(): AsyncIterable<Uint8Array> {
        let takenBytes = 0;
        for await (const chunk of bytes()) {
          takenBytes += chunk.length;
          yield chunk;
          // Whole MiB, so that a small file does not advance just by being tried on another worker.
          onProgress?.(Math.floor(takenBytes / 2 ** 20));
        }
        if ((await changedRights()) !== undefined) throw conflictError(`Cannot write "${path}"`);
      }
      const { written, onWritten } = storeTime();
      const options = {
        size,
        contentId: action.contentId,
        expected,
        onWritten,
        clientProperties: properties,
        attributes: { ...wanted, mtime },
        retainAt: await this.#pathToRetainAt(action),
        keeps: replacedSource(layout, path),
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
      const rights = await checks.storedRights(path, wanted, fingerprint);
      return { fingerprint, stored: { ...uploaded, size, mtime }, rights };
    } catch (thrown) {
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
    if ((base.target ?? base.observed) === undefined && base.uploads.length === 0)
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
      return { ...done, ...(await this.#afterRename(action, { ...source, ...written })) };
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
    { to, fingerprint: known }: ActionOf<"rename">,
    moved: Seen,
  ): Promise<Outcome> {
    const ufs = this.#ufs;
    const stored = versionOf(moved);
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
    const { from, to, directory, remaining } = action;
    const control = this.#attempt;
    if (remaining !== undefined)
      return { obstacle: await moveRemaining(this.#ufs, { from, to, remaining }, control) };
    const checks = this.#checks;
    const [source, target] = await Promise.all([checks.stat(from), checks.stat(to)]);
    if ((source ?? target)?.kind !== "directory") return skipped;
    // If Weir's directory is at the target, an earlier attempt has moved it.
    if (isReplaced(directory, source))
      return target?.directoryId === directory?.base.directoryId ? {} : skipped;
    if (source && target && (await checks.wouldOverwrite(source, target))) return occupied(to);
    const obstacle = await moveDirectory(this.#ufs, { from, to }, control);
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
    // The change can give the object a new time, which a delete that follows must know.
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
    return { rights: await this.#checks.storedRights(path, wanted) };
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
    // A later object keeps its time, and Weir must not learn it: a delete that follows spares it.
    const isRetried = action.mtime !== undefined && hasGivenTime(action.mtime, seen);
    const isLater = !isRetried && isRewritten(seen, base);
    const mtime = isLater ? undefined : action.mtime;
    const isOurs =
      base === undefined
        ? seen.kind === "directory"
        : (await this.#checks.isOurs(seen, base)) ||
          (await this.#checks.isRetimed(seen, base, { ...patch, mtime: action.mtime }));
    if (!isOurs) return skipped;
    // After an upload of unknown outcome, the base rights may be those of the previous object.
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
    const fingerprint =
      seen.hasHardLinks && mtime !== undefined
        ? await this.#replaceWithCopy(seen, { ...patchRights(seen, patch), mtime })
        : await this.#ufs.setAttributes(path, { ...patch, mtime, hasMarker }, options);
    // A mount without attributes changes nothing, and returns no fingerprint.
    const isIgnored = fingerprint === undefined && mayIgnoreAttributes(this.#ufs);
    const now = isLater
      ? withExpectedTimes(seen, base)
      : { ...seen, ...written, ...(mtime && !isIgnored && { mtime }) };
    const stored = versionOf({ ...now, fingerprint: fingerprint ?? seen.fingerprint });
    const isCopied = seen.hasHardLinks === true && mtime !== undefined;
    const marker = hasMarker && markerTime(written);
    if (!changesRights(patch) && !isCopied) {
      const { baseRights: rights } = action;
      const hasBaseRights = marker && rights && areSameRights(rights, seen);
      return { fingerprint, stored, ...(hasBaseRights && { rights, ...marker }) };
    }
    const rights = await this.#checks.storedRights(
      path,
      afterChange(seen, patch),
      stored && fingerprint,
    );
    return { fingerprint, stored, rights, ...marker };
  }

  /**
   * Replaces a hard-linked UFS file with an independent copy that has the new attributes. Setting
   * its mtime in place would also change the other links, which Weir tracks as separate files and
   * would then consider modified by another program.
   */
  #replaceWithCopy(seen: Seen, attributes: UfsAttributes): Promise<string> {
    const { path, size, fingerprint } = seen;
    const range = { offset: 0, length: size, fingerprint, signal: this.#attempt.signal };
    return this.#ufs.write(path, this.#ufs.read(path, range), {
      size,
      expected: fingerprint,
      attributes,
      ...this.#attempt,
    });
  }
}

/** A UFS call without a condition would replace or delete an object that was written outside Weir. */
function assertConditional(base: BaseVersion | undefined, condition: unknown): void {
  assert(base === undefined || condition !== undefined, "write-back ignores the base version");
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

function isRewritten(seen: Seen, base: BaseVersion | undefined): boolean {
  return base !== undefined && !isExpectedVersion(base, seen);
}

/** Keeps the times of another program's object out of the base version, so that deletes spare it. */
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

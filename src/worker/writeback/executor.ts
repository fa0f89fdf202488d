/**
 * Executes write-back operations on a UFS. Each changes only the version that the leader expects
 * (the base version), with a conditional request. test/ecosystem/stores/minio-sequences.test.ts
 * lists the requests.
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
import { hasCode, WeirError } from "../../lib/errors.ts";
import { isRefusal } from "../../lib/ufs-failures.ts";
import { refusedNameCodes } from "../../rpc/protocol/conflicts.ts";
import type { UfsAction } from "../../rpc/protocol/worker/ufs-actions.ts";
import type { UnderFileSystem } from "../../ufs/types.ts";
import { layeringOf } from "../../ufs/layering.ts";
import { mayActFirst } from "./act-first.ts";
import { BaseChecks } from "./base-checks.ts";
import { mayHideRewrite } from "./change-times.ts";
import type { Rights } from "../../rpc/inode-rules/rights.ts";
import { restoreParents, createdPathOf } from "./parents.ts";
import {
  type ActionContext,
  type Attempt,
  type FileSources,
  type Outcome,
  markerTime,
  occupied,
  storeTime,
} from "./actions.ts";
import { assertConditional, timeTestOf } from "./found-versions.ts";
import { setAttributes, setMarker, setProperties } from "./attribute-updates.ts";
import { createMarker, deleteConditionally, trashConditionally } from "./conditional-writes.ts";
import { deleteEntry, deleteFiles } from "./deletes.ts";
import { afterCopy, renameDirectory, renameFile } from "./renames.ts";
import { restore } from "./restores.ts";
import { findUpload, persist } from "./uploads.ts";

/**
 * Maximum attempts of an action that fails with `Conflict`. A conflict need not be an outside
 * change: a resent request can conflict with its own first attempt.
 */
const maxRounds = 3;

export class WritebackExecutor {
  readonly #context: ActionContext;

  constructor(ufs: UnderFileSystem, files: FileSources, attempt: Attempt) {
    this.#context = { ufs, checks: new BaseChecks(ufs, attempt), attempt, files };
  }

  /**
   * Executes one action. A conflict with a change made outside Weir is reported in the result.
   * `parents` are the rights for missing directories above the target, nearest first.
   * @throws WeirError from the UFS or from reading the file
   */
  async perform(action: UfsAction, parents: readonly Rights[] = []): Promise<Outcome> {
    const { ufs, checks, attempt } = this.#context;
    for (let round = mayActFirst(ufs, action) ? 0 : 1; ; round++) {
      attempt.signal.throwIfAborted();
      attempt.permit?.();
      try {
        await restoreParents(ufs, action, parents, attempt);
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
          const refused = await checks.refusedPath(action.to);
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
    const path = createdPathOf(action);
    const isTaken = hasCode(thrown, "AlreadyExists", "NotEmpty");
    if (path === undefined || (!isTaken && !hasCode(thrown, "NotDirectory"))) return;
    return (await this.#context.checks.blockedParent(path)) ?? (isTaken ? path : undefined);
  }

  async #perform(action: UfsAction, actsFirst: boolean): Promise<Outcome> {
    const context = this.#context;
    const { ufs, checks, attempt } = context;
    switch (action.kind) {
      case "persist":
        return persist(context, action, actsFirst);
      case "restore":
        return restore(context, action, actsFirst);
      case "findUpload":
        return findUpload(context, action);
      case "forgetReplaced":
        await ufs.forgetReplaced(action.path, action.fingerprint);
        return {};
      case "delete":
        return (action.isConditional ? deleteConditionally : deleteEntry)(context, action);
      case "deleteFiles":
        return deleteFiles(context, action);
      case "rename":
        if (action.isConditional === true) return trashConditionally(context, action);
        return action.of === "directory"
          ? renameDirectory(context, action)
          : renameFile(context, action, actsFirst);
      case "mkdir": {
        if (action.isConditional === true) return createMarker(context, action);
        const { path, rights: wanted, mtime, hasMarker, isExclusive } = action;
        if (!actsFirst && (await checks.isOthersDirectory(path, wanted, isExclusive)))
          return occupied(path);
        const { written, onWritten } = storeTime();
        const control = { ...attempt, onWritten, ...(actsFirst && { expected: null }) };
        await ufs.mkdir(path, { ...wanted, mtime, hasMarker }, control);
        const stored = await checks.storedRights({ path, kind: "directory" }, wanted);
        return { rights: stored, ...markerTime(written) };
      }
      case "symlink": {
        const { path, target, base, attributes } = action;
        const expected = await checks.conditionToReplace(
          path,
          base,
          (seen) => seen.target === target && checks.mayBelongTo(seen, attributes?.uid),
        );
        if (expected === false) return occupied(path);
        assertConditional(base, expected);
        await ufs.symlink(path, target, { ...attempt, expected, attributes });
        return {
          rights:
            attributes &&
            (await checks.storedRights({ path, kind: "symlink" }, { ...attributes, mode: 0o777 })),
        };
      }
      case "migrate": {
        const { path, from, to, keep, fingerprint, properties: clientProperties } = action;
        // The copy of a rewritten local file would pass for the base version.
        const seen = action.base?.hasLatestCtime && (await checks.stat(path));
        if (seen && (await mayHideRewrite(context, seen, action.base)))
          throw new WeirError("Stale", `Cannot move "${path}": it was changed outside Weir`);
        return {
          fingerprint: await layeringOf(ufs).relocate(path, {
            from,
            to,
            keep,
            fingerprint,
            isSourceTime: timeTestOf(action.base),
            original: action.base?.object,
            clientProperties,
            ...attempt,
          }),
          ...(await afterCopy(context, path)),
        };
      }
      case "setAttributes":
        return action.hasMarker === undefined
          ? setAttributes(context, action)
          : setMarker(context, action);
      case "setProperties":
        return setProperties(context, action);
    }
  }
}

/** In a task, a mode without ACLs means that there are none. A UFS would keep those it has. */
function withExplicitAcls(action: UfsAction): UfsAction {
  if (!("rights" in action) || action.rights.mode === undefined) return action;
  return { ...action, rights: { ...action.rights, acls: action.rights.acls ?? {} } } as UfsAction;
}

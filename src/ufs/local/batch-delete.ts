/** Deletes many local files, opening and syncing each directory only once. */
import { toWeirError, type WeirError } from "../../lib/errors.ts";
import type { Anchor } from "./anchor.ts";
import { requireNoBatchError } from "../batch-delete.ts";
import {
  type LocalChanges,
  lstatIfAny,
  type PutAway,
  unlinkOrRetain,
  ignoreMissingPath,
  createUnlinkedDirectory,
} from "./removal.ts";
import { systemCode, tryIfPermitted } from "./hidden-writes.ts";
import { replacedName, splitPath } from "../paths.ts";
import type { FileDeleteResult, FileToRemove, OperationControl } from "../types.ts";
import { syncPath } from "../../lib/os/file-io.ts";

/**
 * Minimum number of files in one directory for which using a helper thread is worth its overhead.
 */
const minFilesPerStep = 4;

/** Deletes the files. `validate` checks a path and returns the prefix for its error messages. */
export async function removeFiles(
  changes: LocalChanges,
  files: readonly FileToRemove[],
  control: OperationControl,
  validate: (path: string) => string,
): Promise<readonly FileDeleteResult[]> {
  const retained = files.find(({ unlinked }) => unlinked !== undefined)?.unlinked;
  const unlinkedDir = retained && splitPath(retained.path).parent;
  const must = files.some(({ unlinked }) => unlinked?.must === true);
  const results =
    unlinkedDir !== undefined &&
    (await tryIfPermitted(() => createUnlinkedDirectory(changes, unlinkedDir), { must }))
      ? await changes.changing(unlinkedDir, (anchor) =>
          removeAll(changes, { files, validate, unlinkedDir: anchor }, control),
        )
      : await removeAll(changes, { files, validate, unlinkedDir: undefined }, control);
  return requireNoBatchError(results);
}

interface Batch {
  readonly files: readonly FileToRemove[];
  readonly validate: (path: string) => string;
  /** The hidden directory to which deleted files are moved while clients still have them open. */
  readonly unlinkedDir: Anchor | undefined;
}

interface RemovalContext extends Omit<Batch, "files"> {
  readonly control: OperationControl;
  /**
   * True if the file can be deleted without first handling a retained previous version (see
   * `unlinkOrRetain`).
   */
  readonly isDirect: boolean;
}

async function removeAll(
  changes: LocalChanges,
  { files, validate, unlinkedDir }: Batch,
  control: OperationControl,
): Promise<readonly FileDeleteResult[]> {
  const errors = new Map<FileToRemove, WeirError | "changed">();
  const moved = new Set<string>();
  const directories = Map.groupBy(files, ({ path }) => splitPath(path).parent);
  for (const [directory, group] of directories) {
    const removal = changes.changing(directory, async (anchor) => {
      const previous = group.map(({ path }) =>
        anchor.child(replacedName(splitPath(path).name)).toString("latin1"),
      );
      const absent =
        group.length < minFilesPerStep ? [] : await changes.threads.run("areAbsent", previous);
      for (const [i, file] of group.entries()) {
        const context = { validate, unlinkedDir, control, isDirect: absent[i] === true };
        const error = await removeOne(anchor, file, context, moved);
        if (error !== undefined) errors.set(file, error);
      }
      if (unlinkedDir !== undefined) await syncPath(unlinkedDir.self);
      await syncPath(anchor.self);
    });
    await ignoreMissingPath(() => removal).catch((thrown: unknown) => {
      for (const file of group) errors.set(file, toWeirError(thrown, changes.operation));
    });
  }
  const results: FileDeleteResult[] = [];
  for (const file of files) {
    const error = errors.get(file);
    const retained = file.unlinked && unlinkedDir?.child(splitPath(file.unlinked.path).name);
    // Look for the file in the hidden directory even if this call did not move it there. An earlier
    // attempt, whose response was lost, may have done so.
    const movedToUnlinkedPath =
      retained !== undefined &&
      ((error === undefined && moved.has(file.path)) || (await lstatIfAny(retained)) !== undefined);
    if (error === "changed") results.push({ movedToUnlinkedPath, isChanged: true });
    else
      results.push(
        error === undefined ? { movedToUnlinkedPath } : { movedToUnlinkedPath: false, error },
      );
  }
  return results;
}

/**
 * Deletes one file. Returns undefined on success, or the reason why the file remains. A file that
 * it moves to the hidden directory is added to `moved`.
 */
async function removeOne(
  anchor: Anchor,
  removal: FileToRemove,
  { validate, unlinkedDir, control, isDirect }: RemovalContext,
  moved: Set<string>,
): Promise<WeirError | "changed" | undefined> {
  const { path, fingerprint, unlinked } = removal;
  const { name } = splitPath(path);
  const retained = unlinked && unlinkedDir?.child(splitPath(unlinked.path).name);
  let isKept = false;
  const keep =
    retained &&
    (async (put: PutAway) => (isKept = await tryIfPermitted(() => put(retained), unlinked)));
  let operation = `Cannot delete "${path}"`;
  try {
    operation = validate(path);
    const file = { ...removal, anchor, keep, isDirect };
    const isRemoved = await unlinkOrRetain(file, control, operation);
    if (isRemoved && isKept) moved.add(path);
    return isRemoved || fingerprint === undefined ? undefined : "changed";
  } catch (thrown) {
    const isGone =
      systemCode(thrown) === "ENOENT" && (await lstatIfAny(anchor.child(name))) === undefined;
    return isGone ? undefined : toWeirError(thrown, operation);
  }
}

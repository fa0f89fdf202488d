/**
 * Prepares a directory rename on a union mount by copying the whole tree into the layer that
 * receives writes, like copy-up in overlayfs.
 *
 * Invariant: each file stays visible at its path and readable by its old fingerprint, because
 * readers use the source path until the rename completes.
 */
import { hasCode } from "../../lib/errors.ts";
import { rightsOf } from "../permissions.ts";
import type { Move, OperationControl, UnderFileSystem } from "../types.ts";
import { parseUnionFingerprint } from "./fingerprints.ts";
import type { UnionLayers, VisibleEntry } from "./layers.ts";
import { entryPages } from "../entry-pages.ts";

/**
 * Page size for listing the directory being moved. It is large because a local UFS reads the whole
 * directory for every page.
 */
export const movedAtOnce = 5000;

interface CopyUpContext {
  readonly union: Pick<UnderFileSystem, "list">;
  readonly layers: UnionLayers;
  readonly control: OperationControl;
  readonly operation: string;
  readonly onDenied: Move["onDenied"];
}

/**
 * Moves a tree into the write layer and out of the other writable layers. Idempotent. Returns false
 * if a file could not be copied, and was passed to `onDenied`.
 */
export async function copyUpTree(
  context: CopyUpContext,
  path: string,
  found: VisibleEntry,
): Promise<boolean> {
  const { layers, control, onDenied } = context;
  const { write } = layers;
  if ((await layers.having(layers.others, path)).length === 0) return true;
  const { kind } = found.stat;
  if (kind === "directory") {
    await layers.closeDirectories(found, write, control);
    if (found.layer !== write) {
      await layers.makeParents(path, control);
      await write.ufs.mkdir(
        path,
        { ...rightsOf(found.stat), hasMarker: found.stat.hasMarker },
        control,
      );
    }
    if (found.contributing.some((layer) => layer !== write)) {
      // Repeat to pick up files that were added concurrently.
      let pass = await copyUpEntries(context, path, { isAgain: false });
      while (pass === "copied") pass = await copyUpEntries(context, path, { isAgain: true });
      // The steps below would hide the file that is still in another layer.
      if (pass === "denied") return false;
    }
    await layers.exposeWriteLayer(path, control);
  } else if (found.layer === write) await layers.repairProvenance(path, write, found.stat, control);
  else {
    try {
      await layers.copyUp(path, found, control);
    } catch (thrown) {
      if (onDenied === undefined || !hasCode(thrown, "PermissionDenied")) throw thrown;
      onDenied(path, thrown);
      return false;
    }
  }
  if (kind === "directory") await layers.hidden.dropEmptyDirectories(path, control);
  else {
    const stat = found.layer === write ? found.stat : await layers.statIn(write, path);
    if (stat) await layers.hidden.dropFiles(path, { path, layer: write, stat }, control);
  }
  // Remove the path's whiteout if it no longer hides anything. Otherwise it would be renamed with
  // the tree and never be cleaned up.
  if (layers.all[0] !== write) await layers.dropUnusedWhiteout(path, control);
  return true;
}

/**
 * Copies a directory's entries into the write layer, and returns whether any had to be copied. On a
 * repeat pass (`isAgain`), skips the entries that are already in that layer.
 */
async function copyUpEntries(
  context: CopyUpContext,
  directory: string,
  { isAgain }: { readonly isAgain: boolean },
): Promise<"copied" | "unchanged" | "denied"> {
  const { union, layers, control, operation } = context;
  let hasCopied = false;
  let isDenied = false;
  const options = { limit: movedAtOnce, signal: control.signal };
  for await (const page of entryPages(union, directory, options)) {
    for (const { name, fingerprint } of page.entries) {
      if (isAgain && parseUnionFingerprint(fingerprint).layer === layers.write.name) continue;
      const path = `${directory}/${name}`;
      const found = await layers.find(path, operation);
      if (found === undefined) continue;
      hasCopied ||= found.layer !== layers.write;
      if (!(await copyUpTree(context, path, found))) isDenied = true;
    }
  }
  return isDenied ? "denied" : hasCopied ? "copied" : "unchanged";
}

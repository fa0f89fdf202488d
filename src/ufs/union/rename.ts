/** Renames files and directory trees in the layers of a union. See invariant 2 in union.ts. */
import { commitsSiblings } from "../../lib/commit-markers.ts";
import { hasCode } from "../../lib/errors.ts";
import { cannotRename } from "../paths.ts";
import { rightsOf } from "../permissions.ts";
import type { Move, OperationControl, UnderFileSystem } from "../types.ts";
import { copyUpTree, movedAtOnce } from "./copy-up.ts";
import { type VisibleEntry, isRewritten, UnionLayers } from "./layers.ts";
import { dropMarksIn, dropProvenance, previousFingerprints, putProvenance } from "./whiteouts.ts";
import { controlOf } from "./control.ts";
import { UnionDeletes } from "./delete.ts";

export class UnionRenames {
  readonly #union: UnderFileSystem;
  readonly #layers: UnionLayers;
  readonly #deletes: UnionDeletes;

  constructor(union: UnderFileSystem, layers: UnionLayers, deletes: UnionDeletes) {
    this.#union = union;
    this.#layers = layers;
    this.#deletes = deletes;
  }

  /** Renames a visible file. The target's parent must exist in the write layer. */
  async moveFile(
    found: VisibleEntry,
    from: string,
    to: string,
    options: Move & OperationControl,
  ): Promise<{ movedToUnlinkedPath: boolean }> {
    const layers = this.#layers;
    const { write } = layers;
    const control = controlOf(options);
    const isWriteLayers = found.layer === write;
    const keepsSource = await isRewritten(found, from, options.isSourceTime);
    let own = found.stat.fingerprint;
    if (!isWriteLayers) {
      const copy = await layers.copyUp(from, found, control);
      own = copy ?? (await write.ufs.stat(from))?.fingerprint ?? own;
    }
    // Create the whiteout first, or the rename would expose other layers' entries.
    if (!keepsSource) await layers.hideOthers(from, control);
    if (isWriteLayers) await layers.repairProvenance(from, write, found.stat, control);
    const former = await previousFingerprints(write.ufs, from, own);
    if (former.length > 0) await putProvenance(write.ufs, to, { former, now: own }, control);
    const operation = cannotRename(this.#union, from, to);
    const target = await layers.findToReplace(to, operation);
    const expected = await layers.prepareWrite(
      to,
      { ...target, incoming: found.stat },
      options,
      operation,
    );
    await layers.hidden.recordReplaced(target.found, control);
    const moved = await write.ufs.rename(from, to, {
      ...options,
      expected,
      source: options.source && own,
      isSourceTime: isWriteLayers ? options.isSourceTime : undefined,
      replacedProperties:
        options.replacedProperties ?? (await layers.inheritedProperties(to, target)),
    });
    await (keepsSource ? layers.exposeWriteLayer(to, control) : this.endMove(from, to, options));
    return moved;
  }

  /** Makes the target visible and cleans up the source after a rename in the write layer. */
  async endMove(from: string, to: string, options: Move & OperationControl): Promise<void> {
    const layers = this.#layers;
    const control = controlOf(options);
    await layers.exposeWriteLayer(to, control);
    if (options.of === "directory") return;
    await dropProvenance(layers.write.ufs, from, control);
    const stat = await layers.statIn(layers.write, to);
    if (stat) await layers.hidden.dropFiles(from, { path: to, layer: layers.write, stat }, control);
  }

  /**
   * Makes way for a directory rename by deleting the target if it appears empty. Returns false if
   * it has entries, as it may after an interrupted rename.
   */
  async #clearTarget(to: string, control: OperationControl): Promise<boolean> {
    const layers = this.#layers;
    const { ufs } = layers.write;
    // Hide the target path in the other layers, or their entries would be merged into the renamed
    // directory.
    await layers.hideOthers(to, control);
    if ((await ufs.stat(to)) === undefined) return true;
    if ((await this.#union.list(to, { limit: 1 })).entries.length > 0) return false;
    await dropMarksIn(ufs, to, control);
    await ufs.delete(to, { of: "emptyDirectory", ...control });
    return true;
  }

  /**
   * Copies a directory tree into the write layer, then renames it there. The rename comes last,
   * because readers use the old path until the operation completes.
   */
  async moveTree(
    found: VisibleEntry,
    from: string,
    to: string,
    options: Move & OperationControl,
  ): Promise<void> {
    const layers = this.#layers;
    const control = controlOf(options);
    const operation = cannotRename(this.#union, from, to);
    const { expected, onDenied, keepsEqualTargets, commitMarkers } = options;
    const context = { union: this.#union, layers, control, operation, onDenied };
    const isCopiedUp = await copyUpTree(context, from, found);
    if (isCopiedUp) await layers.hideOthers(from, control);
    const isClear = await this.#clearTarget(to, control);
    const { ufs } = layers.write;
    if (isClear && isCopiedUp) {
      const move = {
        of: "directory",
        expected,
        onDenied,
        keepsEqualTargets,
        commitMarkers,
      } as const;
      await ufs.rename(from, to, { ...move, ...control });
      return;
    }
    const { stat } = found;
    if (isClear) await ufs.mkdir(to, { ...rightsOf(stat), hasMarker: stat.hasMarker }, control);
    await this.#mergeTree(found, from, to, options);
  }

  /**
   * Moves entries one by one into a non-empty directory. If this is interrupted, every entry is
   * still visible at its old or its new path.
   */
  async #mergeTree(
    found: VisibleEntry,
    from: string,
    to: string,
    options: Move & OperationControl,
  ): Promise<void> {
    const control = controlOf(options);
    await this.#layers.write.ufs.setAttributes(to, rightsOf(found.stat), control);
    const { keepsEqualTargets, commitMarkers } = options;
    const staying = new Set<string>();
    const moveEntry = async (name: string, kind: string) => {
      const of = kind === "directory" ? "directory" : "file";
      const onDenied: Move["onDenied"] =
        options.onDenied &&
        ((path, error) => {
          options.onDenied!(path, error);
          staying.add(name);
        });
      try {
        const move = { of, onDenied, keepsEqualTargets, commitMarkers, ...control } as const;
        await this.#union.rename(`${from}/${name}`, `${to}/${name}`, move);
      } catch (thrown) {
        if (!onDenied || of !== "file" || !hasCode(thrown, "PermissionDenied")) throw thrown;
        onDenied(`${from}/${name}`, thrown);
      }
    };
    /** The commit markers, which move after everything else, with their kinds. */
    const last = new Map<string, string>();
    for (let after: string | undefined; ;) {
      // Moved entries disappear from the listing, so repeat a page until only staying ones are left.
      const page = await this.#union.list(from, { after, limit: movedAtOnce });
      const left = page.entries.filter(({ name }) => !staying.has(name) && !last.has(name));
      if (left.length === 0 && page.last) break;
      if (left.length === 0) after = page.after;
      for (const { name, kind } of left) {
        if (commitsSiblings(name, commitMarkers)) last.set(name, kind);
        else await moveEntry(name, kind);
      }
    }
    for (const [name, kind] of last) await moveEntry(name, kind);
    await this.#deletes.deleteEmpty(from, control);
  }
}

/** Deletes files and empty directories from the layers of a union. See invariant 2 in union.ts. */
import { cannot } from "../paths.ts";
import type { FileDeleteResult, OperationControl, Removal, UnderFileSystem } from "../types.ts";
import type { UnionLayer } from "./fingerprints.ts";
import { type VisibleEntry, isRewritten, UnionLayers } from "./layers.ts";
import { dropMarksIn, dropProvenance, dropReplacedVersions } from "./whiteouts.ts";
import { controlOf } from "./control.ts";

type FileRemoval = Extract<Removal, { of: "file" }> & OperationControl;

export class UnionDeletes {
  readonly #union: UnderFileSystem;
  readonly #layers: UnionLayers;

  constructor(union: UnderFileSystem, layers: UnionLayers) {
    this.#union = union;
    this.#layers = layers;
  }

  async deleteFile(
    path: string,
    shownNow: VisibleEntry | undefined,
    options: FileRemoval,
  ): Promise<FileDeleteResult> {
    const { fingerprint, unlinked } = options;
    const control = controlOf(options);
    const layers = this.#layers;
    let found = shownNow;
    if (found?.stat.kind === "directory") return { movedToUnlinkedPath: false };
    if (found === undefined) {
      await this.#deleteMasked(path, options);
      return { movedToUnlinkedPath: await this.#isRetained(unlinked?.path) };
    }
    if (fingerprint !== undefined) {
      await layers.repairProvenance(path, found.layer, found.stat, control);
      const isKnown = await layers.isKnownAs(path, fingerprint, found.layer, found.stat);
      const isTouched =
        options.isExact === true &&
        !(await layers.isUntouched(path, fingerprint, found.layer, found.stat));
      if (!isKnown || isTouched || (await isRewritten(found, path, options.isExpectedTime)))
        return { movedToUnlinkedPath: false, isChanged: true };
    }
    if (unlinked?.must === true && found.layer.ufs.readOnly && found.stat.kind === "file") {
      // Clients that have the file open need a hidden copy of it, which a read-only layer cannot
      // store. Copy the file to the write layer first.
      await layers.copyUp(path, found, control);
      found = (await layers.find(path, cannot(this.#union, "delete", path))) ?? found;
    }
    const shown = { path, layer: found.layer, stat: found.stat };
    // Whiteouts do not hide files in the write layer, so one that the deleted file hides must go
    // first. Otherwise it would become visible.
    const hidden =
      found.layer === layers.write ? undefined : await layers.statIn(layers.write, path);
    if (hidden !== undefined) {
      const entry = { path, layer: layers.write, stat: hidden };
      const left = await layers.hidden.rescue(entry, shown, control);
      if (left) await layers.write.ufs.delete(path, { of: "file", fingerprint: left, ...control });
    }
    const having = await layers.having(layers.others, path);
    const how = { ...control, isUnconditional: fingerprint === undefined };
    const obsolete = new Map<UnionLayer, Partial<FileRemoval>>();
    for (const layer of having.filter((each) => each !== shown.layer && !each.ufs.readOnly)) {
      const stat = await layers.statIn(layer, path);
      if (stat && (await layers.hidden.isObsolete({ path, layer, stat }, shown, how)))
        obsolete.set(layer, { fingerprint: stat.fingerprint });
    }
    if (!shown.layer.ufs.readOnly)
      obsolete.set(shown.layer, { unlinked, fingerprint: shown.stat.fingerprint });
    if (having.some((layer) => !obsolete.has(layer))) await layers.addWhiteout(path, control);
    // Delete from the lowest priority up, so that no shadowed file becomes visible.
    let movedToUnlinkedPath = false;
    for (const layer of layers.all.toReversed()) {
      const removal = obsolete.get(layer);
      if (removal !== undefined) {
        const done = await layer.ufs.delete(path, { ...removal, of: "file", ...control });
        movedToUnlinkedPath ||= done.movedToUnlinkedPath;
      } else if (layer.ufs.readOnly || having.includes(layer)) continue;
      await dropProvenance(layer.ufs, path, control);
    }
    if (having.some((layer) => layer !== shown.layer))
      await dropReplacedVersions(layers.write.ufs, path, control);
    return { movedToUnlinkedPath };
  }

  /**
   * Finishes an interrupted delete that created the whiteout but did not remove the file. If
   * clients still have the file open, it is moved to a hidden path instead.
   */
  async #deleteMasked(path: string, options: FileRemoval): Promise<void> {
    const layers = this.#layers;
    if (options.fingerprint === undefined) return;
    for (const layer of layers.others) {
      const stat = layer.ufs.readOnly ? undefined : await layers.statIn(layer, path);
      if (stat?.kind !== "file") continue;
      if (!(await layers.isKnownAs(path, options.fingerprint, layer, stat))) continue;
      await layer.ufs.delete(path, { ...options, fingerprint: stat.fingerprint });
      await dropProvenance(layer.ufs, path, controlOf(options));
    }
  }

  async #isRetained(path: string | undefined): Promise<boolean> {
    if (path === undefined) return false;
    return (await this.#layers.having(this.#layers.all, path)).length > 0;
  }

  /**
   * Deletes a directory that appears empty. The directory gets a whiteout first, so that removing
   * the whiteouts inside it does not expose deleted files.
   */
  async deleteEmpty(path: string, options: OperationControl): Promise<void> {
    const control = controlOf(options);
    const layers = this.#layers;
    const { entries } = await this.#union.list(path, { limit: 1 });
    if (entries.length > 0) return;
    await layers.hideOthers(path, control);
    for (const { ufs } of [...layers.all].reverse()) {
      if (ufs.readOnly) continue;
      if (ufs === layers.write.ufs) await dropMarksIn(ufs, path, control);
      await ufs.delete(path, { of: "emptyDirectory", ...control });
    }
  }
}

/**
 * Decides what happens to a file or link that another layer's entry of the same name hides.
 *
 * A union of two existing stores can have unrelated files under one name, and a user who deletes or
 * moves the visible one has never seen the other. But Weir leaves hidden files behind too: an edit
 * goes to the write layer, and the old version stays in its own. Times cannot tell the two cases
 * apart, so a change records the versions that it replaces (whiteouts.ts).
 *
 * Invariant: a hidden file is destroyed only if it is *obsolete*, which means a duplicate of the
 * visible file or a recorded version. Any other stays behind a whiteout, or becomes `.NAME.hidden-N`
 * if it is in the way.
 */
import { copyName } from "../../lib/copy-names.ts";
import { undefinedOn } from "../../lib/errors.ts";
import { areSameBytes } from "../conditions.ts";
import { changeSecondsOf, secondsOf } from "../local/stat.ts";
import { joinPath, splitPath } from "../paths.ts";
import type { Expected, OperationControl } from "../types.ts";
import type { UfsStat } from "../entries.ts";
import { unionFingerprint, type UnionLayer } from "./fingerprints.ts";
import {
  dropProvenance,
  dropReplacedVersions,
  isCopyOfLatest,
  isSameContent,
  putReplacedVersions,
  replacedVersions,
} from "./whiteouts.ts";

export interface LayerEntry {
  readonly path: string;
  readonly layer: UnionLayer;
  readonly stat: UfsStat;
}

/** The parts of `UnionLayers` that are needed here. */
interface Layers {
  readonly all: readonly UnionLayer[];
  readonly others: readonly UnionLayer[];
  readonly write: UnionLayer;
  statIn(layer: UnionLayer, path: string): Promise<UfsStat | undefined>;
  having(candidates: readonly UnionLayer[], path: string): Promise<UnionLayer[]>;
  hasWhiteout(path: string): Promise<boolean>;
  isKnownAs(path: string, version: string, layer: UnionLayer, stat: UfsStat): Promise<boolean>;
  isUntouched(path: string, version: string, layer: UnionLayer, stat: UfsStat): Promise<boolean>;
}

/** The visible entry at a path, with the files and links that all layers have there. */
type Found = Omit<LayerEntry, "path"> & { readonly versions?: readonly LayerEntry[] };

export class HiddenFiles {
  readonly #layers: Layers;

  constructor(layers: Layers) {
    this.#layers = layers;
  }

  /**
   * Records the versions that a new file in the write layer is about to replace. The path's parent
   * must exist in that layer.
   */
  async recordReplaced(found: Found | undefined, control: OperationControl): Promise<void> {
    const { write } = this.#layers;
    const others = found?.versions?.filter(({ layer }) => layer !== write && !layer.ufs.readOnly);
    if (found === undefined || others?.[0] === undefined) return;
    const { path } = others[0];
    const known = await replacedVersions(write.ufs, path);
    const replaced = others.filter((each) => isAmong(known, each));
    const knownCount = replaced.length;
    for (const each of others.filter((other) => !isAmong(known, other))) {
      const isVisible = each.layer === found.layer;
      if (isVisible || (await this.#isDuplicate(each, { ...found, path }, control)))
        replaced.push(each);
    }
    if (replaced.length > knownCount)
      await putReplacedVersions(write.ufs, path, replaced.map(versionOf), control);
  }

  /**
   * Returns whether a hidden entry may be deleted together with `shown`. A newer one may be an outside
   * job's new `_SUCCESS`, with the same bytes, so only an unconditional delete takes that.
   */
  async isObsolete(
    hidden: LayerEntry,
    shown: LayerEntry,
    control: OperationControl & { readonly isUnconditional?: boolean },
  ): Promise<boolean> {
    if (hidden.stat.kind === "directory") return false;
    if (control.isUnconditional !== true && isNewer(hidden.stat, shown.stat)) return false;
    return (await this.#isReplaced(hidden)) || (await this.#isDuplicate(hidden, shown, control));
  }

  /**
   * Makes way for a write to a hidden entry's place, by renaming the entry unless it is obsolete.
   * Returns the fingerprint of whatever is left at the path in that layer, or null if nothing is.
   */
  async rescue(
    hidden: LayerEntry,
    visible: Omit<LayerEntry, "path">,
    control: OperationControl,
  ): Promise<Expected> {
    const layers = this.#layers;
    const { path, layer, stat } = hidden;
    const source = stat.fingerprint;
    if (stat.kind === "directory") return source;
    if (!isNewer(stat, visible.stat) && (await this.#isReplaced(hidden))) return source;
    if (await this.#isDuplicate(hidden, { ...visible, path }, control)) return source;
    for (let number = 1; ; number++) {
      const to = joinPath(splitPath(path).parent, copyName(path, "hidden", number));
      const stats = await Promise.all(layers.all.map((each) => layers.statIn(each, to)));
      if (stats.some((each) => each !== undefined) || (await layers.hasWhiteout(to))) continue;
      await layer.ufs.rename(path, to, { ...control, of: "file", source, expected: null });
      return null;
    }
  }

  /**
   * Deletes the obsolete files at `path` from the other layers. `shown` is the file that was visible
   * there, at its present place in the write layer.
   */
  async dropFiles(path: string, shown: LayerEntry, control: OperationControl): Promise<void> {
    const layers = this.#layers;
    const having = await layers.having(this.#writable, path);
    for (const layer of having) {
      const stat = await layers.statIn(layer, path);
      if (!stat || !(await this.isObsolete({ path, layer, stat }, shown, control))) continue;
      // First delete the marker that records where the file was copied from. Once the file is gone,
      // a retry would no longer look for that marker.
      await dropProvenance(layer.ufs, path, control);
      const { fingerprint } = stat;
      await layer.ufs.delete(path, { of: "file", fingerprint, isExact: true, ...control });
    }
    if (having.length > 0) await dropReplacedVersions(layers.write.ufs, path, control);
  }

  /** Deletes the directory at `path` from the other layers in which it is empty. */
  async dropEmptyDirectories(path: string, control: OperationControl): Promise<void> {
    for (const { ufs } of await this.#layers.having(this.#writable, path))
      await ufs.delete(path, { of: "emptyDirectory", ...control });
  }

  /** Deletes a path's record of replaced versions, unless a layer besides `current` has the path. */
  async forgetIfAlone(
    path: string,
    current: readonly UnionLayer[],
    control: OperationControl,
  ): Promise<void> {
    const { ufs } = this.#layers.write;
    const rest = this.#writable.filter((layer) => !current.includes(layer));
    if (!ufs.readOnly && (await this.#layers.having(rest, path)).length === 0)
      await dropReplacedVersions(ufs, path, control);
  }

  get #writable(): UnionLayer[] {
    return this.#layers.others.filter(({ ufs }) => !ufs.readOnly);
  }

  async #isReplaced(hidden: LayerEntry): Promise<boolean> {
    const { write } = this.#layers;
    if (hidden.layer === write) return false;
    return isAmong(await replacedVersions(write.ufs, hidden.path), hidden);
  }

  /** A file that cannot be read, such as an archived object, counts as different. */
  async #isDuplicate(a: LayerEntry, b: LayerEntry, { signal }: OperationControl): Promise<boolean> {
    if (a.stat.kind !== b.stat.kind) return false;
    if (a.stat.kind === "symlink") return a.stat.target === b.stat.target;
    if (a.stat.kind !== "file" || a.stat.size !== b.stat.size) return false;
    // `a` is about to be destroyed. If its ctime has changed since the copy, only the bytes can tell.
    const isOriginal = () =>
      isCopyOfLatest(b.layer.ufs, b.path, { former: versionOf(a), now: b.stat.fingerprint });
    const asCopy = [a.path, versionOf(b), a.layer, a.stat] as const;
    const isCopy = async () =>
      (await this.#layers.isKnownAs(...asCopy)) && this.#layers.isUntouched(...asCopy);
    const read = ({ path, layer, stat: { size, fingerprint } }: LayerEntry) =>
      layer.ufs.read(path, { offset: 0, length: size, fingerprint, signal });
    if ((await isOriginal()) || (await isCopy())) return true;
    return (await areSameBytes(read(a), read(b)).catch(undefinedOn("PermissionDenied"))) === true;
  }
}

function versionOf({ layer, stat }: LayerEntry): string {
  return unionFingerprint(layer, stat.fingerprint);
}

function isAmong(versions: readonly string[], entry: LayerEntry): boolean {
  return versions.some((each) => isSameContent(each, versionOf(entry)));
}

/**
 * Returns whether a hidden file is newer than the visible one. Old copies that Weir leaves behind
 * are never newer, so such a file was written outside Weir and must not be deleted. An mtime that
 * was set to the future says nothing about the order, so then any other mtime counts as newer.
 */
function isNewer(hidden: UfsStat, visible: UfsStat | undefined): boolean {
  if (hidden.kind !== "file" || visible?.kind !== "file") return false;
  const shown = secondsOf(visible.mtime);
  const lead = secondsOf(hidden.mtime) - shown;
  const changed = changeSecondsOf(visible.fingerprint) ?? Date.now() / 1000;
  const isPostdated = visible.isPostdated ?? shown > changed + 1;
  return (isPostdated ? Math.abs(lead) : lead) > 0.001;
}

/**
 * A union of several UFSs, as layers in priority order with one write layer. Directories are
 * merged; for other entries the first layer wins. An entry that cannot be deleted is hidden by a
 * whiteout in the write layer (whiteouts.ts). Whiteouts in former write layers are ignored.
 *
 * Invariants
 * 1. A file's fingerprint starts with its layer's name, so reading that version works while other
 *    layers are unreachable. The read also finds the file if it has moved to another layer.
 * 2. After a delete or rename, no layer's entry shows at the old path. After a write, the new file
 *    shows. A whiteout is created before any delete that would expose a shadowed entry.
 * 3. Lookups and listings fail while a layer that might contribute is unreachable. A partial
 *    listing would look like deletions.
 * 4. A write needs only the write layer, if that has the parent directory. It assumes that
 *    unreachable layers have the same path.
 */
import { undefinedOn, WeirError } from "../../lib/errors.ts";
import { isLogPath, isStagingPath, isUnlinkedPath, markPrefix } from "../../lib/reserved-names.ts";
import { patchRights } from "../../rpc/inode-rules/rights.ts";
import { deleteEach } from "../batch-delete.ts";
import {
  cannot,
  cannotRename,
  requireBelowRoot,
  requireTargetOutsideSource,
  quoteUfsPath,
  joinPath,
} from "../paths.ts";
import type {
  Conditional,
  DirectoryAttributes,
  FileDeleteResult,
  FileToRemove,
  FoundProperties,
  LinkOptions,
  LocalDisk,
  Move,
  OperationControl,
  PropertyTarget,
  ReadOptions,
  Removal,
  StatHint,
  SweepOptions,
  SweepPage,
  UnderFileSystem,
  WriteOptions,
} from "../types.ts";
import type { ListOptions, UfsPage, UfsStat } from "../entries.ts";
import {
  inUnion,
  parseUnionFingerprint,
  unionFingerprint,
  type UnionLayer,
} from "./fingerprints.ts";
import { checkPath, withLayerName, requireVisibleVersion, UnionLayers } from "./layers.ts";
import { mergedNames } from "./list.ts";
import { changeAttributes, whiteoutsIn } from "./whiteouts.ts";
import { relocate, type Relocation } from "./relocate.ts";
import type { ClientProperties } from "../../lib/object-properties.ts";
import { conflictError } from "../conditions.ts";
import { controlOf } from "./control.ts";
import { UnionDeletes } from "./delete.ts";
import { UnionRenames } from "./rename.ts";

export class UnionFileSystem implements UnderFileSystem {
  readonly uri: string;
  readonly readOnly: boolean;
  readonly #layers: UnionLayers;
  readonly #deletes: UnionDeletes;
  readonly #renames: UnionRenames;

  /** `layers` are in priority order. The union is read-only if `writeLayer` is. */
  constructor(options: { uri: string; layers: readonly UnionLayer[]; writeLayer: string }) {
    this.uri = options.uri;
    this.#layers = new UnionLayers(options.uri, options.layers, options.writeLayer);
    this.readOnly = this.#layers.write.ufs.readOnly;
    this.#deletes = new UnionDeletes(this, this.#layers);
    this.#renames = new UnionRenames(this, this.#layers, this.#deletes);
  }

  async list(path: string, options: ListOptions): Promise<UfsPage> {
    const operation = cannot(this, "list", path);
    const found = await this.#layers.find(path, operation);
    if (found === undefined)
      throw new WeirError("NotFound", `${operation}: there is no such directory`);
    if (found.stat.kind !== "directory") {
      throw new WeirError("NotDirectory", `${operation}: it is a ${found.stat.kind}`);
    }
    const { contributing } = found;
    if (options.limit === 0) {
      await Promise.all(
        contributing.map((layer) => withLayerName(layer, layer.ufs.list(path, options))),
      );
      return { entries: [], last: false };
    }
    const { write } = this.#layers;
    const isMasked = contributing.includes(write)
      ? await withLayerName(write, whiteoutsIn(write.ufs, path, options.signal))
      : () => false;
    const counts = (name: string, layer: UnionLayer) =>
      !name.startsWith(markPrefix) && (layer === write || isMasked(name) !== true);
    const { hasMarker } = found.stat;
    const marker = path !== "" &&
      options.after === undefined &&
      hasMarker !== undefined && { hasMarker };
    for (let { after } = options; ;) {
      const { names, upTo } = await mergedNames(contributing, path, { ...options, after, counts });
      const entries = await Promise.all(
        names.map(async ({ name, shown }) => {
          const isSure = isMasked(name) !== undefined || isInLayer(write, shown);
          const isShown = isSure || !(await this.#layers.hasWhiteout(joinPath(path, name)));
          return (isShown ? shown : undefined) ?? (await this.#entryOf(path, name, operation));
        }),
      );
      const present = entries.filter((entry) => entry !== undefined);
      if (upTo === undefined) return { entries: present, last: true, ...marker };
      if (present.length > 0) return { entries: present, last: false, after: upTo, ...marker };
      after = upTo;
    }
  }

  async #entryOf(directory: string, name: string, operation: string) {
    const found = await this.#layers.find(joinPath(directory, name), operation);
    return found && { name, ...inUnion(found.layer, found.stat) };
  }

  async stat(path: string, hint?: StatHint): Promise<UfsStat | undefined> {
    const found = await this.#layers.find(path, cannot(this, "stat", path));
    const copy = hint === "copy" ? await found?.layer.ufs.stat(path, hint) : undefined;
    return found && inUnion(found.layer, copy ?? found.stat);
  }

  /** Returns the layer that a fingerprint of this union comes from, unless it was removed. */
  layerWith(fingerprint: string): UnderFileSystem | undefined {
    const { layer } = parseUnionFingerprint(fingerprint);
    return this.#layers.all.find(({ name }) => name === layer)?.ufs;
  }

  async intendedOwnerOf(path: string, fingerprint: string): Promise<number | undefined> {
    const { own } = parseUnionFingerprint(fingerprint);
    return this.layerWith(fingerprint)?.intendedOwnerOf?.(path, own);
  }

  async isNearlyFull(): Promise<boolean> {
    const each = this.#layers.all.map(async ({ ufs }) => ufs.isNearlyFull?.());
    return (await Promise.all(each)).includes(true);
  }

  async clientPropertiesOf(path: string, of: Move["of"]): Promise<FoundProperties | undefined> {
    const visible = await this.#layers.find(path, cannot(this, "stat", path));
    for (const layer of visible?.contributing ?? []) {
      const found = await layer.ufs.clientPropertiesOf?.(path, of);
      if (found) return { ...found, fingerprint: unionFingerprint(layer, found.fingerprint) };
    }
    return undefined;
  }

  async setClientProperties(
    path: string,
    change: ClientProperties,
    options: PropertyTarget,
  ): Promise<number | undefined> {
    const operation = cannot(this, "change the properties of", path);
    const found = await this.#layers.find(path, operation);
    let mtime: number | undefined;
    for (const layer of found?.contributing ?? []) {
      if (layer.ufs.readOnly) continue;
      const own = await layer.ufs.setClientProperties?.(path, change, options);
      if (layer === found?.layer) mtime = own;
    }
    return mtime;
  }

  /** Like `stat`, but falls back to the write layer if another layer is unreachable. */
  async statToReplace(path: string): Promise<UfsStat | undefined> {
    const { found } = await this.#layers.findToReplace(path, cannot(this, "stat", path));
    return found && inUnion(found.layer, found.stat);
  }

  /**
   * Stats a path only in the layer that `fingerprint` names, or else in the write layer, so that no
   * unreachable layer delays it.
   */
  async statInLayer(path: string, fingerprint = ""): Promise<UfsStat | undefined> {
    const named = parseUnionFingerprint(fingerprint).layer;
    const layer = this.#layers.all.find(({ name }) => name === named) ?? this.#layers.write;
    const stat = await this.#layers.statIn(layer, path);
    return stat && inUnion(layer, stat);
  }

  async *read(path: string, options: ReadOptions): AsyncIterable<Uint8Array> {
    const operation = cannot(this, "read", path);
    checkPath(path, operation);
    const { layer, fingerprint } = await this.#layers.sourceOf(
      path,
      options.fingerprint,
      operation,
    );
    yield* layer.ufs.read(path, { ...options, fingerprint });
  }

  async write(
    path: string,
    source: AsyncIterable<Uint8Array>,
    options: WriteOptions,
  ): Promise<string> {
    const operation = cannot(this, "write", path);
    this.#requireTarget(path, operation);
    const { write } = this.#layers;
    if (isStagingPath(path) || isLogPath(path))
      return unionFingerprint(write, await write.ufs.write(path, source, options));
    const target = await this.#layers.findToReplace(path, operation);
    const { found: old } = target;
    if (options.retainAt !== undefined && old?.stat.kind === "file" && old.layer !== write) {
      // Only the write layer can retain the file that it replaces.
      requireVisibleVersion(options.expected, old, operation);
      await this.#layers.copyUp(path, old, controlOf(options));
      const copy = await this.#layers.find(path, operation);
      const version = unionFingerprint(old.layer, old.stat.fingerprint);
      if (copy?.layer !== write || !(await this.#layers.isKnownAs(path, version, write, copy.stat)))
        throw conflictError(operation);
      return this.write(path, source, {
        ...options,
        expected: unionFingerprint(write, copy.stat.fingerprint),
      });
    }
    const incoming = { size: options.size, mtime: options.attributes?.mtime };
    const expected = await this.#layers.prepareWrite(
      path,
      { ...target, incoming },
      options,
      operation,
    );
    await this.#layers.makeParents(path, controlOf(options));
    await this.#layers.hidden.recordReplaced(old, controlOf(options));
    // `keeps` names an old version that a retry may need to read. If the write layer has a copy of
    // it, retain that copy, because it may be the only one left.
    const keeps =
      options.keeps && (await this.#layers.fingerprintInWriteLayer(path, options.keeps));
    // The write layer cannot detect changes in other layers, so check the precondition again once
    // all data has been streamed. Skip this if a layer is unreachable, to avoid another timeout.
    const check = async () => {
      const { found } = await this.#layers.findToReplace(path, operation);
      requireVisibleVersion(options.expected, found, operation);
    };
    const checked =
      target.isComplete && expected !== undefined ? followedBy(source, check) : source;
    const properties = await this.#layers.inheritedProperties(path, target);
    const own = await write.ufs.write(path, checked, {
      ...options,
      expected,
      properties,
      keeps,
    });
    await this.#layers.exposeWriteLayer(path, controlOf(options));
    return unionFingerprint(write, own);
  }

  async forgetReplaced(path: string, fingerprint: string): Promise<void> {
    this.#requireTarget(path, cannot(this, "delete the previous version of", path));
    const own = await this.#layers.fingerprintInWriteLayer(path, fingerprint);
    if (own !== undefined) await this.#layers.write.ufs.forgetReplaced(path, own);
  }

  async sweep(path: string, options: SweepOptions): Promise<SweepPage> {
    const pages: SweepPage[] = [];
    for (const { ufs } of this.#layers.all) {
      if (!ufs.readOnly) pages.push((await ufs.sweep?.(path, options)) ?? { candidates: [] });
    }
    // Continue where the slowest layer has stopped. The others then repeat some of their work.
    const [after] = pages.flatMap((page) => page.after ?? []).sort();
    return { candidates: [...new Set(pages.flatMap((page) => page.candidates))], after };
  }

  async delete(path: string, options: Removal & OperationControl): Promise<FileDeleteResult> {
    const operation = cannot(this, "delete", path);
    if (isStagingPath(path) || isLogPath(path)) return this.#layers.write.ufs.delete(path, options);
    if (isUnlinkedPath(path)) {
      for (const { ufs } of this.#layers.all) {
        if (!ufs.readOnly) await ufs.delete(path, { of: "file", ...controlOf(options) });
      }
      return { movedToUnlinkedPath: false };
    }
    this.#requireTarget(path, operation);
    const found = await this.#layers.find(path, operation);
    if (options.of === "file") return await this.#deletes.deleteFile(path, found, options);
    // The directory is not visible, but an earlier attempt may have hidden it with a whiteout and
    // then stopped. Finish deleting it from the other layers.
    if (found === undefined)
      await this.#layers.hidden.dropEmptyDirectories(path, controlOf(options));
    if (found?.stat.kind !== "directory") return { movedToUnlinkedPath: false };
    await this.#deletes.deleteEmpty(path, options);
    return { movedToUnlinkedPath: false };
  }

  deleteFiles(
    files: readonly FileToRemove[],
    control: OperationControl,
  ): Promise<readonly FileDeleteResult[]> {
    return deleteEach(this, files, control);
  }

  async rename(
    from: string,
    to: string,
    options: Move & OperationControl,
  ): Promise<{ movedToUnlinkedPath: boolean }> {
    const operation = cannotRename(this, from, to);
    this.#requireTarget(from, operation);
    this.#requireTarget(to, operation);
    requireTargetOutsideSource(from, to, operation);
    const found = await this.#layers.find(from, operation);
    requireVisibleVersion(options.source, found, operation);
    if (found !== undefined) {
      await this.#layers.makeParents(to, controlOf(options));
      if (found.stat.kind !== "directory")
        return await this.#renames.moveFile(found, from, to, options);
      await this.#renames.moveTree(found, from, to, options);
      return { movedToUnlinkedPath: false };
    }
    if ((await this.#layers.find(to, operation)) === undefined) {
      throw new WeirError("NotFound", `${operation}: there is no ${quoteUfsPath(from)}`);
    }
    // An earlier attempt did the rename. Repeat it to get its result, then finish the cleanup.
    const moved = await this.#layers.write.ufs
      .rename(from, to, options)
      .catch(undefinedOn("NotFound"));
    if (moved === undefined) return { movedToUnlinkedPath: false };
    await this.#renames.endMove(from, to, options);
    return moved;
  }

  async mkdir(
    path: string,
    attributes?: DirectoryAttributes,
    control: OperationControl = {},
  ): Promise<void> {
    const operation = cannot(this, "make directory", path);
    this.#requireTarget(path, operation);
    const found = await this.#layers.find(path, operation);
    if (found !== undefined && found.stat.kind !== "directory") {
      throw new WeirError(
        "AlreadyExists",
        `${operation}: a ${found.stat.kind} already exists at that path`,
      );
    }
    const { write } = this.#layers;
    if (found === undefined || found.contributing.includes(write)) {
      await this.#layers.makeParents(path, control);
      await write.ufs.mkdir(path, attributes, control);
    } else if (attributes !== undefined && attributes.hasMarker !== false) {
      await this.setAttributes(path, attributes, control);
    }
  }

  async symlink(path: string, target: string, control: LinkOptions = {}): Promise<void> {
    const operation = cannot(this, "make symbolic link", path);
    this.#requireTarget(path, operation);
    const { found } = await this.#layers.findToReplace(path, operation);
    const incoming = { target };
    const expected = await this.#layers.prepareWrite(path, { found, incoming }, control, operation);
    await this.#layers.makeParents(path, controlOf(control));
    await this.#layers.hidden.recordReplaced(found, controlOf(control));
    await this.#layers.write.ufs.symlink(path, target, { ...control, expected });
    await this.#layers.exposeWriteLayer(path, controlOf(control));
  }

  /**
   * Sets attributes in the file's layer, or in all layers of a directory. Read-only layers are
   * skipped, so there the change exists only in Weir's metadata.
   */
  async setAttributes(
    path: string,
    attributes: DirectoryAttributes,
    control: Conditional = {},
  ): Promise<string | undefined> {
    const operation = cannot(this, "change attributes of", path);
    const found = await this.#layers.find(path, operation);
    if (found === undefined) throw new WeirError("NotFound", `${operation}: it does not exist`);
    if (attributes.hasMarker === true) {
      // Writing a marker needs no ownership, so it must not change the rights in other layers.
      await this.#layers.makeParents(path, control);
      await this.#layers.write.ufs.mkdir(path, attributes, control);
      return undefined;
    }
    const { stat } = found;
    requireVisibleVersion(control.expected, found, operation);
    const options = { ...control, expected: control.expected && stat.fingerprint };
    let changed: string | undefined;
    for (const layer of found.contributing) {
      if (layer.ufs.readOnly) continue;
      // With a mode alone, a bucket's root would have another owner than the union's, and so give
      // that to the superuser (directory-rights.ts).
      const storesNone = path === "" && (await layer.ufs.stat(path))?.hasDefaultRights === true;
      const given = storesNone ? { ...attributes, ...patchRights(stat, attributes) } : attributes;
      const own = await changeAttributes(layer.ufs, path, { stat, attributes: given }, options);
      if (layer === found.layer && own !== undefined) changed = unionFingerprint(layer, own);
    }
    return changed;
  }

  async checkWritable(): Promise<void> {
    const checks = this.#layers.all.map((layer) =>
      withLayerName(layer, layer.ufs.checkWritable?.() ?? Promise.resolve()),
    );
    await Promise.all(checks);
  }

  async newDisks(listed?: string): Promise<readonly LocalDisk[]> {
    const found = this.#layers.all.map((layer) =>
      withLayerName(layer, layer.ufs.newDisks?.(listed) ?? Promise.resolve([])),
    );
    return (await Promise.all(found)).flat();
  }

  async close(): Promise<void> {
    await Promise.all(this.#layers.all.map(({ ufs }) => ufs.close()));
  }

  /**
   * Given an earlier fingerprint `known`, returns the file's current one, which differs if the file
   * has moved between layers. Returns undefined if the file was changed or deleted.
   */
  async currentFingerprintOf(path: string, known: string): Promise<string | undefined> {
    const found = await this.#layers.find(path, cannot(this, "stat", path));
    if (found?.stat.kind !== "file") return undefined;
    const { layer, stat } = found;
    const isIt = await this.#layers.isKnownAs(path, known, layer, stat);
    return isIt ? unionFingerprint(layer, stat.fingerprint) : undefined;
  }

  /**
   * Returns whether fingerprints `now` and `known` denote the same version of the file, as they do
   * after it was copied to another layer.
   */
  async isCopy(
    path: string,
    { known, now }: { known: string; now: string },
    control: OperationControl,
  ): Promise<boolean> {
    const found = await this.#layers.find(path, cannot(this, "stat", path));
    if (found === undefined || unionFingerprint(found.layer, found.stat.fingerprint) !== now)
      return false;
    await this.#layers.repairProvenance(path, found.layer, found.stat, control);
    return await this.#layers.isKnownAs(path, known, found.layer, found.stat);
  }

  /** See `Layering.isUntouched`. */
  isUntouched(path: string, known: string, now: UfsStat): Promise<boolean> {
    const { layer, own: fingerprint } = parseUnionFingerprint(now.fingerprint);
    return this.#layers.isUntouched(path, known, this.#layers.named(layer), {
      ...now,
      fingerprint,
    });
  }

  /** Moves or copies an object between layers: see relocate.ts. */
  relocate(path: string, options: Relocation): Promise<string> {
    this.#requireTarget(path, cannot(this, "move", path));
    return relocate(this.#layers, path, options);
  }

  #requireTarget(path: string, operation: string): void {
    checkPath(path, operation);
    requireBelowRoot(path, operation);
  }
}

async function* followedBy(
  source: AsyncIterable<Uint8Array>,
  check: () => Promise<unknown>,
): AsyncIterable<Uint8Array> {
  yield* source;
  await check();
}

function isInLayer(layer: UnionLayer, shown: UfsStat | undefined): boolean {
  return shown !== undefined && parseUnionFingerprint(shown.fingerprint).layer === layer.name;
}

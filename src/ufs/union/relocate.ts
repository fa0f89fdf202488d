/** Moves and copies files between the layers of a union, on behalf of migration policies. */
import { WeirError } from "../../lib/errors.ts";
import { prefixesOf, quoteUfsPath, splitPath } from "../paths.ts";
import type { CtimeCondition, OperationControl, TimeTest } from "../types.ts";
import type { UfsStat } from "../entries.ts";
import { parseUnionFingerprint, unionFingerprint, type UnionLayer } from "./fingerprints.ts";
import { isRewritten, type UnionLayers } from "./layers.ts";
import { dropWhiteout, dropProvenance, hasSameSizeAndMtime, isCopyOf } from "./whiteouts.ts";
import type { ClientProperties } from "../../lib/object-properties.ts";

export interface Relocation extends OperationControl {
  /** Names of the source and target layers. */
  readonly from: string;
  readonly to: string;
  /** Copy the file instead of moving it. */
  readonly keep?: boolean | undefined;
  /** The expected version. The move fails if the file has since been replaced outside Weir. */
  readonly fingerprint?: string | undefined;
  /** Tells the expected version from a later object with the same bytes. */
  readonly isSourceTime?: TimeTest | undefined;
  /** Size and mtime of the expected version, by which a retry recognizes an unrecorded copy. */
  readonly original?: Pick<UfsStat, "size" | "mtime"> | undefined;
  /** Properties that the source layer could not store. */
  readonly clientProperties?: ClientProperties | undefined;
}

/**
 * Durably copies a visible file or link to layer `to`, then deletes it from `from` unless `keep` is
 * set. It stays visible and readable by its old fingerprint throughout. Idempotent. Returns its new
 * fingerprint.
 * @throws WeirError `NotFound` if it is not visible in `from`; `ReadOnly`; `InvalidArgument` for an
 *   unknown layer, a directory or a shadowed target; `Stale` if the file has changed
 */
export async function relocate(
  layers: UnionLayers,
  path: string,
  relocation: Relocation,
): Promise<string> {
  const {
    from,
    to,
    keep = false,
    fingerprint,
    isSourceTime,
    original,
    clientProperties,
    ...control
  } = relocation;
  const operation = `Cannot move ${quoteUfsPath(path)} from layer "${from}" to "${to}"`;
  const [source, target] = [layers.named(from), layers.named(to)];
  if (source === target)
    throw new WeirError("InvalidArgument", `${operation}: source and target are the same layer`);
  if (target.ufs.readOnly || (source.ufs.readOnly && !keep)) {
    const readOnly = target.ufs.readOnly ? to : from;
    throw new WeirError("ReadOnly", `${operation}: layer "${readOnly}" is read-only`);
  }
  const found = await layers.find(path, operation);
  const stat = await layers.statIn(source, path);
  if (found?.layer === target) await layers.repairProvenance(path, target, found.stat, control);
  const isOther =
    found !== undefined &&
    fingerprint !== undefined &&
    !(await layers.isKnownAs(path, fingerprint, found.layer, found.stat));
  const replaced = () => new WeirError("Stale", `${operation}: the file has been replaced`);
  // A delete that follows would take the copy of a later object for the version that it deletes.
  const isLater = stat && (await isRewritten({ layer: source, stat }, path, isSourceTime));
  const isEarlierCopy =
    found?.layer === target &&
    fingerprint !== undefined &&
    parseUnionFingerprint(fingerprint).layer === from &&
    (!isOther || (original !== undefined && hasSameSizeAndMtime(original, found.stat)));
  if (isEarlierCopy && stat?.kind === "file" && !(await isMasked(layers, source, path))) {
    if (isLater === true || !(await layers.isKnownAs(path, fingerprint, source, stat))) {
      // An earlier attempt's copy hides a later version. That attempt may have deleted the source
      // before the later version was created, so a copy with other bytes is renamed, not deleted.
      const copy = { path, layer: target, stat: found.stat };
      const duplicate = await layers.hidden.rescue(copy, { layer: source, stat }, control);
      if (duplicate) await remove(target, path, duplicate, control);
      else await dropProvenance(target.ufs, path, control);
      throw replaced();
    }
  }
  if (isOther || isLater === true) throw replaced();
  const removeSource = async ({ fingerprint: own }: UfsStat, copy: string | undefined) => {
    const conditions = { isExpectedTime: isSourceTime, isExact: true };
    if (keep || (await remove(source, path, own, { ...control, ...conditions }))) return;
    if (copy === undefined || (await layers.statIn(source, path))?.kind !== "file") return;
    // The copy is of an outdated version, and could hide the new one.
    await remove(target, path, copy, control);
    throw replaced();
  };
  const isPresent =
    found?.layer === target &&
    (stat === undefined || (await isCopy(path, [source, stat], [target, found.stat])));
  if (isPresent) {
    // An earlier attempt already made the copy, so only the source remains to be deleted.
    const copy = found.stat.kind === "file" ? found.stat.fingerprint : undefined;
    if (stat !== undefined) await removeSource(stat, copy);
    return unionFingerprint(target, found.stat.fingerprint);
  }
  if (stat === undefined || found?.layer !== source) {
    const reason =
      found === undefined
        ? "it does not exist"
        : `the visible file is in layer "${found.layer.name}"`;
    throw new WeirError("NotFound", `${operation}: ${reason}`);
  }
  if (stat.kind === "directory") {
    throw new WeirError(
      "InvalidArgument",
      `${operation}: it is a directory, expected a file or symbolic link`,
    );
  }
  if (keep) {
    const copy = await layers.statIn(target, path);
    const isCopied = copy !== undefined && (await isCopy(path, [source, stat], [target, copy]));
    if (isCopied) return unionFingerprint(source, stat.fingerprint);
  }
  if (target !== layers.write) await dropAncestorWhiteouts(layers, path, control, operation);
  await requireNotShadowed(layers, path, { source, target, keep }, operation);
  await layers.closeDirectories(found, target, control);
  const copy = await layers.copy(path, { source, stat, target, clientProperties }, control);
  // Remove any whiteout that hides the new copy. Both layers now have the same content, so it does
  // not matter which one readers see.
  if (target !== layers.write && !layers.write.ufs.readOnly) {
    await dropWhiteout(layers.write.ufs, path, control);
  }
  await removeSource(stat, copy);
  const after = await layers.find(path, operation);
  const former = unionFingerprint(source, stat.fingerprint);
  const isVisible =
    after !== undefined &&
    (stat.kind !== "file" || (await layers.isKnownAs(path, former, after.layer, after.stat)));
  if (!isVisible)
    throw new WeirError("Stale", `${operation}: it was removed or replaced meanwhile`);
  return unionFingerprint(after.layer, after.stat.fingerprint);
}

/** Deletes one version of a file from a layer. Returns false if the layer has another version. */
async function remove(
  layer: UnionLayer,
  path: string,
  fingerprint: string,
  {
    isExpectedTime,
    isExact,
    ...control
  }: OperationControl & CtimeCondition & { isExpectedTime?: TimeTest | undefined },
): Promise<boolean> {
  const options = { of: "file", fingerprint, isExpectedTime, isExact, ...control } as const;
  const { isChanged } = await layer.ufs.delete(path, options);
  await dropProvenance(layer.ufs, path, control);
  return isChanged !== true;
}

/** Returns whether the target layer's file is a copy of the source layer's file. */
async function isCopy(
  path: string,
  [source, stat]: readonly [UnionLayer, UfsStat],
  [target, copy]: readonly [UnionLayer, UfsStat],
): Promise<boolean> {
  if (copy.kind === "symlink") return stat.target === copy.target;
  const former = unionFingerprint(source, stat.fingerprint);
  return await isCopyOf(target.ufs, path, { former, now: copy.fingerprint });
}

/** Returns whether a whiteout hides the layer's entry, which has then been deleted or replaced. */
async function isMasked(layers: UnionLayers, layer: UnionLayer, path: string): Promise<boolean> {
  if (layer === layers.write) return false;
  const found = await Promise.all(prefixesOf(path).map((prefix) => layers.hasWhiteout(prefix)));
  return found.includes(true);
}

/** Deletes the whiteouts of a path's ancestors. Fails if one still hides something. */
async function dropAncestorWhiteouts(
  layers: UnionLayers,
  path: string,
  control: OperationControl,
  operation: string,
): Promise<void> {
  const { parent } = splitPath(path);
  for (const prefix of parent === "" ? [] : prefixesOf(parent)) {
    if (!(await layers.hasWhiteout(prefix))) continue;
    await layers.dropUnusedWhiteout(prefix, control);
    // Check again: a concurrent move may have deleted the whiteout and created the directory.
    if (!(await layers.hasWhiteout(prefix))) continue;
    throw new WeirError(
      "InvalidArgument",
      `${operation}: a parent directory was deleted or replaced earlier, and its deletion marker (whiteout) would hide the file outside layer "${layers.write.name}"`,
    );
  }
}

/** Rejects a move after which another entry would shadow the moved file. */
async function requireNotShadowed(
  layers: UnionLayers,
  path: string,
  { source, target, keep }: { source: UnionLayer; target: UnionLayer; keep: boolean },
  operation: string,
): Promise<void> {
  for (const layer of layers.all) {
    if (layer === target || (layer === source && keep)) return;
    if (layer === source || (await layers.statIn(layer, path)) === undefined) continue;
    throw new WeirError(
      "InvalidArgument",
      `${operation}: an entry in the higher-priority layer "${layer.name}" would hide it`,
    );
  }
}

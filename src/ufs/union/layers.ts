/**
 * The layers of a union, in priority order: path lookup and copying between layers. Writes go to
 * the write layer, and only that layer's whiteouts (whiteouts.ts) take effect.
 */
import { buffer } from "node:stream/consumers";
import { hasCode, toWeirError, undefinedOn, WeirError } from "../../lib/errors.ts";
import { isUnlinkedPath, markPrefix } from "../../lib/reserved-names.ts";
import { areSameBytes, requireExpected, requireMetadata } from "../conditions.ts";
import { ownChanges } from "../local/own-changes.ts";
import { internalComponentsOf, prefixesOf, quoteUfsPath, splitPath } from "../paths.ts";
import { withoutObjectAcl, rightsOf } from "../permissions.ts";
import type {
  Conditional,
  Expected,
  OperationControl,
  PortableProperties,
  TimeTest,
  UnderFileSystem,
} from "../types.ts";
import type { UfsStat } from "../entries.ts";
import {
  dropWhiteout,
  previousFingerprints,
  hasWhiteout,
  isCopyOf,
  isSameContent,
  isSameUfsVersion,
  isTouchedCopy,
  hasSameSizeAndMtime,
  fingerprintOfCopy,
  putWhiteout,
  putProvenance,
} from "./whiteouts.ts";
import { isUnreachable } from "../errors.ts";
import type { ClientProperties } from "../../lib/object-properties.ts";
import { guardingLower, isMoreOpen } from "./directory-rights.ts";
import { parseUnionFingerprint, unionFingerprint, type UnionLayer } from "./fingerprints.ts";
import { HiddenFiles, type LayerEntry } from "./hidden-files.ts";

/** The entry that a union mount shows at a path, and the layer that it comes from. */
export interface VisibleEntry {
  readonly layer: UnionLayer;
  readonly stat: UfsStat;
  /** The layers that contribute to the entry. Only a directory can have several. */
  readonly contributing: readonly UnionLayer[];
  /** The files and links that the layers have at the path, visible or not. */
  readonly versions?: readonly LayerEntry[];
  /** The directories on the path, top down, that only another layer keeps private. */
  readonly openDirectories?: readonly OpenDirectory[];
}

interface OpenDirectory {
  readonly layer: UnionLayer;
  readonly path: string;
  /** The status that the union shows. */
  readonly shown: UfsStat;
}

/** The object that a write would replace. */
interface WriteTarget {
  readonly found: VisibleEntry | undefined;
  /** Whether all layers responded. */
  readonly isComplete: boolean;
}

/** Identifies a new file or link, so that a retry recognizes the result of an earlier attempt. */
type Incoming = { readonly [Key in "size" | "mtime" | "target"]?: UfsStat[Key] | undefined };

export class UnionLayers {
  readonly all: readonly UnionLayer[];
  readonly write: UnionLayer;
  readonly hidden: HiddenFiles = new HiddenFiles(this);
  readonly #uri: string;

  constructor(uri: string, all: readonly UnionLayer[], writeLayer: string) {
    this.#uri = uri;
    this.all = all;
    this.write = this.named(writeLayer);
  }

  /** Returns the layer with this name. @throws WeirError `InvalidArgument` */
  named(name: string): UnionLayer {
    const layer = this.all.find((each) => each.name === name);
    if (layer !== undefined) return layer;
    const known = this.all.map((each) => each.name).join(", ");
    throw new WeirError(
      "InvalidArgument",
      `Cannot use layer "${name}" of ${this.#uri}: expected one of ${known}`,
    );
  }

  /** All layers except the write layer. */
  get others(): readonly UnionLayer[] {
    return this.all.filter((layer) => layer !== this.write);
  }

  /** Returns the visible entry at a path. @throws WeirError if a relevant layer is unreachable */
  async find(path: string, operation: string): Promise<VisibleEntry | undefined> {
    checkPath(path, operation);
    let contributing: readonly UnionLayer[] = this.all;
    let found: VisibleEntry | undefined;
    const openDirectories: OpenDirectory[] = [];
    for (const prefix of path === "" ? [""] : ["", ...prefixesOf(path)]) {
      if (found !== undefined && found.stat.kind !== "directory") return undefined;
      const mayBeMasked =
        prefix !== "" && contributing.length > 1 && contributing.includes(this.write);
      // A root above the entry only has to exist, so a bucket need not read its marker.
      const hint = prefix === "" && path !== "" ? "unmarked" : undefined;
      const [masked, all] = await Promise.all([
        mayBeMasked ? this.hasWhiteout(prefix) : false,
        Promise.all(contributing.map((layer) => this.statIn(layer, prefix, hint))),
      ]);
      const versions = contributing.flatMap((layer, at) => {
        const stat = all[at];
        return stat === undefined || stat.kind === "directory" ? [] : { path: prefix, layer, stat };
      });
      const stats = masked ? [all[contributing.indexOf(this.write)]] : all;
      if (masked) contributing = [this.write];
      if (prefix === "") this.#requireRoots(stats, operation);
      const index = stats.findIndex((stat) => stat !== undefined);
      if (index < 0) return undefined;
      const [layer, stat] = [contributing[index]!, stats[index]!];
      const lower = stats
        .slice(index + 1)
        .flatMap((each) => (each?.kind === "directory" ? each : []));
      const shown = stat.kind === "directory" ? lower.reduce(guardingLower, stat) : stat;
      // An administrator chose the roots of the layers.
      for (const [at, own] of prefix === "" || stat.kind !== "directory" ? [] : stats.entries()) {
        if (own?.kind === "directory" && isMoreOpen(own, shown))
          openDirectories.push({ layer: contributing[at]!, path: prefix, shown });
      }
      contributing =
        stat.kind === "directory"
          ? contributing.filter((_, at) => stats[at]?.kind === "directory")
          : [layer];
      found = { layer, stat: shown, contributing, versions, openDirectories };
    }
    return found;
  }

  /**
   * Gives the directories on an entry's path the rights that the union shows, where they are more
   * open in `layer`. Call this before the entry moves there. Its files would otherwise be exposed to
   * that layer's other users, and to everyone once the private directory is gone.
   */
  async closeDirectories(
    { openDirectories = [] }: VisibleEntry,
    layer: UnionLayer,
    control: OperationControl,
  ): Promise<void> {
    for (const { path, shown } of openDirectories.filter((each) => each.layer === layer)) {
      requireMetadata(layer.ufs, path, shown);
      await layer.ufs.setAttributes(path, rightsOf(shown), control);
    }
  }

  /** Like `find`, but falls back to the write layer if another layer is unreachable. */
  async findToReplace(path: string, operation: string): Promise<WriteTarget> {
    try {
      return { found: await this.find(path, operation), isComplete: true };
    } catch (thrown) {
      if (!isUnreachable(thrown)) throw thrown;
      const stat = await this.statIn(this.write, path);
      const found = stat && { layer: this.write, stat, contributing: [this.write] };
      return { found, isComplete: false };
    }
  }

  /**
   * Prepares a conditional write to the union. Checks that the visible file is the `expected`
   * version, and returns the equivalent precondition for the write layer. If the write would
   * destroy a shadowed file that was put in that layer outside Weir, renames that file first.
   * @throws WeirError `Conflict`
   */
  async prepareWrite(
    path: string,
    { found, incoming }: { found: VisibleEntry | undefined; incoming: Incoming },
    { expected, signal, permit, onStillRunning }: Conditional,
    operation: string,
  ): Promise<Expected> {
    if (expected === undefined) return undefined;
    requireVisibleVersion(expected, found, operation);
    if (found === undefined) return null;
    if (found.layer === this.write) return found.stat.fingerprint;
    if (this.all.indexOf(this.write) < this.all.indexOf(found.layer)) return null;
    const hidden = await this.statIn(this.write, path);
    if (hidden === undefined) return null;
    if (isResultOf(incoming, hidden)) return hidden.fingerprint;
    const control = { signal, permit, onStillRunning };
    return this.hidden.rescue({ path, layer: this.write, stat: hidden }, found, control);
  }

  /** Treats a layer with a missing root as unavailable, so that its files do not appear deleted. */
  #requireRoots(roots: readonly (UfsStat | undefined)[], operation: string): void {
    const index = roots.findIndex((root) => root === undefined);
    if (index < 0) return;
    const { name, ufs } = this.all[index]!;
    throw new WeirError("Unavailable", `${operation}: there is no ${ufs.uri} (layer "${name}")`);
  }

  /** Stats a path in one layer. Returns undefined if it is missing or invalid there. */
  async statIn(layer: UnionLayer, path: string, hint?: "unmarked"): Promise<UfsStat | undefined> {
    const stat = withLayerName(layer, layer.ufs.stat(path, hint));
    return stat.catch(undefinedOn("InvalidArgument", "NameTooLong"));
  }

  /** Returns the layers that have a matching entry at the path, or are unreachable. */
  async having(
    candidates: readonly UnionLayer[],
    path: string,
    matches: (stat: UfsStat, layer: UnionLayer) => boolean = () => true,
  ): Promise<UnionLayer[]> {
    const have = await Promise.all(
      candidates.map(async (layer) => {
        try {
          const stat = await this.statIn(layer, path);
          return stat !== undefined && matches(stat, layer);
        } catch (thrown) {
          if (isUnreachable(thrown)) return true;
          throw thrown;
        }
      }),
    );
    return candidates.filter((_, index) => have[index]);
  }

  hasWhiteout(path: string): Promise<boolean> {
    return withLayerName(this.write, hasWhiteout(this.write.ufs, path));
  }

  /** Creates a whiteout, which hides the path in all layers but the write layer. */
  async addWhiteout(path: string, control: OperationControl): Promise<void> {
    await this.makeParents(path, control);
    await putWhiteout(this.write.ufs, path, control);
  }

  /** Makes the write layer's entry visible, adding a whiteout if necessary. */
  async exposeWriteLayer(path: string, control: OperationControl): Promise<void> {
    if (this.all[0] !== this.write) await this.hideOthers(path, control);
  }

  /** Adds a whiteout if a layer other than the write layer has the path. */
  async hideOthers(path: string, control: OperationControl): Promise<void> {
    if ((await this.having(this.others, path)).length > 0) await this.addWhiteout(path, control);
  }

  /** Deletes the path's whiteout if it hides nothing. */
  async dropUnusedWhiteout(path: string, control: OperationControl): Promise<void> {
    if ((await this.having(this.others, path)).length > 0) return;
    await dropWhiteout(this.write.ufs, path, control);
  }

  /** Creates a path's missing parents in a layer, with the rights that the union shows. */
  async makeParents(path: string, control: OperationControl, layer = this.write): Promise<void> {
    const { parent } = splitPath(path);
    if (parent === "") return;
    const { ufs } = layer;
    const existing = await ufs.stat(parent);
    if (existing?.kind === "directory") return;
    const operation = `Cannot make directory ${quoteUfsPath(parent)} in ${ufs.uri}`;
    if (existing !== undefined) {
      throw new WeirError(
        "NotDirectory",
        `${operation}: layer "${layer.name}" has a ${existing.kind} there, hidden by a directory in another layer`,
      );
    }
    await this.makeParents(parent, control, layer);
    // This waits for unreachable layers. The new directory's rights may replace those of a private
    // directory there, so they cannot be guessed.
    const above = await this.find(parent, operation);
    if (above !== undefined) requireMetadata(above.layer.ufs, parent, above.stat);
    const attributes =
      above?.stat.kind === "directory"
        ? { ...rightsOf(above.stat), hasMarker: above.stat.hasMarker }
        : { hasMarker: false };
    await ufs.mkdir(parent, attributes, control);
  }

  /**
   * Copies a file or link to another layer. Records the original's fingerprint with the copy, so
   * that readers who ask for that version can be served from the copy. Returns the fingerprint
   * of a file's copy in the target layer.
   * @throws WeirError `NotSupported` for other file types
   */
  async copy(
    path: string,
    {
      source,
      stat,
      target,
      clientProperties,
    }: {
      source: UnionLayer;
      stat: UfsStat;
      target: UnionLayer;
      clientProperties?: ClientProperties | undefined;
    },
    control: OperationControl,
  ): Promise<string | undefined> {
    requireMetadata(source.ufs, path, stat);
    await this.makeParents(path, control, target);
    // Look for a shadowed file in the target layer that the copy would overwrite. A layer with
    // higher priority than the source cannot have one, unless a whiteout hides it.
    const isUpward = this.all.indexOf(target) < this.all.indexOf(source);
    const isMasked = isUpward && source === this.write && (await this.hasWhiteout(path));
    const hidden = isUpward && !isMasked ? undefined : await this.statIn(target, path);
    const visible = { layer: source, stat };
    const expected = hidden
      ? await this.hidden.rescue({ path, layer: target, stat: hidden }, visible, control)
      : null;
    if (stat.kind === "symlink") {
      await target.ufs.symlink(path, stat.target!, { ...control, expected, attributes: stat });
      return undefined;
    }
    if (stat.kind !== "file") {
      throw new WeirError(
        "NotSupported",
        `Cannot copy ${quoteUfsPath(path)} from ${source.ufs.uri} to ${target.ufs.uri}: it is a ${stat.kind}`,
      );
    }
    const { size, fingerprint, mtime } = stat;
    const content = source.ufs.read(path, { offset: 0, length: size, fingerprint, isExact: true });
    const isCopiedTime = stat.isWriteTime ?? stat.isCopiedTime;
    const attributes = { ...rightsOf(stat), mtime, isCopiedTime };
    const properties = await propertiesIn(source, path);
    const now = await target.ufs.write(path, content, {
      size,
      contentId: JSON.stringify([source.ufs.uri, fingerprint]),
      attributes,
      properties,
      clientProperties,
      ...control,
      expected,
    });
    const former = [
      ...(await previousFingerprints(source.ufs, path, fingerprint)),
      // A directory's rename has changed this ctime if it has already moved another link of the file.
      unionFingerprint(source, await ownChanges.rewind(stat)),
    ];
    await putProvenance(target.ufs, path, { former, now }, control);
    if (hidden !== undefined) await this.hidden.forgetIfAlone(path, [source, target], control);
    return now;
  }

  /**
   * If a write replaces a file from another layer, returns that file's headers, tags and other
   * properties, so that the new file can keep them.
   */
  async inheritedProperties(
    path: string,
    { found }: WriteTarget,
  ): Promise<PortableProperties | undefined> {
    if (found?.stat.kind !== "file" || found.layer === this.write) return undefined;
    // An unreachable layer must not fail the write, so continue without its properties.
    return propertiesIn(found.layer, path).catch(ignoreUnreachable);
  }

  /** Copies a file into the write layer and makes that copy visible. Returns what `copy` does. */
  async copyUp(
    path: string,
    found: VisibleEntry,
    control: OperationControl,
  ): Promise<string | undefined> {
    const { layer, stat } = found;
    await this.closeDirectories(found, this.write, control);
    const copy = await this.copy(path, { source: layer, stat, target: this.write }, control);
    await this.exposeWriteLayer(path, control);
    return copy;
  }

  /**
   * Repairs the record of where a file was copied from, which is missing if a copy between layers
   * was interrupted. The original is the file in another layer with equal size, mtime and content.
   */
  async repairProvenance(
    path: string,
    layer: UnionLayer,
    stat: UfsStat,
    control: OperationControl,
  ): Promise<void> {
    const { kind, size, fingerprint: now } = stat;
    if (kind !== "file" || layer.ufs.readOnly) return;
    if ((await previousFingerprints(layer.ufs, path, now)).length > 0) return;
    for (const source of this.all) {
      if (source === layer) continue;
      const original = await this.statIn(source, path).catch(ignoreUnreachable);
      if (original?.kind !== "file" || !hasSameSizeAndMtime(original, stat)) continue;
      const { fingerprint } = original;
      const isSame = await areSameBytes(
        source.ufs.read(path, { offset: 0, length: size, fingerprint }),
        layer.ufs.read(path, { offset: 0, length: size, fingerprint: now }),
      );
      if (!isSame) continue;
      const former = await previousFingerprints(source.ufs, path, fingerprint);
      const all = [...former, unionFingerprint(source, fingerprint)];
      await putProvenance(layer.ufs, path, { former: all, now }, control);
      return;
    }
  }

  /** Returns whether a layer's file is `version`, or a copy of it. */
  async isKnownAs(
    path: string,
    version: string,
    layer: UnionLayer,
    stat: UfsStat,
  ): Promise<boolean> {
    const now = stat.fingerprint;
    const { layer: name, own: known } = parseUnionFingerprint(version);
    if (name === layer.name && (await isSameUfsVersion(layer.ufs, path, { known, now })))
      return true;
    return await isCopyOf(layer.ufs, path, { former: version, now });
  }

  /** Returns false if a ctime that no record explains lies between `version` and a layer's file. */
  async isUntouched(
    path: string,
    version: string,
    layer: UnionLayer,
    stat: UfsStat,
  ): Promise<boolean> {
    const { layer: name, own } = parseUnionFingerprint(version);
    if (name === layer.name) return ownChanges.explains(own, stat);
    return !(await isTouchedCopy(layer.ufs, path, { former: version, now: stat }));
  }

  /**
   * Given a file version as `LAYER:FINGERPRINT`, returns the fingerprint of that file or its copy
   * in the write layer, if there is one.
   */
  async fingerprintInWriteLayer(path: string, known: string): Promise<string | undefined> {
    const { layer, own } = parseUnionFingerprint(known);
    return layer === this.write.name ? own : await fingerprintOfCopy(this.write.ufs, path, known);
  }

  /**
   * Returns the layer and fingerprint with which to read a given version of a file. Without a
   * `version`, uses the file that the union currently shows.
   * @throws WeirError `NotFound`
   */
  async sourceOf(
    path: string,
    version: string | undefined,
    operation: string,
  ): Promise<{ layer: UnionLayer; fingerprint: string | undefined }> {
    if (version === undefined) {
      const found = await this.find(path, operation);
      if (found === undefined) throw new WeirError("NotFound", `${operation}: it does not exist`);
      return { layer: found.layer, fingerprint: found.stat.fingerprint };
    }
    const { layer: name, own } = parseUnionFingerprint(version);
    const layer = this.all.find((each) => each.name === name);
    const existing = layer && (await this.statIn(layer, path));
    if (layer !== undefined && existing !== undefined) {
      // For a deleted file that is kept for open handles, skip the fingerprint comparison and let
      // the layer verify it during the read.
      const isSame = isSameContent(existing.fingerprint, own) || isUnlinkedPath(path);
      if (isSame) return { layer, fingerprint: own };
    }
    for (const other of this.all) {
      const stat = await this.statIn(other, path).catch(() => undefined);
      if (stat === undefined) continue;
      // The hidden path of a deleted file is unique to that file, so whichever layer has the path
      // has the right content.
      if (isUnlinkedPath(path)) return { layer: other, fingerprint: undefined };
      if (await isCopyOf(other.ufs, path, { former: version, now: stat.fingerprint })) {
        return { layer: other, fingerprint: stat.fingerprint };
      }
    }
    // The file was overwritten, but its layer may have kept the old version, so try to read it
    // there.
    if (layer !== undefined && existing !== undefined) return { layer, fingerprint: own };
    const copy = isUnlinkedPath(path)
      ? undefined
      : await fingerprintOfCopy(this.write.ufs, path, version);
    if (copy !== undefined && (await isRetained(this.write.ufs, path, copy))) {
      return { layer: this.write, fingerprint: copy };
    }
    throw new WeirError("NotFound", `${operation}: it no longer exists in layer "${name}"`);
  }
}

/**
 * Returns the properties for a copy in another layer. Omits the ACL grants of a read-only layer: if
 * that is a public data set, they would make the user's edited copy public too.
 */
async function propertiesIn(
  { ufs }: UnionLayer,
  path: string,
): Promise<PortableProperties | undefined> {
  const properties = await ufs.propertiesOf?.(path);
  return properties && ufs.readOnly ? withoutObjectAcl(properties) : properties;
}

/**
 * Returns whether a file fails the time test, and so was written again with the same bytes. Only in
 * an object store can such a version have the same fingerprint.
 */
export async function isRewritten(
  { layer: { ufs }, stat }: Pick<VisibleEntry, "layer" | "stat">,
  path: string,
  test: TimeTest | undefined,
): Promise<boolean> {
  if (test === undefined || test(stat)) return false;
  requireMetadata(ufs, path, stat);
  return !test((await ufs.stat(path, "copy")) ?? stat);
}

/** @throws WeirError `Conflict` unless the file that the union shows is the `expected` version */
export function requireVisibleVersion(
  expected: Expected,
  found: VisibleEntry | undefined,
  operation: string,
): void {
  const actual = found && unionFingerprint(found.layer, found.stat.fingerprint);
  requireExpected(expected, actual, operation);
}

function isResultOf({ size, mtime, target }: Incoming, stat: UfsStat): boolean {
  if (stat.kind === "symlink") return stat.target === target;
  return size !== undefined && mtime !== undefined && hasSameSizeAndMtime({ size, mtime }, stat);
}

/** Adds the layer's name to any error. */
export async function withLayerName<T>(layer: UnionLayer, result: Promise<T>): Promise<T> {
  try {
    return await result;
  } catch (thrown) {
    const { code, message, outcome } = toWeirError(thrown, `Cannot use ${layer.ufs.uri}`);
    throw new WeirError(code, `${message} (layer "${layer.name}")`, { cause: thrown, outcome });
  }
}

/** @throws WeirError `InvalidArgument` for an invalid path or a reserved name */
export function checkPath(path: string, operation: string): void {
  if (!internalComponentsOf(path, operation).some((name) => name.startsWith(markPrefix))) return;
  throw new WeirError(
    "InvalidArgument",
    `${operation}: names that begin with "${markPrefix}" are reserved for union metadata`,
  );
}

/** Returns whether an overwritten version is still readable. */
async function isRetained(
  ufs: UnderFileSystem,
  path: string,
  fingerprint: string,
): Promise<boolean> {
  try {
    await buffer(ufs.read(path, { offset: 0, length: 1, fingerprint }));
    return true;
  } catch (thrown) {
    if (hasCode(thrown, "NotFound", "Stale")) return false;
    throw thrown;
  }
}

function ignoreUnreachable(thrown: unknown): undefined {
  if (!isUnreachable(thrown)) throw thrown;
}

/**
 * The layers of a union, in order of priority: what they have at a path, which of them is shown there, and how something gets
 * from one to another. What is written goes to the write layer; masks (whiteouts.ts) count in that one alone.
 */
import { buffer } from "node:stream/consumers";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import { isUnlinkedPath, markPrefix } from "../../lib/reserved-names.ts";
import { areSameBytes, needExpected } from "../conditions.ts";
import { secondsOf } from "../local/stat.ts";
import { placesOf, shown, splitPath } from "../paths.ts";
import type {
  Conditional,
  Expected,
  Going,
  PortableProperties,
  UfsStat,
  UnderFileSystem,
} from "../types.ts";
import {
  dropMask,
  dropProvenance,
  formerOf,
  hasMask,
  isCopyOf,
  isSameContent,
  isStill,
  looksAlike,
  printOfCopy,
  putMask,
  putProvenance,
} from "./whiteouts.ts";

export interface UnionLayer {
  /** Part of fingerprints: never that of another store in the same union. */
  readonly name: string;
  readonly ufs: UnderFileSystem;
}

/** What is shown at a path. */
export interface Found {
  readonly layer: UnionLayer;
  readonly stat: UfsStat;
  /** Layers that count there: of a directory those that have it. */
  readonly counting: readonly UnionLayer[];
}

/** The object that a write would replace. */
interface WriteTarget {
  readonly found: Found | undefined;
  /** Whether all layers answered. */
  readonly isComplete: boolean;
}

/** Identifies a new file or link, so that a retry recognizes the result of an earlier attempt. */
type Incoming = { readonly [Key in "size" | "mtime" | "target"]?: UfsStat[Key] | undefined };

/** Leaves room for the suffix `.hidden-N` in a name of 255 bytes. */
const maxStemBytes = 240;

export class UnionLayers {
  readonly all: readonly UnionLayer[];
  readonly write: UnionLayer;
  readonly #uri: string;

  constructor(uri: string, all: readonly UnionLayer[], writeLayer: string) {
    this.#uri = uri;
    this.all = all;
    this.write = this.named(writeLayer);
  }

  /** @throws WeirError `InvalidArgument` */
  named(name: string): UnionLayer {
    const layer = this.all.find((each) => each.name === name);
    if (layer !== undefined) return layer;
    const known = this.all.map((each) => each.name).join(", ");
    throw new WeirError(
      "InvalidArgument",
      `Cannot use layer "${name}" of ${this.#uri}: wanted one of ${known}`,
    );
  }

  /** Those beside the write layer. */
  get others(): readonly UnionLayer[] {
    return this.all.filter((layer) => layer !== this.write);
  }

  /** What is shown at a path. @throws WeirError when a layer that might have it does not answer */
  async find(path: string, operation: string): Promise<Found | undefined> {
    checkPath(path, operation);
    let counting: readonly UnionLayer[] = this.all;
    let found: Found | undefined;
    for (const prefix of path === "" ? [""] : ["", ...prefixesOf(path)]) {
      if (found !== undefined && found.stat.kind !== "directory") return undefined;
      const mayBeMasked = prefix !== "" && counting.length > 1 && counting.includes(this.write);
      const [masked, all] = await Promise.all([
        mayBeMasked ? this.hasMask(prefix) : false,
        Promise.all(counting.map((layer) => this.statIn(layer, prefix))),
      ]);
      const stats = masked ? [all[counting.indexOf(this.write)]] : all;
      if (masked) counting = [this.write];
      if (prefix === "") this.#needRoots(stats, operation);
      const place = stats.findIndex((stat) => stat !== undefined);
      if (place < 0) return undefined;
      const [layer, stat] = [counting[place]!, stats[place]!];
      counting =
        stat.kind === "directory"
          ? counting.filter((_, at) => stats[at]?.kind === "directory")
          : [layer];
      found = { layer, stat, counting };
    }
    return found;
  }

  /** As `find`, for a write. While another layer does not answer, only the write layer counts. */
  async findToReplace(path: string, operation: string): Promise<WriteTarget> {
    try {
      return { found: await this.find(path, operation), isComplete: true };
    } catch (thrown) {
      if (!isAway(thrown)) throw thrown;
      const stat = await this.statIn(this.write, path);
      const found = stat && { layer: this.write, stat, counting: [this.write] };
      return { found, isComplete: false };
    }
  }

  /**
   * Checks a precondition on the union, and returns the one that follows for the write layer.
   * Moves a hidden outside file out of the way.
   * @throws WeirError `Conflict`
   */
  async prepareWrite(
    path: string,
    { found, incoming }: { found: Found | undefined; incoming: Incoming },
    { expected, signal, permit, outlives }: Conditional,
    operation: string,
  ): Promise<Expected> {
    if (expected === undefined) return undefined;
    needShown(expected, found, operation);
    if (found === undefined) return null;
    if (found.layer === this.write) return found.stat.fingerprint;
    if (this.all.indexOf(this.write) < this.all.indexOf(found.layer)) return null;
    const hidden = await this.statIn(this.write, path);
    if (hidden === undefined) return null;
    if (isResultOf(incoming, hidden)) return hidden.fingerprint;
    const going = { signal, permit, outlives };
    return this.rescueHidden(path, { layer: this.write, hidden, visible: found }, going);
  }

  /**
   * Renames a hidden file or link to `NAME.hidden-N`, unless it has the content of the visible one.
   * Returns the precondition for replacing the path in its layer.
   */
  async rescueHidden(
    path: string,
    of: { layer: UnionLayer; hidden: UfsStat; visible: Pick<Found, "layer" | "stat"> },
    going: Going,
  ): Promise<Expected> {
    const { layer, hidden, visible } = of;
    const read = ({ ufs }: UnionLayer, { size, fingerprint }: UfsStat) =>
      ufs.read(path, { offset: 0, length: size, fingerprint, signal: going.signal });
    const source = hidden.fingerprint;
    if (hidden.kind === "directory") return source;
    if (hidden.kind === "symlink" && hidden.target === visible.stat.target) return source;
    const isDuplicate =
      hidden.kind === "file" &&
      visible.stat.kind === "file" &&
      hidden.size === visible.stat.size &&
      ((await this.isKnownAs(path, printIn(layer, source), visible.layer, visible.stat)) ||
        (await this.isKnownAs(
          path,
          printIn(visible.layer, visible.stat.fingerprint),
          layer,
          hidden,
        )) ||
        (await areSameBytes(read(layer, hidden), read(visible.layer, visible.stat))));
    if (isDuplicate) return source;
    const excess = splitPath(path).name.length - maxStemBytes;
    // Do not end within a UTF-8 sequence.
    const stem = excess > 0 ? path.slice(0, -excess).replace(/[\xc0-\xff][\x80-\xbf]*$/, "") : path;
    for (let number = 1; ; number++) {
      const to = `${stem}.hidden-${number}`;
      const stats = await Promise.all(this.all.map((each) => this.statIn(each, to)));
      if (stats.some((stat) => stat !== undefined) || (await this.hasMask(to))) continue;
      await layer.ufs.rename(path, to, { ...going, of: "file", source, expected: null });
      return null;
    }
  }

  /** A layer whose root is gone is away: what it had is not to be taken for removed. */
  #needRoots(roots: readonly (UfsStat | undefined)[], operation: string): void {
    const place = roots.findIndex((root) => root === undefined);
    if (place < 0) return;
    const { name, ufs } = this.all[place]!;
    throw new WeirError("Unavailable", `${operation}: there is no ${ufs.uri} (layer "${name}")`);
  }

  /** Undefined also for names that the store could not have. */
  async statIn(layer: UnionLayer, path: string): Promise<UfsStat | undefined> {
    try {
      return await namingLayer(layer, layer.ufs.stat(path));
    } catch (thrown) {
      if (hasCode(thrown, "InvalidArgument", "NameTooLong")) return undefined;
      throw thrown;
    }
  }

  /** Layers among `of` that have, or may have since they do not answer, something at the path that `which` is true of. */
  async having(
    of: readonly UnionLayer[],
    path: string,
    which: (stat: UfsStat, layer: UnionLayer) => boolean = () => true,
  ): Promise<UnionLayer[]> {
    const have = await Promise.all(
      of.map(async (layer) => {
        try {
          const stat = await this.statIn(layer, path);
          return stat !== undefined && which(stat, layer);
        } catch (thrown) {
          if (isAway(thrown)) return true;
          throw thrown;
        }
      }),
    );
    return of.filter((_, place) => have[place]);
  }

  hasMask(path: string): Promise<boolean> {
    return namingLayer(this.write, hasMask(this.write.ufs, path));
  }

  /** Of the path the write layer counts alone from now on. */
  async mask(path: string, going: Going): Promise<void> {
    await this.makeParents(path, going);
    await putMask(this.write.ufs, path, going);
  }

  /** Sees to it that of a path the write layer is shown. */
  async show(path: string, going: Going): Promise<void> {
    if (this.all[0] === this.write) return;
    if ((await this.having(this.others, path)).length > 0) await this.mask(path, going);
  }

  /** Takes the mask of a path away if it hides nothing. */
  async dropIdleMask(path: string, going: Going): Promise<void> {
    if ((await this.having(this.others, path)).length > 0) return;
    await dropMask(this.write.ufs, path, going);
  }

  /** Takes what is shown no more out of the other layers, but nothing newer than `shownStat`. */
  async dropHidden(
    path: string,
    of: "file" | "emptyDirectory",
    going: Going,
    shownStat?: UfsStat,
  ): Promise<void> {
    const writable = this.others.filter(({ ufs }) => !ufs.readOnly);
    for (const { ufs } of await this.having(writable, path, (stat) => !isNewer(stat, shownStat))) {
      // First: without its object no further attempt would look for it.
      if (of === "file") await dropProvenance(ufs, path, going);
      await ufs.delete(path, { of, ...going });
    }
  }

  /** Makes the directories above a path that a layer does not have, as they are shown. */
  async makeParents(path: string, going: Going, layer = this.write): Promise<void> {
    const { parent } = splitPath(path);
    if (parent === "") return;
    const { ufs } = layer;
    const there = await ufs.stat(parent);
    if (there?.kind === "directory") return;
    const operation = `Cannot make directory ${shown(parent)} in ${ufs.uri}`;
    if (there !== undefined) {
      throw new WeirError(
        "NotDirectory",
        `${operation}: layer "${layer.name}" has a ${there.kind} there, hidden by a directory of another one`,
      );
    }
    await this.makeParents(parent, going, layer);
    const above = await this.find(parent, operation).catch((thrown: unknown) => {
      if (isAway(thrown)) return undefined;
      throw thrown;
    });
    const { mode, uid, gid } = above?.stat ?? {};
    const attributes = above?.stat.kind === "directory" ? { mode, uid, gid } : undefined;
    await ufs.mkdir(parent, attributes, going);
  }

  /**
   * Copies a file or link from a layer to the same path of another one, where it is known by its former fingerprints too.
   * @throws WeirError `NotSupported` for what has no content
   */
  async copy(
    path: string,
    { source, stat, target }: { source: UnionLayer; stat: UfsStat; target: UnionLayer },
    going: Going,
  ): Promise<void> {
    await this.makeParents(path, going, target);
    // An object in a higher layer would have been shown, so one that is there now is not ours.
    const isUpward = this.all.indexOf(target) < this.all.indexOf(source);
    const isMasked = isUpward && source === this.write && (await this.hasMask(path));
    const hidden = isUpward && !isMasked ? undefined : await this.statIn(target, path);
    // Weir leaves superseded versions in the other layers, but never in the write layer.
    const visible = { layer: source, stat };
    const expected =
      hidden !== undefined && (target === this.write || isNewer(hidden, stat))
        ? await this.rescueHidden(path, { layer: target, hidden, visible }, going)
        : (hidden?.fingerprint ?? null);
    if (stat.kind === "symlink") {
      await target.ufs.symlink(path, stat.target!, { ...going, expected, attributes: stat });
      return;
    }
    if (stat.kind !== "file") {
      throw new WeirError(
        "NotSupported",
        `Cannot copy ${shown(path)} from ${source.ufs.uri} to ${target.ufs.uri}: it is a ${stat.kind}`,
      );
    }
    const { size, fingerprint, mode, uid, gid, mtime } = stat;
    const content = source.ufs.read(path, { offset: 0, length: size, fingerprint });
    // Without setuid and setgid: whoever may write to a bucket can say any mode and owner there.
    const attributes = { mode: mode & 0o1777, uid, gid, mtime };
    const properties = await propertiesIn(source, path);
    const now = await target.ufs.write(path, content, {
      size,
      attributes,
      properties,
      ...going,
      expected,
    });
    const former = [
      ...(await formerOf(source.ufs, path, fingerprint)),
      printIn(source, fingerprint),
    ];
    await putProvenance(target.ufs, path, { former, now }, going);
  }

  /** Returns the properties that a write inherits from a file that another layer shows. */
  async inheritedProperties(
    path: string,
    { found }: WriteTarget,
  ): Promise<PortableProperties | undefined> {
    try {
      if (found?.stat.kind !== "file" || found.layer === this.write) return undefined;
      return await propertiesIn(found.layer, path);
    } catch (thrown) {
      // A write needs only the write layer.
      if (isAway(thrown)) return undefined;
      throw thrown;
    }
  }

  /** Brings what another layer shows into the write layer, where it is shown from then on. */
  async copyUp(path: string, { layer, stat }: Found, going: Going): Promise<void> {
    await this.copy(path, { source: layer, stat, target: this.write }, going);
    await this.show(path, going);
  }

  /**
   * Lets an object be known as the copy that it is, where an attempt was cut short before it said so: size, times and bytes
   * are those of what another layer has there.
   */
  async mendCopy(path: string, layer: UnionLayer, stat: UfsStat, going: Going): Promise<void> {
    const { kind, size, fingerprint: now } = stat;
    if (kind !== "file" || layer.ufs.readOnly) return;
    if ((await formerOf(layer.ufs, path, now)).length > 0) return;
    for (const source of this.all) {
      if (source === layer) continue;
      const original = await this.statIn(source, path).catch((thrown: unknown) => {
        if (isAway(thrown)) return undefined;
        throw thrown;
      });
      if (original?.kind !== "file" || !looksAlike(original, stat)) continue;
      const { fingerprint } = original;
      const isSame = await areSameBytes(
        source.ufs.read(path, { offset: 0, length: size, fingerprint }),
        layer.ufs.read(path, { offset: 0, length: size, fingerprint: now }),
      );
      if (!isSame) continue;
      const former = await formerOf(source.ufs, path, fingerprint);
      const all = [...former, printIn(source, fingerprint)];
      await putProvenance(layer.ufs, path, { former: all, now }, going);
      return;
    }
  }

  /** Whether what a layer has is what had the fingerprint once, here or elsewhere. */
  async isKnownAs(
    path: string,
    wanted: string,
    layer: UnionLayer,
    stat: UfsStat,
  ): Promise<boolean> {
    const now = stat.fingerprint;
    const { layer: name, own: known } = parsePrint(wanted);
    if (name === layer.name && (await isStill(layer.ufs, path, { known, now }))) return true;
    return await isCopyOf(layer.ufs, path, { former: wanted, now });
  }

  /** By which fingerprint the write layer knows an object, or its copy of it; undefined: it had neither. */
  async printInWrite(path: string, known: string): Promise<string | undefined> {
    const { layer, own } = parsePrint(known);
    return layer === this.write.name ? own : await printOfCopy(this.write.ufs, path, known);
  }

  /** Where to read what has the fingerprint, or what is shown. @throws WeirError `NotFound` */
  async sourceOf(
    path: string,
    wanted: string | undefined,
    operation: string,
  ): Promise<{ layer: UnionLayer; fingerprint: string | undefined }> {
    if (wanted === undefined) {
      const found = await this.find(path, operation);
      if (found === undefined) throw new WeirError("NotFound", `${operation}: it is not there`);
      return { layer: found.layer, fingerprint: found.stat.fingerprint };
    }
    const { layer: name, own } = parsePrint(wanted);
    const layer = this.all.find((each) => each.name === name);
    const there = layer && (await this.statIn(layer, path));
    if (layer !== undefined && there !== undefined) {
      // Nothing but the layer itself knows what lies aside.
      const isIts = isSameContent(there.fingerprint, own) || isUnlinkedPath(path);
      if (isIts) return { layer, fingerprint: own };
    }
    for (const other of this.all) {
      const stat = await this.statIn(other, path).catch(() => undefined);
      if (stat === undefined) continue;
      // A place aside is of one file alone, which may have come here from another layer.
      if (isUnlinkedPath(path)) return { layer: other, fingerprint: undefined };
      if (await isCopyOf(other.ufs, path, { former: wanted, now: stat.fingerprint })) {
        return { layer: other, fingerprint: stat.fingerprint };
      }
    }
    // What it replaced may be kept there: the layer knows.
    if (layer !== undefined && there !== undefined) return { layer, fingerprint: own };
    const copy = isUnlinkedPath(path) ? undefined : await printOfCopy(this.write.ufs, path, wanted);
    if (copy !== undefined && (await isKept(this.write.ufs, path, copy))) {
      return { layer: this.write, fingerprint: copy };
    }
    throw new WeirError("NotFound", `${operation}: layer "${name}" has it no more`);
  }
}

/**
 * Returns the properties for a copy in another layer. A read-only layer is often someone else's
 * bucket, and its grants would publish the edited copy of a public data set.
 */
async function propertiesIn(
  { ufs }: UnionLayer,
  path: string,
): Promise<PortableProperties | undefined> {
  const properties = await ufs.propertiesOf?.(path);
  return properties && ufs.readOnly ? { ...properties, grants: undefined } : properties;
}

/**
 * Whether a hidden file was modified after the one that hides it. Weir's own copies and superseded
 * versions are not, so it counts as an outside write: it is masked, not deleted.
 */
export function isNewer(hidden: UfsStat, visible: UfsStat | undefined): boolean {
  if (hidden.kind !== "file" || visible?.kind !== "file") return false;
  return secondsOf(hidden.mtime) > secondsOf(visible.mtime) + 0.001;
}

/** Checks a precondition against the visible object. @throws WeirError `Conflict` */
export function needShown(expected: Expected, found: Found | undefined, operation: string): void {
  needExpected(expected, found && printIn(found.layer, found.stat.fingerprint), operation);
}

function isResultOf({ size, mtime, target }: Incoming, stat: UfsStat): boolean {
  if (stat.kind === "symlink") return stat.target === target;
  return size !== undefined && mtime !== undefined && looksAlike({ size, mtime }, stat);
}

/** What fails says in which layer. */
export async function namingLayer<T>(layer: UnionLayer, result: Promise<T>): Promise<T> {
  try {
    return await result;
  } catch (thrown) {
    const { code, message, outcome } = toWeirError(thrown, `Cannot use ${layer.ufs.uri}`);
    throw new WeirError(code, `${message} (layer "${layer.name}")`, { cause: thrown, outcome });
  }
}

/** @throws WeirError `InvalidArgument` for what leads nowhere, or to what is ours */
export function checkPath(path: string, operation: string): void {
  if (!placesOf(path, operation).some((name) => name.startsWith(markPrefix))) return;
  throw new WeirError(
    "InvalidArgument",
    `${operation}: names that begin with "${markPrefix}" are reserved for what a union keeps`,
  );
}

/** A path and those above it, the top first. */
export function prefixesOf(path: string): string[] {
  const names = path.split("/");
  return names.map((_, end) => names.slice(0, end + 1).join("/"));
}

/** The fingerprint in the union of what has one in a layer. */
export function printIn(layer: UnionLayer, fingerprint: string): string {
  return `${layer.name}:${fingerprint}`;
}

/** What a layer has, as it is in the union. */
export function inUnion<S extends UfsStat>(layer: UnionLayer, stat: S): S {
  return { ...stat, fingerprint: printIn(layer, stat.fingerprint) };
}

export function parsePrint(fingerprint: string): { layer: string; own: string } {
  const colon = fingerprint.indexOf(":");
  return { layer: fingerprint.slice(0, colon), own: fingerprint.slice(colon + 1) };
}

/** Whether what a write replaced can still be read. */
async function isKept(ufs: UnderFileSystem, path: string, fingerprint: string): Promise<boolean> {
  try {
    await buffer(ufs.read(path, { offset: 0, length: 1, fingerprint }));
    return true;
  } catch (thrown) {
    if (hasCode(thrown, "NotFound", "Stale")) return false;
    throw thrown;
  }
}

/** Whether a store did not answer. */
function isAway(thrown: unknown): boolean {
  return hasCode(thrown, "Unavailable", "DeadlineExceeded");
}

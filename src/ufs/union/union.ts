/**
 * Several stores as one: layers in an order of priority, one of which takes what is written. Directories merge; of any other
 * name the first layer that has it is shown. What cannot be removed where it lies is hidden by a mask in the write layer
 * (whiteouts.ts); masks in other layers, which were write layers once, mean nothing.
 *
 * Invariants
 * 1. A fingerprint begins with the name of its layer: an object that another layer shows now is another object. Reading by a
 *    fingerprint asks that layer alone, so it goes on while others are away, and finds a copy that was made in between.
 * 2. What was removed or moved away is shown no more, whatever layer had it; what was written is shown. A mask comes before
 *    the removal of what it would let through.
 * 3. Nothing is said to be missing, and nothing listed, while a layer that might have it does not answer.
 * 4. A write needs the write layer alone. Of a layer that does not answer it is assumed that it has the name.
 */
import { hasCode, WeirError } from "../../lib/errors.ts";
import { isStagingPath, isUnlinkedPath, markPrefix } from "../../lib/reserved-names.ts";
import { deleteEach } from "../batch-delete.ts";
import { cannot, cannotRename, needBelowRoot, needOutside, shown } from "../paths.ts";
import type {
  Conditional,
  FileEnd,
  FileToRemove,
  Going,
  LinkOptions,
  ListOptions,
  Move,
  ReadOptions,
  Removal,
  UfsAttributes,
  UfsPage,
  UfsStat,
  UnderFileSystem,
  WriteOptions,
} from "../types.ts";
import { gather, movedAtOnce } from "./copy-up.ts";
import {
  checkPath,
  type Found,
  inUnion,
  isNewer,
  namingLayer,
  needShown,
  parsePrint,
  printIn,
  type UnionLayer,
  UnionLayers,
} from "./layers.ts";
import { mergedNames } from "./list.ts";
import {
  changeAttributes,
  dropMarksIn,
  dropProvenance,
  formerOf,
  masksIn,
  putProvenance,
} from "./whiteouts.ts";
import { relocate, type Relocation } from "./relocate.ts";

/** What the layers have at a path. */
export interface Whereabouts {
  /** The layer that is shown; undefined: the path is not there. */
  readonly shown: string | undefined;
  /** Layers that have an object there, in order of priority, whether it is shown or not. */
  readonly layers: readonly { readonly name: string; readonly stat: UfsStat }[];
}

type FileRemoval = Extract<Removal, { of: "file" }> & Going;

export class UnionFileSystem implements UnderFileSystem {
  readonly uri: string;
  readonly readOnly: boolean;
  readonly #layers: UnionLayers;

  /** `layers` in order of priority; the one named `writeLayer` must not be read-only, unless nothing is ever written. */
  constructor(options: { uri: string; layers: readonly UnionLayer[]; writeLayer: string }) {
    this.uri = options.uri;
    this.#layers = new UnionLayers(options.uri, options.layers, options.writeLayer);
    this.readOnly = this.#layers.write.ufs.readOnly;
  }

  async list(path: string, options: ListOptions): Promise<UfsPage> {
    const operation = cannot(this, "list", path);
    const found = await this.#layers.find(path, operation);
    if (found === undefined)
      throw new WeirError("NotFound", `${operation}: there is no such directory`);
    if (found.stat.kind !== "directory") {
      throw new WeirError("NotDirectory", `${operation}: it is a ${found.stat.kind}`);
    }
    const { counting } = found;
    if (options.limit === 0) {
      await Promise.all(counting.map((layer) => namingLayer(layer, layer.ufs.list(path, options))));
      return { entries: [], last: false };
    }
    const { write } = this.#layers;
    const isMasked = counting.includes(write)
      ? await namingLayer(write, masksIn(write.ufs, path, options.signal))
      : () => false;
    const counts = (name: string, layer: UnionLayer) =>
      !name.startsWith(markPrefix) && (layer === write || isMasked(name) !== true);
    for (let { after } = options; ; ) {
      const { names, upTo } = await mergedNames(counting, path, { ...options, after, counts });
      const entries = await Promise.all(
        names.map(async ({ name, shown }) => {
          const isSure = isMasked(name) !== undefined || isOf(write, shown);
          const isShown = isSure || !(await this.#layers.hasMask(joined(path, name)));
          return (isShown ? shown : undefined) ?? (await this.#entryOf(path, name, operation));
        }),
      );
      const present = entries.filter((entry) => entry !== undefined);
      if (upTo === undefined) return { entries: present, last: true };
      if (present.length > 0) return { entries: present, last: false, after: upTo };
      after = upTo;
    }
  }

  async #entryOf(directory: string, name: string, operation: string) {
    const found = await this.#layers.find(joined(directory, name), operation);
    return found && { name, ...inUnion(found.layer, found.stat) };
  }

  async stat(path: string): Promise<UfsStat | undefined> {
    const found = await this.#layers.find(path, cannot(this, "stat", path));
    return found && inUnion(found.layer, found.stat);
  }

  /** As `stat`, but answers from the write layer while another layer does not answer. */
  async statToReplace(path: string): Promise<UfsStat | undefined> {
    const { found } = await this.#layers.findToReplace(path, cannot(this, "stat", path));
    return found && inUnion(found.layer, found.stat);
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
    this.#needTarget(path, operation);
    const { write } = this.#layers;
    if (isStagingPath(path)) return printIn(write, await write.ufs.write(path, source, options));
    const target = await this.#layers.findToReplace(path, operation);
    const incoming = { size: options.size, mtime: options.attributes?.mtime };
    const expected = await this.#layers.prepareWrite(
      path,
      { ...target, incoming },
      options,
      operation,
    );
    await this.#layers.makeParents(path, goingOf(options));
    // What another layer has stays there, hidden; but its copy here may be all that is left of it.
    const keeps = options.keeps && (await this.#layers.printInWrite(path, options.keeps));
    // The write layer enforces its own condition, but knows nothing of the other layers.
    // A layer that has just failed to answer is not asked again: each try costs a timeout.
    const check = async () =>
      needShown(
        options.expected,
        (await this.#layers.findToReplace(path, operation)).found,
        operation,
      );
    const checked =
      target.isComplete && expected !== undefined ? followedBy(source, check) : source;
    const properties = await this.#layers.inheritedProperties(path, target);
    const own = await write.ufs.write(path, checked, { ...options, properties, keeps, expected });
    await this.#layers.show(path, goingOf(options));
    return printIn(write, own);
  }

  async forgetReplaced(path: string, fingerprint: string): Promise<void> {
    this.#needTarget(path, cannot(this, "forget what was replaced at", path));
    const own = await this.#layers.printInWrite(path, fingerprint);
    if (own !== undefined) await this.#layers.write.ufs.forgetReplaced(path, own);
  }

  async delete(path: string, what: Removal & Going): Promise<FileEnd> {
    const operation = cannot(this, "delete", path);
    if (isStagingPath(path)) return this.#layers.write.ufs.delete(path, what);
    if (isUnlinkedPath(path)) {
      for (const { ufs } of this.#layers.all) {
        if (!ufs.readOnly) await ufs.delete(path, { of: "file", ...goingOf(what) });
      }
      return { aside: false };
    }
    this.#needTarget(path, operation);
    const found = await this.#layers.find(path, operation);
    if (what.of === "file") return await this.#deleteFile(path, found, what);
    // An earlier attempt may have come as far as the mask.
    if (found === undefined) await this.#layers.dropHidden(path, "emptyDirectory", goingOf(what));
    if (found?.stat.kind !== "directory") return { aside: false };
    await this.#deleteEmpty(path, what);
    return { aside: false };
  }

  deleteFiles(files: readonly FileToRemove[], going: Going): Promise<readonly FileEnd[]> {
    return deleteEach(this, files, going);
  }

  async rename(from: string, to: string, how: Move & Going): Promise<{ aside: boolean }> {
    const operation = cannotRename(this, from, to);
    this.#needTarget(from, operation);
    this.#needTarget(to, operation);
    needOutside(from, to, operation);
    const found = await this.#layers.find(from, operation);
    needShown(how.source, found, operation);
    if (found !== undefined) {
      await this.#layers.makeParents(to, goingOf(how));
      if (found.stat.kind !== "directory") return await this.#moveFile(found, from, to, how);
      await this.#moveTree(found, from, to, how);
      return { aside: false };
    }
    if ((await this.#layers.find(to, operation)) === undefined) {
      throw new WeirError("NotFound", `${operation}: there is no ${shown(from)}`);
    }
    // It was done before: the layer knows what of it. What follows may be left.
    const moved = await this.#layers.write.ufs.rename(from, to, how).catch((thrown: unknown) => {
      if (hasCode(thrown, "NotFound")) return undefined;
      throw thrown;
    });
    if (moved === undefined) return { aside: false };
    await this.#endMove(from, to, how);
    return moved;
  }

  async mkdir(path: string, attributes?: UfsAttributes, going: Going = {}): Promise<void> {
    const operation = cannot(this, "make directory", path);
    this.#needTarget(path, operation);
    const found = await this.#layers.find(path, operation);
    if (found !== undefined && found.stat.kind !== "directory") {
      throw new WeirError("AlreadyExists", `${operation}: there is a ${found.stat.kind}`);
    }
    const { write } = this.#layers;
    if (found === undefined || found.counting.includes(write)) {
      await this.#layers.makeParents(path, going);
      await write.ufs.mkdir(path, attributes, going);
    } else if (attributes !== undefined) {
      await this.setAttributes(path, attributes, going);
    }
  }

  async symlink(path: string, target: string, going: LinkOptions = {}): Promise<void> {
    const operation = cannot(this, "make symbolic link", path);
    this.#needTarget(path, operation);
    const { found } = await this.#layers.findToReplace(path, operation);
    const incoming = { target };
    const expected = await this.#layers.prepareWrite(path, { found, incoming }, going, operation);
    await this.#layers.makeParents(path, goingOf(going));
    await this.#layers.write.ufs.symlink(path, target, { ...going, expected });
    await this.#layers.show(path, goingOf(going));
  }

  /**
   * Where the object lies, or in all layers that have the directory; those that are read-only keep what they have, and the
   * change is known to Weir alone.
   */
  async setAttributes(
    path: string,
    attributes: UfsAttributes,
    going: Conditional = {},
  ): Promise<string | undefined> {
    const operation = cannot(this, "change attributes of", path);
    const found = await this.#layers.find(path, operation);
    if (found === undefined) throw new WeirError("NotFound", `${operation}: it is not there`);
    const { stat } = found;
    needShown(going.expected, found, operation);
    const how = { ...going, expected: going.expected && stat.fingerprint };
    let changed: string | undefined;
    for (const layer of found.counting) {
      if (layer.ufs.readOnly) continue;
      const own = await changeAttributes(layer.ufs, path, { stat, attributes }, how);
      if (layer === found.layer && own !== undefined) changed = printIn(layer, own);
    }
    return changed;
  }

  async checkWritable(): Promise<void> {
    const checks = this.#layers.all.map((layer) =>
      namingLayer(layer, layer.ufs.checkWritable?.() ?? Promise.resolve()),
    );
    await Promise.all(checks);
  }

  async close(): Promise<void> {
    await Promise.all(this.#layers.all.map(({ ufs }) => ufs.close()));
  }

  /** In which layers an object lies, and which of them is shown. @throws WeirError when a layer does not answer */
  async whereIs(path: string): Promise<Whereabouts> {
    const found = await this.#layers.find(path, cannot(this, "locate", path));
    const { all } = this.#layers;
    const stats = await Promise.all(all.map((layer) => this.#layers.statIn(layer, path)));
    const layers = all.flatMap(({ name }, place) => {
      const stat = stats[place];
      return stat === undefined ? [] : [{ name, stat }];
    });
    return { shown: found?.layer.name, layers };
  }

  /** What the object that is known by a fingerprint has for one now; undefined: another one is shown, or none. */
  async presentOf(path: string, known: string): Promise<string | undefined> {
    const found = await this.#layers.find(path, cannot(this, "stat", path));
    if (found?.stat.kind !== "file") return undefined;
    const { layer, stat } = found;
    const isIt = await this.#layers.isKnownAs(path, known, layer, stat);
    return isIt ? printIn(layer, stat.fingerprint) : undefined;
  }

  /** Whether the object with the fingerprint `now` is the version `known`, perhaps in another layer. */
  async isCopy(
    path: string,
    { known, now }: { known: string; now: string },
    going: Going,
  ): Promise<boolean> {
    const found = await this.#layers.find(path, cannot(this, "stat", path));
    if (found === undefined || printIn(found.layer, found.stat.fingerprint) !== now) return false;
    await this.#layers.mendCopy(path, found.layer, found.stat, going);
    return await this.#layers.isKnownAs(path, known, found.layer, found.stat);
  }

  /** Moves or copies an object between layers: see relocate.ts. */
  relocate(path: string, how: Relocation): Promise<string> {
    this.#needTarget(path, cannot(this, "move", path));
    return relocate(this.#layers, path, how);
  }

  async #deleteFile(
    path: string,
    shownNow: Found | undefined,
    what: FileRemoval,
  ): Promise<FileEnd> {
    const { fingerprint, aside } = what;
    const going = goingOf(what);
    const layers = this.#layers;
    let found = shownNow;
    if (found?.stat.kind === "directory") return { aside: false };
    if (found === undefined) {
      await this.#deleteMasked(path, what);
      return { aside: await this.#isAside(aside?.path) };
    }
    if (fingerprint !== undefined) await layers.mendCopy(path, found.layer, found.stat, going);
    if (
      fingerprint !== undefined &&
      !(await layers.isKnownAs(path, fingerprint, found.layer, found.stat))
    ) {
      return { aside: false, isChanged: true };
    }
    if (aside?.must === true && found.layer.ufs.readOnly && found.stat.kind === "file") {
      // It cannot lie aside where it is.
      await layers.copyUp(path, found, going);
      found = (await layers.find(path, cannot(this, "delete", path))) ?? found;
    }
    const visible = fingerprint === undefined ? undefined : found.stat;
    // A mask cannot hide a file of the write layer, so a newer one needs another name.
    const hidden =
      found.layer === layers.write ? undefined : await layers.statIn(layers.write, path);
    if (hidden !== undefined && isNewer(hidden, visible)) {
      await layers.rescueHidden(path, { layer: layers.write, hidden, visible: found }, going);
    }
    const stays = await layers.having(
      layers.others,
      path,
      (stat, { ufs }) => ufs.readOnly || stat.kind === "directory" || isNewer(stat, visible),
    );
    if (stays.length > 0) {
      // The mask would show what the write layer has hidden there.
      if (found.layer !== layers.write)
        await layers.write.ufs.delete(path, { of: "file", ...going });
      await layers.mask(path, going);
    }
    // From the last on: what is shown goes when nothing is left that it hides.
    let isAside = false;
    for (const layer of [...layers.all].reverse()) {
      if (layer.ufs.readOnly) continue;
      const isShown = layer === found.layer;
      const masked =
        !isShown && stays.includes(layer) ? await layers.statIn(layer, path) : undefined;
      if (masked !== undefined && isNewer(masked, visible)) continue;
      const removal = isShown ? { aside, fingerprint: found.stat.fingerprint } : {};
      const done = await layer.ufs.delete(path, { of: "file", ...removal, ...going });
      isAside ||= done.aside;
      await dropProvenance(layer.ufs, path, going);
    }
    return { aside: isAside };
  }

  /** An earlier attempt may have come as far as the mask: who has the file open will look for it aside. */
  async #deleteMasked(path: string, what: FileRemoval): Promise<void> {
    const layers = this.#layers;
    if (what.fingerprint === undefined) return;
    for (const layer of layers.others) {
      const stat = layer.ufs.readOnly ? undefined : await layers.statIn(layer, path);
      if (stat?.kind !== "file") continue;
      if (!(await layers.isKnownAs(path, what.fingerprint, layer, stat))) continue;
      await layer.ufs.delete(path, { ...what, fingerprint: stat.fingerprint });
      await dropProvenance(layer.ufs, path, goingOf(what));
    }
  }

  async #isAside(path: string | undefined): Promise<boolean> {
    if (path === undefined) return false;
    return (await this.#layers.having(this.#layers.all, path)).length > 0;
  }

  /** What hides the names of others below it goes last, and what hides the others themselves comes first. */
  async #deleteEmpty(path: string, what: Going): Promise<void> {
    const going = goingOf(what);
    const layers = this.#layers;
    const { entries } = await this.list(path, { limit: 1 });
    if (entries.length > 0) return;
    if ((await layers.having(layers.others, path)).length > 0) await layers.mask(path, going);
    for (const { ufs } of [...layers.all].reverse()) {
      if (ufs.readOnly) continue;
      if (ufs === layers.write.ufs) await dropMarksIn(ufs, path, going);
      await ufs.delete(path, { of: "emptyDirectory", ...going });
    }
  }

  /** Moves what is shown at a path, whose new parent is in the write layer. */
  async #moveFile(
    found: Found,
    from: string,
    to: string,
    how: Move & Going,
  ): Promise<{ aside: boolean }> {
    const layers = this.#layers;
    const { write } = layers;
    const going = goingOf(how);
    const isWriteLayers = found.layer === write;
    let own = found.stat.fingerprint;
    if (!isWriteLayers) {
      await layers.copyUp(from, found, going);
      own = (await write.ufs.stat(from))?.fingerprint ?? own;
    }
    // First the mask: when it has moved, what others have of that name would be shown in its place.
    if ((await layers.having(layers.others, from)).length > 0) await layers.mask(from, going);
    if (isWriteLayers) await layers.mendCopy(from, write, found.stat, going);
    const former = await formerOf(write.ufs, from, own);
    if (former.length > 0) await putProvenance(write.ufs, to, { former, now: own }, going);
    const operation = cannotRename(this, from, to);
    const target = await layers.findToReplace(to, operation);
    const expected = await layers.prepareWrite(
      to,
      { ...target, incoming: found.stat },
      how,
      operation,
    );
    const moved = await write.ufs.rename(from, to, {
      ...how,
      expected,
      source: how.source && own,
      replacedProperties: await layers.inheritedProperties(to, target),
    });
    await this.#endMove(from, to, how);
    return moved;
  }

  /** What is left to do when the write layer has moved something. */
  async #endMove(from: string, to: string, how: Move & Going): Promise<void> {
    const layers = this.#layers;
    const going = goingOf(how);
    await layers.show(to, going);
    if (how.of === "directory") return;
    await dropProvenance(layers.write.ufs, from, going);
    await layers.dropHidden(from, "file", going, await layers.statIn(layers.write, to));
  }

  /**
   * Whether a directory can be put at the path in one step. One that is shown there as empty is taken away: masks in it may be
   * all that it has. In one with names an earlier attempt was cut short.
   */
  async #hasSpace(to: string, going: Going): Promise<boolean> {
    const layers = this.#layers;
    const { ufs } = layers.write;
    // No name of others is ever shown below it.
    if ((await layers.having(layers.others, to)).length > 0) await layers.mask(to, going);
    if ((await ufs.stat(to)) === undefined) return true;
    if ((await this.list(to, { limit: 1 })).entries.length > 0) return false;
    await dropMarksIn(ufs, to, going);
    await ufs.delete(to, { of: "emptyDirectory", ...going });
    return true;
  }

  /** The move in the write layer comes last: from then on readers find nothing, until they are told of the new place. */
  async #moveTree(found: Found, from: string, to: string, how: Move & Going): Promise<void> {
    const layers = this.#layers;
    const going = goingOf(how);
    await gather(
      { union: this, layers, going, operation: cannotRename(this, from, to) },
      from,
      found,
    );
    if ((await layers.having(layers.others, from)).length > 0) await layers.mask(from, going);
    if (await this.#hasSpace(to, going)) {
      await layers.write.ufs.rename(from, to, {
        of: "directory",
        expected: how.expected,
        ...going,
      });
    } else {
      await this.#mergeTree(found, from, to, going);
    }
  }

  /** Into a directory that has names: name by name, each of which is there or here at any time. */
  async #mergeTree(found: Found, from: string, to: string, going: Going): Promise<void> {
    const { mode, uid, gid } = found.stat;
    await this.#layers.write.ufs.setAttributes(to, { mode, uid, gid }, going);
    for (;;) {
      // Always the first page: what was moved is listed no more.
      const { entries } = await this.list(from, { limit: movedAtOnce });
      if (entries.length === 0) break;
      for (const { name, kind } of entries) {
        const of = kind === "directory" ? "directory" : "file";
        await this.rename(`${from}/${name}`, `${to}/${name}`, { of, ...going });
      }
    }
    await this.#deleteEmpty(from, going);
  }

  #needTarget(path: string, operation: string): void {
    checkPath(path, operation);
    needBelowRoot(path, operation);
  }
}

async function* followedBy(
  source: AsyncIterable<Uint8Array>,
  check: () => Promise<unknown>,
): AsyncIterable<Uint8Array> {
  yield* source;
  await check();
}

function joined(directory: string, name: string): string {
  return directory === "" ? name : `${directory}/${name}`;
}

function isOf(layer: UnionLayer, shown: UfsStat | undefined): boolean {
  return shown !== undefined && parsePrint(shown.fingerprint).layer === layer.name;
}

/** What of an order says whether it goes on, for the steps that it is made of. */
function goingOf({ signal, permit, outlives }: Going): Going {
  return { signal, permit, outlives };
}

/**
 * What a union of stores keeps in its layers beside the objects: small objects with reserved names, hidden from listings.
 *
 * - A *mask* `.weir-layer-mask-HASH` beside a name, in the write layer, says that of this name, and of all below it, that
 *   layer counts alone, also if it has nothing there: so it hides what other layers have and cannot be removed.
 * - A *provenance* `.weir-layer-from-HASH` says of which fingerprints the object beside it is a copy, as long as it has one
 *   fingerprint itself: who knows the object by where it was before finds it here.
 *
 * HASH is of the name, so that a mark is no longer than other names may be; a mask has the name as its content, for people.
 */
import { createHash } from "node:crypto";
import { hasCode } from "../../lib/errors.ts";
import { markPrefix } from "../../lib/reserved-names.ts";
import { contentPart, secondsOf } from "../local/stat.ts";
import { splitPath } from "../paths.ts";
import type { Going, UfsAttributes, UfsStat, UnderFileSystem } from "../types.ts";

const maskPrefix = `${markPrefix}mask-`;
const provenancePrefix = `${markPrefix}from-`;
/** Former fingerprints that a copy is known by; earlier ones are forgotten. */
const maxFormer = 8;
const pageLength = 1000;
/** A mark is never longer; what is, is none. */
const maxMarkBytes = 16_384;

function markPath(prefix: string, path: string): string {
  const { parent, name } = splitPath(path);
  const mark = prefix + hashOf(name);
  return parent === "" ? mark : `${parent}/${mark}`;
}

function hashOf(name: string): string {
  return createHash("sha256").update(name, "latin1").digest("hex").slice(0, 32);
}

/** A mark whose key is too long for its layer cannot exist. */
function ifTooLong(thrown: unknown): undefined {
  if (!hasCode(thrown, "NameTooLong")) throw thrown;
}

export async function hasMask(ufs: UnderFileSystem, path: string): Promise<boolean> {
  return (await ufs.stat(markPath(maskPrefix, path)).catch(ifTooLong)) !== undefined;
}

export async function putMask(ufs: UnderFileSystem, path: string, going: Going): Promise<void> {
  const { name } = splitPath(path);
  await putMark(ufs, markPath(maskPrefix, path), Buffer.from(name, "latin1"), going);
}

export async function dropMask(ufs: UnderFileSystem, path: string, going: Going): Promise<void> {
  await ufs.delete(markPath(maskPrefix, path), { of: "file", ...going }).catch(ifTooLong);
}

/** Takes all marks out of a directory in which nothing else is left. */
export async function dropMarksIn(
  ufs: UnderFileSystem,
  directory: string,
  going: Going,
): Promise<void> {
  for (;;) {
    if ((await ufs.stat(directory)) === undefined) return;
    const { entries, last } = await ufs.list(directory, { after: markPrefix, limit: pageLength });
    const marks = entries.filter(({ name }) => name.startsWith(markPrefix));
    for (const { name } of marks) {
      await ufs.delete(`${directory}/${name}`, { of: "file", ...going });
    }
    if (last || marks.length < entries.length || marks.length === 0) return;
  }
}

/**
 * The masks of a directory, as a question for each name. Undefined: there are so many that `hasMask` is to be asked, since they
 * would fill the memory, and take longer to list than the names that are looked for.
 */
export async function masksIn(
  ufs: UnderFileSystem,
  directory: string,
  signal: AbortSignal | undefined,
): Promise<(name: string) => boolean | undefined> {
  const hashes = new Set<string>();
  // Mostly there are few, or none.
  for (const limit of [16, pageLength]) {
    const { entries, last } = await ufs.list(directory, { after: maskPrefix, limit, signal });
    const masks = entries.filter(({ name }) => name.startsWith(maskPrefix));
    for (const { name } of masks) hashes.add(name.slice(maskPrefix.length));
    if (last || masks.length < entries.length) {
      return (name) => hashes.size > 0 && hashes.has(hashOf(name));
    }
  }
  return () => undefined;
}

interface Provenance {
  /** Fingerprints, with their layers, that the object had elsewhere; the latest last. */
  readonly former: readonly string[];
  /** Its own in the layer. */
  readonly now: string;
  /** While it is given another time, and with that a fingerprint that nobody can foretell: what it is known by then. */
  readonly next?: Looks | undefined;
}

type Looks = Pick<UfsStat, "size" | "mtime">;

/** Whether size and time are the same; a store may round the time that it is given. */
export function looksAlike(a: Looks, b: Looks): boolean {
  return a.size === b.size && Math.abs(secondsOf(a.mtime) - secondsOf(b.mtime)) <= 0.001;
}

/** Whether two fingerprints, of one layer, are of one content: a move or a chmod changes a part of some. */
export function isSameContent(a: string, b: string): boolean {
  return contentPart(a) === contentPart(b);
}

/** Whether the object at `path`, which has the fingerprint `now`, is a copy of what had the fingerprint `former`. */
export async function isCopyOf(
  ufs: UnderFileSystem,
  path: string,
  { former, now }: { former: string; now: string },
): Promise<boolean> {
  return (await formerOf(ufs, path, now)).some((each) => isSameContent(each, former));
}

/** The fingerprint of the copy that was made at `path` of what had `former`, whether it still lies there or not. */
export async function printOfCopy(
  ufs: UnderFileSystem,
  path: string,
  former: string,
): Promise<string | undefined> {
  const found = await provenanceOf(ufs, path);
  return found?.former.some((each) => isSameContent(each, former)) ? found.now : undefined;
}

/** Former fingerprints of the object at `path`, if it still is that copy. */
export async function formerOf(
  ufs: UnderFileSystem,
  path: string,
  now: string,
): Promise<readonly string[]> {
  const found = await provenanceOf(ufs, path);
  if (found === undefined) return [];
  if (await isStill(ufs, path, { known: found.now, now })) return found.former;
  if (found.next === undefined) return [];
  const stat = await ufs.stat(path);
  return stat?.fingerprint === now && looksAlike(stat, found.next) ? found.former : [];
}

/** As the store's `setAttributes`, of the object with `stat`; a copy stays known as one, wherever this is cut short. */
export async function changeAttributes(
  ufs: UnderFileSystem,
  path: string,
  { stat, attributes }: { stat: UfsStat; attributes: UfsAttributes },
  going: Going,
): Promise<string | undefined> {
  const { kind, size, fingerprint: now } = stat;
  const { mtime } = attributes;
  const change = () => ufs.setAttributes(path, attributes, going);
  if (kind !== "file" || mtime === undefined) return await change();
  const former = await formerOf(ufs, path, now);
  if (former.length === 0) return await change();
  await putProvenance(ufs, path, { former, now, next: { size, mtime } }, going);
  const changed = await change();
  await putProvenance(ufs, path, { former, now: changed ?? now }, going);
  return changed;
}

/** Whether the object at `path` is the one that its store knew by another fingerprint, perhaps before it moved it. */
export async function isStill(
  ufs: UnderFileSystem,
  path: string,
  { known, now }: { known: string; now: string },
): Promise<boolean> {
  if (isSameContent(known, now)) return true;
  return (await ufs.formerOf?.(path, now))?.includes(known) === true;
}

export async function putProvenance(
  ufs: UnderFileSystem,
  path: string,
  of: Provenance,
  going: Going,
): Promise<void> {
  const value = { ...of, former: of.former.slice(-maxFormer) };
  const content = Buffer.from(JSON.stringify(value));
  await putMark(ufs, markPath(provenancePrefix, path), content, going);
}

export async function dropProvenance(
  ufs: UnderFileSystem,
  path: string,
  going: Going,
): Promise<void> {
  await ufs.delete(markPath(provenancePrefix, path), { of: "file", ...going }).catch(ifTooLong);
}

async function provenanceOf(ufs: UnderFileSystem, path: string): Promise<Provenance | undefined> {
  const parts: Uint8Array[] = [];
  try {
    const range = { offset: 0, length: maxMarkBytes };
    for await (const part of ufs.read(markPath(provenancePrefix, path), range)) parts.push(part);
    const value = JSON.parse(Buffer.concat(parts).toString()) as Partial<Provenance>;
    const { former, now, next } = value;
    return Array.isArray(former) && typeof now === "string" ? { former, now, next } : undefined;
  } catch (thrown) {
    if (hasCode(thrown, "NotFound", "NotDirectory", "NameTooLong") || thrown instanceof SyntaxError)
      return;
    throw thrown;
  }
}

async function putMark(
  ufs: UnderFileSystem,
  path: string,
  content: Buffer,
  going: Going,
): Promise<void> {
  async function* source(): AsyncIterable<Uint8Array> {
    yield await Promise.resolve(content);
  }
  // A precondition of the caller is about the object, not about its marks.
  await ufs.write(path, source(), { size: content.length, ...going, expected: undefined });
}

/**
 * The names and inode ids of stable paths, which lead into one generation of a data set. Pure.
 *
 *     /images/.weir-generations           no listing shows it, so a walk sees one generation
 *     /images/.weir-generations/3/…       the files of generation 3
 *     /images/.weir-generations/current   a symbolic link to a number, like each generation's name
 *
 * A file has one inode id under both of its paths, and so one set of pages in the kernel. A directory
 * cannot, because the kernel keeps one name for it. Suppose that a job works in `3/train`, and another
 * program looks up `/images/train`. The kernel would move the job there, and its next `..` would leave the
 * generation. So directories and links have a second, stable id.
 */
import { firstDataSetId, type InodeId } from "./ids.ts";

export const generationsName = ".weir-generations";
export const currentName = "current";

/** The ids of the masters stay below this for a century of restores (master/backup/restore.ts). */
const idsPerKind = 2 ** 50;
const firstStableId = firstDataSetId + idsPerKind;
const firstDirectoryId = firstStableId + idsPerKind;

interface Ids {
  readonly first: InodeId;
  readonly rows: number;
}

export function isStableId(id: InodeId): boolean {
  return id >= firstStableId && id < firstDirectoryId;
}

export function stableIdOf(row: InodeId): InodeId {
  return (row + idsPerKind) as InodeId;
}

/** Returns the id of the link to a generation: the spare one after its last row. */
export function linkIdOf({ first, rows }: Ids): InodeId {
  return (first + rows) as InodeId;
}

/** Returns the id of the directory that has a generation's number as its name. */
export function topIdOf(generation: Ids): InodeId {
  return stableIdOf(linkIdOf(generation));
}

/** Returns the id of the directory `generationsName` in a data set's root. */
export function generationsIdOf(root: InodeId): InodeId {
  return (firstDirectoryId + root) as InodeId;
}

export function isGenerationsId(id: InodeId): boolean {
  return id >= firstDirectoryId && id < firstDirectoryId + idsPerKind;
}

/** Reverses `stableIdOf` and `generationsIdOf`, whose results the masters do not know. */
export function plainIdOf(id: InodeId): InodeId {
  if (isStableId(id)) return (id - idsPerKind) as InodeId;
  return isGenerationsId(id) ? ((id - firstDirectoryId) as InodeId) : id;
}

export function stablePathOf(root: string, generation: number): string {
  return `${root}/${generationsName}/${generation}`;
}

export interface StablePath {
  /** The name in `generationsName`, or undefined for that directory itself. */
  readonly name: string | undefined;
  /** The path below that name, or undefined if not even a slash follows it. */
  readonly rest: string | undefined;
}

/** Divides a path below a data set's root. Returns undefined for an ordinary one. */
export function splitStablePath(path: string): StablePath | undefined {
  if (!path.includes(generationsName)) return undefined;
  const names = path.split("/");
  const next = (from: number) =>
    names.findIndex((each, at) => at >= from && each !== "" && each !== ".");
  if (names[next(0)] !== generationsName) return undefined;
  const at = next(next(0) + 1);
  const hasRest = at >= 0 && at < names.length - 1;
  return { name: names[at], rest: hasRest ? names.slice(at + 1).join("/") : undefined };
}

/** Returns whether a name in `generationsName` is a link. A generation's name begins with a letter. */
export function isLinkName(name: string): boolean {
  return !/^\d/.test(name);
}

/** Finds a generation by its number, its name or `currentName`, in a list that ends with the current one. */
export function generationNamed<T extends { number: number; name: string | undefined }>(
  generations: readonly T[],
  wanted: string,
): T | undefined {
  if (wanted === currentName) return generations.at(-1);
  return generations.find(({ number, name }) => wanted === name || wanted === `${number}`);
}

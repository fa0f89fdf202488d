/** Limits and rules for the outputs of a job. */
import { createHash } from "node:crypto";
import { posix } from "node:path";

/** Maximum number of files, and of subdirectories, in one directory output. */
export const maxOutputFiles = 100_000;

/** Maximum number of entries in one `stageOutputs` or `fillOutputs`. */
export const maxOutputBatch = 256;

/**
 * Maximum number of existing files and directories that a job adopts or replaces. The command that
 * publishes its outputs checks each of them.
 */
export const maxAdoptedEntries = 10_000;

/** Tells the user what to do about a file that is in the way of an output. */
export const forceHint = "move or remove it first, or replace it with --force";

/**
 * Returns a digest of one fact per path, in any order. Paths are byte strings below an output, such
 * as "/a/b", or "" for the output itself.
 */
export function digestOf(facts: readonly (readonly [path: string, fact: string])[]): string {
  const hash = createHash("sha256");
  for (const line of facts.map((each) => `${each.join("\0")}\0`).sort())
    hash.update(line, "latin1");
  return hash.digest("hex");
}

/** Identifies an entry and its content. A directory's entries have facts of their own. */
export function versionFact(inode: number, entry: { kind: string; version: number }): string {
  return entry.kind === "file" ? `${inode} ${entry.version}` : String(inode);
}

/** Describes an entry's content. `hash` is the BLAKE3 of a regular file. */
export function contentFact(
  { kind, target }: { kind: string; target?: string | undefined },
  hash: string | undefined,
): string {
  return `${kind} ${target ?? hash ?? ""}`;
}

/**
 * Returns whether a symbolic link at `path`, relative to an output directory, stays inside that
 * directory. Only leading ".." components are allowed, because one that follows another link would
 * start from that link's target.
 */
export function staysInside(path: string, target: string): boolean {
  const names = target.split("/").filter((name) => name !== "" && name !== ".");
  const ups = names.lastIndexOf("..") + 1;
  return (
    /^[^/\0][^\0]{0,4094}$/.test(target) &&
    ups < path.split("/").length &&
    names.slice(0, ups).every((name) => name === "..")
  );
}

/**
 * Returns the absolute path to which a link at the absolute `path` leads. Returns undefined unless its
 * target stays inside the root, as in `staysInside`.
 */
export function linkedPathOf(path: string, target: string): string | undefined {
  return staysInside(path.slice(1), target) ? absolutePath(path, "..", target) : undefined;
}

/** Joins and normalizes Weir paths, without looking at the namespace. */
export function absolutePath(...paths: readonly string[]): string {
  return posix.resolve("/", ...paths);
}

/** Resolves paths and globs within one generation of a data set. */
import { WeirError } from "../lib/errors.ts";
import { compileGlob } from "../lib/glob.ts";
import { quoted } from "../lib/truncate-text.ts";
import type { Totals } from "../rpc/protocol/data-sets.ts";
import type { Entry, IndexReader } from "./index-reader.ts";
import { noRows, sum, totalsOf } from "./totals.ts";

/** As in Linux. */
export const maxSymlinks = 40;

/** An entry, which is undefined for the root, or a path that is absolute or relative to the root's parent. */
export type Resolved = { readonly entry: Entry | undefined } | { readonly outside: string };

export interface ResolveOptions {
  /** Whether to follow a symbolic link in the last component. */
  readonly follow?: boolean | undefined;
  /** Treats a symbolic link like a file. */
  readonly noSymlinks?: boolean | undefined;
  /** Returns the target of a symbolic link. Default: the stored one. */
  readonly targetOf?: (link: Entry) => string;
  /** The path for error messages. */
  readonly shown: string;
}

/**
 * Resolves a path below the root.
 * @throws WeirError `NotFound`; `NotDirectory`; `InvalidArgument` for a loop of symbolic links
 */
export async function resolveIn(
  index: IndexReader,
  path: string,
  { follow, noSymlinks, shown, targetOf = ({ object }) => object!.fingerprint }: ResolveOptions,
): Promise<Resolved> {
  // Most paths are keys, and then need one search instead of one for each component.
  const direct = path.endsWith("/") ? undefined : await index.lookUp(path);
  if (direct !== undefined && direct.object?.kind !== "symlink") return { entry: direct };
  const operation = `Cannot find ${quoted(shown)}`;
  const [trail, rest] = [[] as Entry[], path.split("/").reverse()];
  for (let links = 0; rest.length > 0;) {
    const [name, above] = [rest.pop()!, trail.at(-1)];
    if (above?.object) throw new WeirError("NotDirectory", `${operation}: a component is a file`);
    if (name === "" || name === ".") continue;
    if (name === "..") {
      if (trail.pop() === undefined) return { outside: [".", ...rest.reverse()].join("/") };
      continue;
    }
    const entry = await index.lookUp((above?.key ?? "") + name);
    if (!entry) throw new WeirError("NotFound", `${operation}: no such file or directory`);
    const isFollowed = noSymlinks !== true && (follow === true || rest.length > 0);
    if (entry.object?.kind !== "symlink" || !isFollowed) trail.push(entry);
    else if (++links > maxSymlinks) throw tooManyLinks(shown);
    else if (targetOf(entry).startsWith("/"))
      return { outside: [targetOf(entry), ...rest.reverse()].join("/") };
    else rest.push(...targetOf(entry).split("/").reverse());
  }
  return { entry: trail.at(-1) };
}

export function tooManyLinks(path: string): WeirError {
  const reason = "it leads through too many symbolic links";
  return new WeirError("InvalidArgument", `Cannot find ${quoted(path)}: ${reason}`);
}

/**
 * Yields a file, or the entries below a directory. With `pattern`, only those that match it, or that are
 * below a directory that does.
 */
export async function* selected(
  index: IndexReader,
  base: Entry | undefined,
  pattern: string | undefined,
): AsyncGenerator<Entry[]> {
  const { from, to } = await index.rangeOf(base);
  const matches = pattern === undefined ? undefined : compileGlob(pattern, { isOfPaths: true });
  let matched: string | undefined;
  const isSelected = ({ key, object }: Entry) => {
    if (matches === undefined || (matched !== undefined && key.startsWith(matched))) return true;
    const isMatch = matches(key.slice(base?.key.length ?? 0, object ? undefined : -1));
    if (isMatch && object === undefined) matched = key;
    return isMatch;
  };
  for await (const entries of index.between(from, to)) yield entries.filter(isSelected);
}

/**
 * Returns the totals of what `selected` yields. Their digest is equal in two generations if those files
 * have the same versions. Without a pattern, this reads two pages, however many files there are.
 *
 * If a symbolic link may lead out of the selection, the digest includes that of the whole generation.
 * Following each link would be exact, but a directory can consist of millions of them.
 */
export async function digestOf(
  index: IndexReader,
  base: Entry | undefined,
  pattern: string | undefined,
): Promise<Totals> {
  let totals: Totals = pattern === undefined ? await index.rangeOf(base) : noRows;
  let leadsOut = totals.upLinks > 0;
  if (pattern !== undefined) {
    for await (const entries of selected(index, base, pattern)) {
      for (const entry of entries) totals = sum(totals, totalsOf(entry));
      leadsOut ||= entries.some(({ object }) => object?.kind === "symlink");
    }
  }
  return leadsOut ? sum(totals, { ...noRows, digest: index.totals.digest }) : totals;
}

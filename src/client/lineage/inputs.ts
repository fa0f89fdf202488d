/** Resolves the paths that a user names as a job's inputs. */
import { posix } from "node:path";
import pMap from "p-map";
import { hasCode, undefinedOn, WeirError } from "../../lib/errors.ts";
import { compileGlob } from "../../lib/glob.ts";
import { splitGlob } from "../../rpc/protocol/lineage/inputs.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { LineageInput } from "../../rpc/protocol/lineage/jobs.ts";
import type { Paths } from "../paths.ts";
import { digestOf } from "../../data-sets/selection.ts";
import { type InodeId, isDataSetId } from "../../lib/ids.ts";
import { currentName, generationsName, isGenerationsId } from "../../lib/stable-paths.ts";
import { quoted } from "../../lib/truncate-text.ts";
import { isIndexed } from "../by-path/data-sets.ts";

/** Describes all inputs of a job. @throws WeirError `NotFound`, `InvalidArgument` */
export async function declareInputs(
  paths: Paths,
  named: readonly string[],
  concurrency: number,
): Promise<LineageInput[]> {
  const inputs = await pMap(named, (path) => declareInput(paths, path), { concurrency });
  const directories = new Set(
    inputs.flatMap(({ path, kind }) => (kind === "directory" ? posix.join(path, "/") : [])),
  );
  for (const { path, indexed } of inputs) {
    // A job sees a data set's root as one generation, which would cover the paths of the others.
    const root = path.slice(0, path.indexOf(`/${generationsName}/`) + 1);
    if (indexed === undefined || root === "" || !directories.has(posix.normalize(root))) continue;
    const operation = `Cannot use the input ${quoted(path)} together with its data set's root`;
    const instead = quoted(`${root}${generationsName}/${currentName}`);
    throw new WeirError("InvalidArgument", `${operation}: name ${instead} in place of the root`);
  }
  return inputs;
}

/**
 * Describes a file, directory or glob as a job's input. An existing path is never taken as a glob.
 * A path inside another job's output directory need not exist yet. A file that no job produces is
 * persisted first, so that recovery can read it.
 * @throws WeirError `NotFound`
 */
async function declareInput(paths: Paths, path: string): Promise<LineageInput> {
  let status: FileStatus;
  try {
    status = await paths.stat(path);
  } catch (error) {
    if (!hasCode(error, "NotFound")) throw error;
    const { base } = splitGlob(path);
    const { at, ...nearest } = await nearestDirectory(paths, base);
    const { inode, lineageId } = nearest;
    const isGlob = at === base && /[*?[]/.test(path);
    if (!isGlob && lineageId === undefined) throw error;
    if (isIndexed(nearest)) return declareIndexed(paths, path, inode, "glob");
    return { path, inode, version: 0, kind: path.endsWith("/") && !isGlob ? "directory" : "glob" };
  }
  const { inode, kind, persistence, lineageId } = status;
  if (isIndexed(status))
    return declareIndexed(paths, path, inode, kind === "directory" ? kind : undefined);
  if (kind === "directory") return { path, inode, version: 0, kind };
  if (kind === "file" && persistence !== "persisted" && lineageId === undefined) {
    if (persistence !== "pending") {
      await paths.execute({ kind: "persist", inode }, `Cannot persist the input "${path}"`);
    }
    await paths.inodes.waitPersisted(inode);
    status = await paths.stat(path);
  }
  return { path, inode: status.inode, version: status.version };
}

/** Describes an input in a data set by its generation. Its files are neither hashed nor listed. */
function declareIndexed(
  { grants, masters }: Paths,
  path: string,
  inode: InodeId,
  kind: LineageInput["kind"],
): Promise<LineageInput> {
  const operation = `Cannot use the input ${quoted(path)}`;
  if (isGenerationsId(inode)) {
    const example = `${generationsName}/${currentName}`;
    throw new WeirError("InvalidArgument", `${operation}: name one generation, as in "${example}"`);
  }
  return grants.with(masters, inode, async (snapshot) => {
    const { index, first, access } = snapshot;
    const base = isDataSetId(inode) ? await snapshot.entryOf(inode) : undefined;
    const pattern = kind === "glob" ? splitGlob(path).pattern : undefined;
    const { rows, digest } = await digestOf(index, base, pattern);
    if (rows === 0 && kind === "glob")
      throw new WeirError("NotFound", `${operation}: no file or directory matches it`);
    const indexed = { first, key: base?.key ?? "", digest };
    return { path, inode: access.root.inode, version: 0, kind, indexed };
  });
}

async function nearestDirectory(paths: Paths, path: string): Promise<FileStatus & { at: string }> {
  const statusAt = (at: string) => paths.stat(posix.join(at, "/")).catch(undefinedOn("NotFound"));
  const own = await statusAt(path);
  if (own !== undefined) return { ...own, at: path };
  // Search from the root, so that thousands of missing names do not cost a request each.
  let found = { ...(await paths.stat("/")), at: "/" };
  for (const name of path.split("/").filter(Boolean)) {
    const at = posix.join(found.at, name);
    const status = await statusAt(at);
    if (status === undefined) break;
    found = { ...status, at };
  }
  return found;
}

/** Returns a function that tells whether a directory or glob input selects an absolute path. */
export function selectorOf({ kind, path }: LineageInput): (file: string) => boolean {
  const { base, pattern } = kind === "glob" ? splitGlob(path) : { base: path, pattern: "**" };
  const prefix = posix.join(base, "/");
  const matches = compileGlob(pattern, { isOfPaths: true });
  return (file) => {
    for (let at = file; at !== prefix && at.startsWith(prefix); at = posix.dirname(at)) {
      if (matches(at.slice(prefix.length))) return true;
    }
    return false;
  };
}

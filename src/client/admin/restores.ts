/** Starts restores: the data jobs that bring files back from a versioned bucket's old versions. */
import { basename, join } from "node:path/posix";
import { hasCode, undefinedOn, WeirError } from "../../lib/errors.ts";
import type { TreeOpId } from "../../lib/ids.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { isIndexed } from "../by-path/data-sets.ts";
import { splitPath } from "../path-names.ts";
import type { Paths } from "../paths.ts";

export interface RestoreOptions {
  /** The time, by the store's clock, whose files come back. */
  readonly asOf: Date;
  /**
   * Another path on the same mount, whose directory must exist. Default: the old path. A file goes into
   * an existing directory, and a tree merges with it, unless the path ends in a slash.
   */
  readonly to?: string | undefined;
  /** Only report what would be restored. Default: false. */
  readonly dryRun?: boolean | undefined;
}

/**
 * Starts a restore of `path`, which need not exist, and returns its id.
 * @throws WeirError `NotSupported` on storage without versions; `InvalidArgument` for a time in the
 *   future; `CrossMount`, `ReadOnly`
 */
export async function startRestore(
  paths: Paths,
  path: string,
  { asOf, to, dryRun = false }: RestoreOptions,
): Promise<TreeOpId> {
  const operation = `Cannot restore "${path}"`;
  const asOfMs = asOf instanceof Date ? asOf.getTime() : Number.NaN;
  if (!(asOfMs >= 0))
    throw new WeirError("InvalidArgument", `${operation}: expected a valid time after 1970`);
  const { directory, below } = await deepestDirectory(paths, splitPath(path));
  if (isIndexed(directory)) {
    const hint = "weir data-set ls shows its earlier generations";
    throw new WeirError("ReadOnly", `${operation}: it is in a data set; ${hint}`);
  }
  const target = to === undefined ? undefined : await targetOf(paths, path, to);
  const isElsewhere = target !== undefined && !isSamePath(target, path);
  const command = {
    kind: "startRestore",
    ...{ from: directory.inode, below, asOfMs, isDryRun: dryRun },
    to: isElsewhere ? await paths.parentAndNameOf(target) : undefined,
  } as const;
  return (await paths.execute(command, operation)).treeOp;
}

function isSamePath(a: string, b: string): boolean {
  return splitPath(a).join("/") === splitPath(b).join("/");
}

/**
 * Appends the path's name to a target that can only mean a directory to restore into. For other
 * directories, the masters decide once they know whether the path was a file.
 */
async function targetOf(paths: Paths, path: string, to: string): Promise<string> {
  const inside = join(to, basename(path));
  if (to.endsWith("/")) return inside;
  if (isSamePath(to, path)) return to;
  const missing = undefinedOn("NotFound", "NotDirectory");
  const own = await paths.stat(to, { follow: false }).catch(missing);
  if (own?.kind !== "symlink") return own?.mountPoint === true ? inside : to;
  const linked = await paths.stat(to).catch(() => undefined);
  return linked?.kind === "directory" ? inside : to;
}

/** Returns the path itself if it is a mount point, and else the deepest directory above it. */
async function deepestDirectory(
  paths: Paths,
  names: readonly string[],
): Promise<{ directory: FileStatus; below: string }> {
  const pathTo = (depth: number) => `/${names.slice(0, depth).join("/")}`;
  const missing = undefinedOn("NotFound", "NotDirectory");
  const own = await paths.stat(pathTo(names.length), { follow: false }).catch(missing);
  if (own?.mountPoint === true) return { directory: own, below: "" };
  for (let depth = names.length - 1; ; depth--) {
    const directory = await paths.stat(pathTo(depth)).catch((thrown: unknown) => {
      if (depth === 0 || !hasCode(thrown, "NotFound", "NotDirectory")) throw thrown;
      return undefined;
    });
    if (directory?.kind === "directory") return { directory, below: names.slice(depth).join("/") };
  }
}

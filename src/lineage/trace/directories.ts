/** Replaces a traced program's files by the directories that it read or wrote as a whole. */
import { basename, dirname } from "node:path";

/** All paths are absolute namespace paths. */
export interface TracedPaths {
  /** Regular files that the program read, and that it left behind. */
  readonly inputs: readonly string[];
  readonly outputs: readonly string[];
  /** Directories that it listed, and that it created. */
  readonly listed: readonly string[];
  readonly made: readonly string[];
  /** Its working directory, which is never taken as an output. */
  readonly startsIn: string;
}

export interface Namespace {
  readonly list: (directory: string) => AsyncIterable<{ path: string; isDirectory: boolean }>;
  /** Whether replacing a directory would lose no settings, such as a mount or a quota. */
  readonly isReplaceable: (directory: string) => Promise<boolean>;
}

/**
 * Formats such as Zarr are read by file name, without listing the directory. A program that reads
 * at least this many files that way is assumed to want the whole directory.
 */
const minUnlistedFiles = 16;

/** Returns the sorted inputs and outputs to declare. Output directories end in "/". */
export async function inferDirectories(
  traced: TracedPaths,
  { list, isReplaceable }: Namespace,
): Promise<{ inputs: string[]; outputs: string[] }> {
  const [listed, made] = [new Set(traced.listed), new Set(traced.made)];
  const reserved = new Set(ancestorsOf(`${traced.startsIn}/.`));
  const inputs = await collapse(traced.inputs, list, {
    suffix: "",
    mayContain: (directory) => !made.has(directory),
    isWhole: (directory, files, children) =>
      listed.has(directory) || (files >= minUnlistedFiles && !isOnlyParent(children)),
  });
  const written = new Set(traced.outputs.flatMap(ancestorsOf));
  const outputs = await collapse(traced.outputs, list, {
    suffix: "/",
    mayContain: (directory) =>
      made.has(directory) || (written.has(directory) && isReplaceable(directory)),
    isWhole: (directory, files, children) =>
      (made.has(directory) || files > 1) && !reserved.has(directory) && !isOnlyParent(children),
  });
  return { inputs, outputs };
}

interface Rule {
  readonly suffix: string;
  /** Whether a directory may be declared, or be part of a declared one. */
  readonly mayContain: (directory: string) => boolean | Promise<boolean>;
  /**
   * Whether the program used the directory as a unit. `files` counts the used files below it, and
   * `children` are its entries that are or contain such files. Directories end in "/".
   */
  readonly isWhole: (directory: string, files: number, children: ReadonlySet<string>) => boolean;
}

/**
 * Returns whether a directory merely contains one subdirectory, like "results" in
 * results/cube.zarr. A partition does not count: in table/year=2024, "table" is the data set.
 */
function isOnlyParent(children: ReadonlySet<string>): boolean {
  const [child = ""] = children;
  return children.size === 1 && child.endsWith("/") && !basename(child).includes("=");
}

/** Replaces files by the topmost directories that satisfy the rule and have no other files. */
async function collapse(files: readonly string[], list: Namespace["list"], rule: Rule) {
  const used = new Set(files);
  const tree = new Map<string, { files: number; children: Set<string> }>();
  for (const file of used) {
    let child = file;
    for (const directory of ancestorsOf(file)) {
      const node = tree.get(directory) ?? { files: 0, children: new Set<string>() };
      tree.set(directory, { files: node.files + 1, children: node.children.add(child) });
      child = `${directory}/`;
    }
  }
  const isCovered = async (directory: string): Promise<boolean> => {
    if (!(await rule.mayContain(directory))) return false;
    for await (const { path, isDirectory } of list(directory)) {
      const isOwn = isDirectory ? await isCovered(path) : used.has(path);
      if (!isOwn) return false;
    }
    return true;
  };
  const declared: string[] = [];
  const queue = [...(tree.get("/")?.children ?? [])];
  for (const path of queue) {
    const directory = path.slice(0, -1);
    const node = path.endsWith("/") ? tree.get(directory) : undefined;
    if (node === undefined) declared.push(path);
    else if (rule.isWhole(directory, node.files, node.children) && (await isCovered(directory))) {
      declared.push(directory + rule.suffix);
    } else for (const child of node.children) queue.push(child);
  }
  return declared.sort();
}

/** Returns the directories above a path, from its parent to the root. */
export function ancestorsOf(path: string): string[] {
  return path === "/" ? [] : [dirname(path), ...ancestorsOf(dirname(path))];
}

/** Chooses and samples the local directory tree that the tour uses as data. */
import { constants, type Dirent } from "node:fs";
import { access, lstat, readdir } from "node:fs/promises";
import { join, resolve } from "node:path";
import { WeirError } from "../../lib/errors.ts";

export interface TreeSize {
  readonly files: number;
  readonly links: number;
  readonly bytes: number;
  /** A file that this user may not read, if there is one. */
  readonly unreadable: string | undefined;
}

const candidates = ["/usr/share/doc", "/usr/share", "/etc"];
const enoughFiles = 1000;
const maxFiles = 20_000;

/**
 * Chooses the directory whose files the demo tour uses. Unless the user requested one, this is the
 * first of a few system directories that has enough files, or else the largest of them.
 * @throws WeirError `InvalidArgument` if the requested tree is not readable
 */
export async function chooseData(requested: string | undefined): Promise<string> {
  if (requested !== undefined) {
    const size = await measureTree(requested).catch((cause: unknown) => {
      throw new WeirError(
        "InvalidArgument",
        `Cannot read --data "${requested}": ${String(cause)}`,
        { cause },
      );
    });
    if (size.unreadable === undefined) return resolve(requested);
    throw new WeirError(
      "InvalidArgument",
      `Cannot read --data "${requested}": "${size.unreadable}" is not readable by this user`,
    );
  }
  let best: { directory: string; files: number } | undefined;
  for (const directory of candidates) {
    const size = await measureTree(directory, maxFiles + 1).catch(() => undefined);
    if (size === undefined || size.unreadable !== undefined || size.files > maxFiles) continue;
    if (size.files >= enoughFiles) return directory;
    if (size.files > (best?.files ?? 0)) best = { directory, files: size.files };
  }
  if (best !== undefined) return best.directory;
  throw new WeirError(
    "NotFound",
    "Cannot find a directory tree for the tour. Hint: use --data DIR",
  );
}

/** Counts a tree's entries and bytes without following links. Stops after `limit` files. */
export async function measureTree(directory: string, limit = Infinity): Promise<TreeSize> {
  const total = { files: 0, links: 0, bytes: 0 };
  let unreadable: string | undefined;
  const walk = async (at: string): Promise<void> => {
    for (const entry of await entriesOf(at)) {
      if (total.files > limit) return;
      const path = join(at, entry.name);
      if (entry.isDirectory()) {
        if (await isAccessible(path, constants.R_OK | constants.X_OK)) await walk(path);
        else unreadable ??= path;
      } else if (entry.isSymbolicLink()) total.links++;
      else {
        total.files++;
        total.bytes += (await lstat(path)).size;
        if (!(await isAccessible(path, constants.R_OK))) unreadable ??= path;
      }
    }
  };
  await walk(directory);
  return { ...total, unreadable };
}

/** Picks entries of `directory`, in name order, whose subtrees total about `files` files. */
export async function chooseSample(directory: string, files: number): Promise<string[]> {
  const chosen: string[] = [];
  let count = 0;
  for (const entry of await entriesOf(directory)) {
    if (count >= files) break;
    const path = join(directory, entry.name);
    const size = entry.isDirectory()
      ? await measureTree(path, files)
      : { files: 1, bytes: (await lstat(path)).size };
    if (size.files > files || size.bytes > 64 * 1024 * 1024) continue;
    chosen.push(entry.name);
    count += size.files;
  }
  return chosen;
}

/** Yields the path and size of each regular file in a tree, in name order. */
export async function* filesBelow(
  directory: string,
): AsyncGenerator<{ path: string; size: number }> {
  for (const entry of await entriesOf(directory)) {
    const path = join(directory, entry.name);
    if (entry.isDirectory()) yield* filesBelow(path);
    else if (entry.isFile()) yield { path, size: (await lstat(path)).size };
  }
}

async function entriesOf(directory: string): Promise<Dirent[]> {
  const entries = await readdir(directory, { withFileTypes: true });
  return entries.sort((a, b) => (a.name < b.name ? -1 : a.name > b.name ? 1 : 0));
}

async function isAccessible(path: string, mode: number): Promise<boolean> {
  try {
    await access(path, mode);
    return true;
  } catch {
    return false;
  }
}

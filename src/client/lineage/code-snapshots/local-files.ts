/** Inspects the local files that may be a job's code. */
import { createReadStream } from "node:fs";
import { readdir, stat } from "node:fs/promises";
import { join } from "node:path";
import { text } from "node:stream/consumers";

const scriptName = /\.(py|sh|bash|r|jl|pl|rb|lua|awk|sed|sql|[cm]?[jt]s)$/i;
const ignoredName = /^(\..*|__pycache__|node_modules|.*~)$/;

/** Follows symbolic links. Returns undefined for missing, inaccessible and special files. */
export async function kindAt(path: string): Promise<"file" | "directory" | undefined> {
  const found = await stat(path).catch(() => undefined);
  if (found?.isFile() === true) return "file";
  return found?.isDirectory() === true ? "directory" : undefined;
}

export function isScriptName(path: string): boolean {
  return scriptName.test(path);
}

/** Returns whether a regular file has a script's extension or starts with `#!`. */
export async function isScript(path: string): Promise<boolean> {
  if (isScriptName(path)) return true;
  return (await text(createReadStream(path, { end: 1 })).catch(() => "")) === "#!";
}

/** Returns whether a directory is a virtual or conda environment. */
export async function isEnvironment(directory: string): Promise<boolean> {
  const marker = await kindAt(join(directory, "pyvenv.cfg"));
  return (marker ?? (await kindAt(join(directory, "conda-meta")))) !== undefined;
}

/**
 * Yields a file, or the files in a tree. Skips hidden names, which often hold secrets, as well as
 * caches, installed packages and links to directories.
 */
export async function* filesBelow(path: string): AsyncGenerator<string> {
  const kind = await kindAt(path);
  if (kind === "file") yield path;
  if (kind !== "directory" || (await isEnvironment(path))) return;
  for (const entry of await readdir(path, { withFileTypes: true })) {
    const child = join(path, entry.name);
    if (ignoredName.test(entry.name)) continue;
    if (entry.isDirectory() || (await kindAt(child)) === "file") yield* filesBelow(child);
  }
}

/**
 * Finds the local files that a script imports, by scanning its source. Overlooking one is safe: a
 * job sees only the uploaded files, so its first run fails and the user can add the file
 * explicitly.
 */
import { dirname, isAbsolute, join, resolve } from "node:path";
import { pathWord } from "../../../rpc/protocol/lineage/job-code.ts";
import { isScriptName, kindAt } from "./local-files.ts";

const pythonImport =
  /(?:^|[;:])[ \t]*(?:lazy[ \t]+)?(?:from[ \t]+(\.*)([\w.]*)[ \t]+)?import\b *(\([^)]*|[^\n;]*)/gm;

/**
 * Returns the modules that a Python script imports, or the scripts that another kind of script
 * mentions by a relative path. Searches the script's own directory and `roots`.
 */
export async function importedFiles(
  path: string,
  source: string,
  roots: readonly string[],
): Promise<string[]> {
  const directories = [...new Set([dirname(path), ...roots])];
  if (path.endsWith(".py") || /^#!.*python/.test(source)) {
    return pythonImports(source, dirname(path), directories);
  }
  if (!isScriptName(path) && !source.startsWith("#!")) return [];
  const words = [...new Set(source.match(pathWord))].filter(
    (word) => isScriptName(word) && !isAbsolute(word),
  );
  return existing(words.flatMap((word) => directories.map((each) => resolve(each, word))));
}

/**
 * Returns the files that a Python script imports. Searches the script's `directory` and `roots`.
 */
export async function pythonImports(
  source: string,
  directory: string,
  roots: readonly string[],
): Promise<string[]> {
  const found: string[] = [];
  const statements = source.replace(/#.*|\\\r?\n/g, " ").matchAll(pythonImport);
  for (const [, dots = "", parent = "", names = ""] of statements) {
    const bases = dots === "" ? roots : [resolve(directory, "../".repeat(dots.length - 1))];
    for (const item of names.split(",")) {
      found.push(...(await pythonModule(`${parent}.${/[\w.]+/.exec(item)?.[0] ?? ""}`, bases)));
    }
  }
  return found;
}

/** Returns the files of a dotted module name and of its parent packages. */
export function pythonModule(name: string, roots: readonly string[]): Promise<string[]> {
  const parts = name.split(".").filter((part) => part !== "");
  const stems = roots.flatMap((root) => parts.map((_, i) => join(root, ...parts.slice(0, i + 1))));
  return existing(stems.flatMap((stem) => [`${stem}.py`, join(stem, "__init__.py")]));
}

async function existing(paths: readonly string[]): Promise<string[]> {
  const kinds = await Promise.all(paths.map(kindAt));
  return paths.filter((_, i) => kinds[i] === "file");
}

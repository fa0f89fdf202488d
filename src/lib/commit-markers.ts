/**
 * Recognizes commit markers: files whose appearance tells readers of the UFS that other files are
 * complete. A marker's *tree* is the directory that holds those files.
 */
import { compileGlob } from "./glob.ts";

/**
 * Returns how many components of a marker's path lie below its tree, or undefined if the path is no
 * marker. The path has one character per byte. `patterns` are valid globs for further
 * names, as text.
 */
export function commitMarkerDepthOf(
  path: string,
  patterns: readonly string[] = [],
): 1 | 2 | undefined {
  if (/(^|\/)(_delta_log\/[^/]*|metadata\/[^/]*\.metadata)\.json$/.test(path)) return 2;
  const name = path.slice(path.lastIndexOf("/") + 1);
  const matches = (pattern: string) => compileGlob(pattern)(Buffer.from(name, "latin1").toString());
  return name === "_SUCCESS" || patterns.some(matches) ? 1 : undefined;
}

/** Returns whether an entry is a marker for its directory's other entries, or may hold such markers. */
export function commitsSiblings(name: string, patterns?: readonly string[]): boolean {
  return name === "_delta_log" || name === "metadata" || commitMarkerDepthOf(name, patterns) === 1;
}

/** Returns the path of a marker's tree, which is empty for the root. */
export function treeOfCommitMarker(path: string, depth: number): string {
  return path.split("/").slice(0, -depth).join("/");
}

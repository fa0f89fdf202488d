import { fileURLToPath } from "node:url";

/** The format version of each release. `npm run fixtures` refuses to rewrite these formats. */
export const releases: Readonly<Record<string, number>> = {};

/** Returns the directory with the golden fixtures of a format version. */
export function fixturesOf(version: number): string {
  return fileURLToPath(new URL(`fixtures/format-${version}`, import.meta.url));
}

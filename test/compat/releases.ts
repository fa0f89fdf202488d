/** The released formats and the checksums of their fixtures, as `npm run freeze` records them. */
import { hash } from "node:crypto";
import { readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { formatVersion, oldestFormatVersion } from "../../src/lib/codec/format-version.ts";

const fixtures = join(import.meta.dirname, "fixtures");
const recordFile = join(import.meta.dirname, "releases.json");
const record = JSON.parse(readFileSync(recordFile, "utf8")) as {
  releases: Record<string, number>;
  checksums: Record<string, string>;
};

/** The format version of each release. */
export const releases: Readonly<Record<string, number>> = record.releases;

/** The cluster versions at which this build must behave like the releases that had them. */
export const supportedVersions: readonly number[] = Array.from(
  { length: formatVersion - oldestFormatVersion + 1 },
  (_, i) => oldestFormatVersion + i,
);

export const newFormatHint =
  "Hint: undo the change, or add a format version: increment formatVersion in " +
  'src/lib/codec/format-version.ts and run "npm run fixtures". See docs/internals/versions.md';

/** Returns the directory with the golden fixtures of a format version. */
export function fixturesOf(version: number): string {
  return join(fixtures, `format-${version}`);
}

/** Returns the first release with a format version, or undefined if the format may still change. */
export function firstReleaseOf(version: number): string | undefined {
  return Object.keys(releases).find((release) => releases[release] === version);
}

/** Returns a message if any fixture of a released format was edited, added or removed. */
export function describeChangedFixtures(): string | undefined {
  const actual = checksumsOf(Object.values(releases));
  const paths = Object.keys({ ...record.checksums, ...actual });
  const changed = paths.filter((path) => actual[path] !== record.checksums[path]);
  if (changed.length === 0) return undefined;
  return `the fixtures of a released format have changed: ${changed.join(", ")}. ${newFormatHint}`;
}

/** Adds a release to the record. Checksums that are already recorded stay as they are. */
export function recordRelease(release: string, version: number): void {
  const checksums = { ...checksumsOf([version]), ...record.checksums };
  const updated = { releases: { ...releases, [release]: version }, checksums };
  writeFileSync(recordFile, `${JSON.stringify(updated, null, 2)}\n`);
}

function checksumsOf(versions: readonly number[]): Record<string, string> {
  const paths = readdirSync(fixtures, { recursive: true, encoding: "utf8" })
    .filter((path) => versions.some((version) => path.startsWith(`format-${version}/`)))
    .filter((path) => statSync(join(fixtures, path)).isFile())
    .sort();
  return Object.fromEntries(
    paths.map((path) => [path, hash("sha256", readFileSync(join(fixtures, path)))]),
  );
}

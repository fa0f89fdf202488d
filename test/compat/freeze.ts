/** Freezes the current format for the release that package.json names: `npm run freeze`. */
import { spawnSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { readCommandLine } from "../../scripts/command-line.ts";
import { formatVersion, oldestFormatVersion } from "../../src/lib/codec/format-version.ts";
import {
  describeChangedFixtures,
  firstReleaseOf,
  fixturesOf,
  newFormatHint,
  recordRelease,
  releases,
} from "./releases.ts";

const usage = `Usage: npm run freeze [-- --check]
Records this release's format version and fixtures in test/compat/releases.json.

  --check   change nothing, and fail unless this release is recorded
`;
const { values } = readCommandLine("freeze the format", usage, {
  options: { check: { type: "boolean", default: false } },
});
const { version } = JSON.parse(readFileSync("package.json", "utf8")) as { version: string };

function fail(reason: string): never {
  process.stderr.write(`Cannot release ${version} with format ${formatVersion}: ${reason}\n`);
  process.exit(1);
}

function succeeds(program: string, ...args: string[]): boolean {
  return spawnSync(program, args, { stdio: "inherit" }).status === 0;
}

function checkPolicy(): void {
  const changed = describeChangedFixtures();
  if (changed !== undefined) fail(changed);
  const minorOf = (release: string) => release.split(".", 2).join(".");
  for (const [release, format] of Object.entries(releases)) {
    if (minorOf(release) !== minorOf(version) || format === formatVersion) continue;
    fail(`${release} has format ${format}. Hint: a new format needs a new minor version`);
  }
  const previous = Math.max(...Object.values(releases).filter((format) => format < formatVersion));
  if (previous > 0 && (previous !== formatVersion - 1 || oldestFormatVersion > previous)) {
    fail(`clusters at version ${previous} could not upgrade to it. Hint: support both formats`);
  }
  const statement = new RegExp(`format\\sversion\\s${formatVersion}\\b`, "i");
  if (!statement.test(readFileSync("CHANGELOG.md", "utf8").split("\n## ")[1] ?? "")) {
    fail(`the first section of CHANGELOG.md must state "format version ${formatVersion}"`);
  }
}

/** Freezes the RPC methods and derived values that were added since the format's first release. */
async function writeAdditions(): Promise<void> {
  // These modules load most of src/, which `--check` does not need.
  const layouts = await (await import("./schema-layouts.ts")).schemaLayouts();
  const derived = await (await import("./derived-values.ts")).derivedValues();
  for (const [name, value] of Object.entries({ layouts, derived })) {
    const file = join(fixturesOf(formatVersion), `${name}-${version}.json`);
    writeFileSync(file, `${JSON.stringify(value, null, 2)}\n`);
  }
}

async function freeze(): Promise<void> {
  const isNew = firstReleaseOf(formatVersion) === undefined;
  // The tests allow additions, so fixtures can be incomplete even though the tests pass.
  if (isNew && !succeeds("npm", "run", "--silent", "fixtures")) fail("see the error above");
  const tests = [
    "test/compat/formats.test.ts",
    "test/compat/effects.test.ts",
    "test/journal/format.test.ts",
  ];
  if (!succeeds("node_modules/.bin/mocha", "--reporter=dot", ...tests)) {
    fail(`the tests above failed${isNew ? "" : `. ${newFormatHint}`}`);
  }
  if (version in releases) return;
  if (!isNew) await writeAdditions();
  recordRelease(version, formatVersion);
  process.stdout.write("Next: git add test/compat, and commit\n");
}

checkPolicy();
if (!values.check) await freeze();
else if (!(version in releases)) fail('the format is not frozen. Hint: run "npm run freeze"');
process.stdout.write(`Format ${formatVersion} is frozen for Weir ${version}\n`);

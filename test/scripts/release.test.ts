/** Tests the refusals of `npm run release`, and takes a copy of the sources through releases. */
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { formatVersion } from "../../src/lib/codec/format-version.ts";

let copy: string;

/** Runs shell code in the copy, asserts its exit status and returns all output. */
function run(script: string, expectedStatus = 0): string {
  const { status, stdout, stderr } = spawnSync("sh", ["-ec", script], {
    cwd: copy,
    env: { ...process.env, SOURCES: process.cwd() },
    encoding: "utf8",
  });
  assert.equal(status, expectedStatus, stdout + stderr);
  return stdout + stderr;
}

/** Edits a file of the copy, and returns a function that undoes the edit. */
function edit(path: string, from: RegExp, to: string): () => void {
  const text = readFileSync(join(copy, path), "utf8");
  assert.match(text, from);
  writeFileSync(join(copy, path), text.replace(from, to));
  return () => writeFileSync(join(copy, path), text);
}

const setVersion = (version: string) => edit("package.json", /(?<="version": ")[^"]*/, version);

function useCopy(): void {
  before(() => {
    copy = mkdtempSync(join(tmpdir(), "weir-test-"));
    run(`(cd "$SOURCES"; tar -c src test scripts clients deploy *.json .mocharc.json *.md) | tar -x
      ln -s "$SOURCES/node_modules" .`);
  });
  after(() => rmSync(copy, { recursive: true, force: true }));
}

describe("npm run release", () => {
  useCopy();

  it("finds the same version in all files", () => {
    assert.match(run("sh scripts/release/version.sh"), /^\d+\.\d+\.\d+\n$/);
  });

  it("requires a new directory, relative to the user's", () => {
    assert.match(run("npm run release", 64), /Usage: npm run release -- DIRECTORY/);
    assert.match(run("cd deploy; npm run release -- helm", 1), /deploy\/helm" exists/);
  });

  it("names each file with another version", () => {
    setVersion("99.0.0");
    assert.equal(
      run("npm run release -- out", 1)
        .match(/[^ /]+(?= has "\d)/g)!
        .join(" "),
      "package-lock.json pyproject.toml pom.xml DESCRIPTION Chart.yaml Chart.yaml CHANGELOG.md",
    );
  });
});

describe("npm run freeze", function () {
  this.timeout(240_000);
  useCopy();
  const fixtures = `test/compat/fixtures/format-${formatVersion}`;
  const testChecksums = "npx mocha test/compat/releases.test.ts";
  const hint = /increment formatVersion in src\/lib\/codec\/format-version\.ts/;

  before(() => {
    setVersion("7.0.0");
    run(`echo '{"releases": {}, "checksums": {}}' >test/compat/releases.json
      printf '\\n## 7.0.0\\nFormat version ${formatVersion}.\\n' >CHANGELOG.md`);
  });

  it("renews the fixtures and records the release", () => {
    assert.match(run("npm run freeze -- --check", 1), /not frozen/);
    assert.match(run(testChecksums, 1), /7\.0\.0 is not frozen/);
    run(`echo {} >${fixtures}/layouts.json
      npm run freeze; npm run freeze -- --check; ${testChecksums}
      grep -q openSession ${fixtures}/layouts.json`);
  });

  it("makes npm run fixtures refuse", () => {
    assert.match(run("npm run fixtures", 1), hint);
    run(testChecksums);
  });

  it("detects edited, removed and added fixtures, and does not record them again", () => {
    const undo = edit(`${fixtures}/layouts.json`, /struct/, "list");
    run(`mv ${fixtures}/tier/uuid ${fixtures}/tier/added`);
    for (const output of [run(testChecksums, 1), run("npm run freeze", 1)]) {
      assert.match(output, /layouts\.json, \S+\/tier\/uuid, \S+\/tier\/added/);
      assert.match(output, hint);
    }
    run(`mv ${fixtures}/tier/added ${fixtures}/tier/uuid`);
    undo();
  });

  it("also freezes a schema that a later release adds to the format", () => {
    run(`echo 'import { struct, text } from "./codec/schema.ts";
      export const added = struct({ a: text, b: text });' >src/lib/added.ts`);
    setVersion("7.0.1");
    run("npm run freeze");
    edit("src/lib/added.ts", /a: text, b/, "b: text, a");
    setVersion("7.0.2");
    assert.match(run("npm run freeze", 1), /1 failing.*lib\.added.*increment formatVersion/s);
  });

  it("allows a new format beside the released one, but not in a patch release", () => {
    const number = /(?<=const formatVersion: number = )\d+/;
    edit("src/lib/codec/format-version.ts", number, `${formatVersion + 1}`);
    run(`npm run fixtures; ${testChecksums}
      test -s test/compat/fixtures/format-${formatVersion + 1}/layouts.json`);
    assert.match(run("npm run freeze", 1), /needs a new minor version/);
    setVersion("7.1.0");
    assert.match(run("npm run freeze", 1), /CHANGELOG\.md must state/);
  });
});

/**
 * Builds the released commits from this repository's history, each with its own scripts and its own
 * npm packages. The builds are cached in `WEIR_TEST_RELEASED_BUILDS`, or else in
 * `dist/released-builds`, in one directory for each format. Below `node_modules`, Node would refuse
 * to import their TypeScript.
 */
import { execFile } from "node:child_process";
import { existsSync } from "node:fs";
import { mkdir } from "node:fs/promises";
import { join, resolve } from "node:path";
import { promisify } from "node:util";

export type ReleasedFormat = 15 | 16 | 17;

/** The commit that was released with each format. */
export const releasedCommits: Readonly<Record<ReleasedFormat, string>> = {
  15: "9a50176cd04ac0f950f3fbd0f2c3f6b8598311c2",
  16: "47e3df109fd7b65302b7500c0c90a0299db292dd",
  17: "df46bfe8e384f0ac4968743d5cbb4f23b6ddea0c",
};

const repository = join(import.meta.dirname, "../..");
const run = promisify(execFile);

// This runs under a lock, which every process of the build inherits. So if a caller is killed, the
// next one waits for the orphaned build instead of deleting its files. `ready` is written last.
const buildScript = `
  directory=$1 commit=$2
  [ ! -e "$directory/ready" ] || exit 0
  rm -rf "$directory"
  mkdir "$directory"
  git archive --output "$directory/sources.tar" "$commit"
  cd "$directory"
  tar -xmf sources.tar
  rm sources.tar
  sh scripts/setup.sh --npm-only
  sh scripts/build.sh programs
  touch ready`;

/**
 * Returns the directory of a built checkout, whose `weir` is `dist/programs/cli/main.js`. Callers
 * share it, and must not change it. The first call for a format takes minutes.
 */
export async function releasedBuild(format: ReleasedFormat): Promise<string> {
  const cache = resolve(
    process.env["WEIR_TEST_RELEASED_BUILDS"] || join(repository, "dist/released-builds"),
  );
  const directory = join(cache, String(format));
  if (existsSync(join(directory, "ready"))) return directory;

  const commit = releasedCommits[format];
  const failure = `Cannot build the release of format ${format}`;
  await run("git", ["cat-file", "-e", `${commit}^{commit}`], { cwd: repository }).catch(
    (cause: unknown) => {
      throw new Error(
        `${failure}: this checkout lacks commit ${commit}. ` +
          'Hint: run the tests in a Git clone, after "git fetch --unshallow" if it is shallow',
        { cause },
      );
    },
  );
  await mkdir(cache, { recursive: true });
  // The test runner hides these certificates from the tests, but npm may need them for its registry.
  const env = { NODE_EXTRA_CA_CERTS: process.env["WEIR_TEST_EXTRA_CA_CERTS"], ...process.env };
  const build = ["sh", "-euc", buildScript, "build", directory, commit];
  await run("flock", [`${directory}.lock`, ...build], { cwd: repository, env }).catch(
    (cause: unknown) => {
      const { stdout = "", stderr = "", message } = cause as Error & Record<string, string>;
      const output = stdout + stderr || message;
      throw new Error(`${failure} in ${directory}:\n${output}`, { cause });
    },
  );
  return directory;
}

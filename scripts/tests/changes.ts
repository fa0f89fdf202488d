/**
 * Finds the test files that recent changes touch. A fresh clone has no branch to compare with, so
 * "the change" is, for each test file, everything that was committed or edited after its last pass.
 */
import { execFileSync } from "node:child_process";
import { existsSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";

export interface Changes {
  /** The time of the checked-out commit. */
  readonly headMs: number;
  /** When each path last changed. An uncommitted change is later than any pass. */
  readonly changedMs: ReadonlyMap<string, number>;
}

/** Documents, and the runner's own records, change no test's result. */
const inert = /\.md$|^scripts\/tests\/.*\.json$/;
/** Parts of paths that say nothing about a subject. */
const plain = new Set(["", "src", "test", "tests", "integration", "ecosystem", "support", "lib"]);

/** Reads the changes after `sinceMs` from the Git repository in `directory`. */
export function readChanges(sinceMs: number, directory = "."): Changes {
  const git = (...args: string[]) =>
    execFileSync("git", args, { cwd: directory, encoding: "utf8", maxBuffer: 2 ** 28 });
  const changedMs = new Map<string, number>();
  const note = (paths: readonly string[], ms: number) => {
    for (const path of paths.filter((each) => each !== "" && !inert.test(each))) {
      changedMs.set(path, Math.max(ms, changedMs.get(path) ?? 0));
    }
  };
  const since = `--since=${new Date(sinceMs).toISOString()}`;
  // The oldest commit of a shallow clone has no parent, and would seem to change every file.
  const log = git("log", since, "--min-parents=1", "--name-only", "--format=%x1e%ct");
  for (const commit of log.split("\x1e").slice(1)) {
    const [seconds, ...paths] = commit.split("\n");
    note(paths, Number(seconds) * 1000);
  }
  note(git("diff", "--name-only", "HEAD").split("\n"), Infinity);
  note(git("ls-files", "--others", "--exclude-standard").split("\n"), Infinity);
  return { headMs: Number(git("log", "-1", "--format=%ct")) * 1000, changedMs };
}

/**
 * Rates how closely the `changed` paths touch a test file. Each path that the file imports counts 2.
 * Tests of servers import little of the code that they run, so a path also counts 1 if it has the
 * name of the file or of one of its folders: `src/master/backup/write.ts` touches `backup.test.ts`.
 * The closest path decides.
 */
export function closenessOf(file: string, changed: readonly string[]): 0 | 1 | 2 {
  const imported = importsOf(file);
  if (changed.some((path) => imported.has(path))) return 2;
  const own = namesIn(file);
  const isRelated = (path: string) =>
    !path.endsWith(".test.ts") && !namesIn(path).isDisjointFrom(own);
  return changed.some(isRelated) ? 1 : 0;
}

function importsOf(file: string): Set<string> {
  const text = existsSync(file) ? readFileSync(file, "utf8") : "";
  const matches = text.matchAll(/ from "(\.[^"]*)"/g);
  return new Set(matches.map(([, path]) => join(dirname(file), path!)));
}

function namesIn(path: string): Set<string> {
  return new Set(path.split("/").map((part) => part.replace(/[. ].*/, ""))).difference(plain);
}

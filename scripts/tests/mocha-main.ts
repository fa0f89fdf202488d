/**
 * Runs the `Selection` in its argument with mocha, and prints one line of JSON per `TestEvent`, for
 * execute.ts. Each event starts with a record separator (RFC 7464), because a test's output may
 * precede it on the same line.
 */
import { readFileSync } from "node:fs";
import Mocha from "mocha";
import "../../test/setup.ts";
import { suiteOf } from "./classify.ts";
import { compiledFileOf, usesSources } from "./compiled.ts";
import { type Need, needsOf } from "./needs.ts";

export interface Selection {
  /** Source files, relative to the repository. */
  readonly files: readonly string[];
  /** Run only the tests of this suite. Default: all. */
  readonly suite?: string;
  /** Leave out the tests with one of these needs. */
  readonly without?: readonly Need[];
  /** Report every test as passed without running it. */
  readonly dryRun?: boolean;
}

export interface Test {
  readonly file: string;
  /** The test's title after those of its enclosing `describe` blocks. */
  readonly title: string;
}

export type TestEvent =
  | (Test & { readonly kind: "pass"; readonly durationMs: number })
  | (Test & { readonly kind: "fail"; readonly stack: string })
  | (Test & { readonly kind: "pending" })
  | { readonly kind: "end" };

const { files, suite, without = [], dryRun = false } = JSON.parse(process.argv[2]!) as Selection;
const sources = new Map(files.map((file) => [usesSources ? file : compiledFileOf(file), file]));

function testOf(runnable: Mocha.Runnable): Test {
  return { file: sources.get(runnable.file ?? "") ?? "", title: runnable.fullTitle() };
}

/** Removes the tests that are not selected. Mocha runs no hooks of a block without tests. */
function prune(block: Mocha.Suite): void {
  block.tests = block.tests.filter((each) => {
    const { file, title } = testOf(each);
    if (needsOf(title).some((need) => without.includes(need))) return false;
    return suite === undefined || suiteOf({ file, title }) === suite;
  });
  for (const inner of block.suites) prune(inner);
}

class EventReporter extends Mocha.reporters.Base {
  constructor(runner: Mocha.Runner) {
    super(runner);
    const print = (event: TestEvent) => process.stdout.write(`\x1e${JSON.stringify(event)}\n`);
    runner.on("pass", (test) =>
      print({ kind: "pass", ...testOf(test), durationMs: test.duration ?? 0 }),
    );
    runner.on("pending", (test) => print({ kind: "pending", ...testOf(test) }));
    runner.on("fail", (test, error: Error) => {
      // fast-check reports the failed assertion as the cause.
      const cause = error.cause instanceof Error ? `\n${error.cause.stack}` : "";
      print({ kind: "fail", ...testOf(test), stack: (error.stack ?? error.message) + cause });
    });
    runner.on("end", () => print({ kind: "end" }));
  }
}

// Without a listener, mocha's runner would swallow these.
process.on("unhandledRejection", (reason) => {
  throw reason;
});

const { timeout } = JSON.parse(readFileSync(".mocharc.json", "utf8")) as { timeout: number };
const mocha = new Mocha({ timeout, forbidOnly: true, dryRun, reporter: EventReporter });
mocha.files = [...sources.keys()];
await mocha.loadFilesAsync();
prune(mocha.suite);
mocha.run((failures) => {
  process.exitCode = failures > 0 ? 1 : 0;
  // Without their hooks, files do not close what they opened while loading.
  if (dryRun) process.stdout.write("", () => process.exit());
});

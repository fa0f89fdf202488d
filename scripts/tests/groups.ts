/** Finds the tests of suites by loading their files. */
import { suiteOf, testFilesOf } from "./classify.ts";
import { readDurations } from "./durations.ts";
import { listTests } from "./execute.ts";
import { type Need, needsOf } from "./needs.ts";
import { estimatedSecondsOf, type Suite } from "./suites.ts";

/** The tests that one file has in one suite, or one command. A group runs in one process. */
export interface Group {
  /** `SUITE: FILE` */
  readonly name: string;
  readonly suite: Suite;
  /** A path relative to the repository, or the title of a command. */
  readonly file: string;
  /** The suite to which classify.ts assigns the tests. It differs from `suite` if that repeats them. */
  readonly origin: string;
  /** The number of tests to run, and what they need. */
  readonly count: number;
  readonly needs: readonly Need[];
  /** The number of tests with a need that is switched off. */
  readonly excludedCount: number;
  /** The recorded duration, or an estimate. */
  readonly seconds: number;
}

/**
 * Returns the groups of these suites. Call `precompile` first.
 * @param without the needs that are switched off
 * @throws Error if a file cannot be loaded
 */
export async function groupsOf(
  suites: readonly Suite[],
  without: readonly Need[],
): Promise<Group[]> {
  const durations = readDurations();
  const origins = suites.flatMap(({ name, repeatsWithoutRoot }) => repeatsWithoutRoot ?? name);
  const listed = await listTests(testFilesOf(origins));
  const classified = listed.map((test) => ({ ...test, suite: suiteOf(test) }));
  return suites.flatMap((suite) => {
    const tests = suite.commands
      ? Object.keys(suite.commands).map((title) => ({ file: title, title, suite: suite.name }))
      : classified.filter((test) => isIn(suite, test));
    return [...new Set(tests.map(({ file }) => file))].map((file) => {
      const name = `${suite.name}: ${file}`;
      const own = tests.filter((test) => test.file === file);
      const needsByTest = own.map(({ title }) => [...(suite.needs ?? []), ...needsOf(title)]);
      const met = needsByTest.filter((needs) => !needs.some((need) => without.includes(need)));
      return {
        name,
        suite,
        file,
        origin: own[0]!.suite,
        count: met.length,
        needs: [...new Set(met.flat())],
        excludedCount: needsByTest.length - met.length,
        seconds: durations.get(name) ?? estimatedSecondsOf(suite),
      };
    });
  });
}

function isIn(suite: Suite, test: { readonly suite: string; readonly title: string }): boolean {
  if (suite.repeatsWithoutRoot === undefined) return test.suite === suite.name;
  const needs = needsOf(test.title);
  const suitsUser = needs.includes("fuse") && !needs.includes("root");
  return suitsUser && suite.repeatsWithoutRoot.includes(test.suite);
}

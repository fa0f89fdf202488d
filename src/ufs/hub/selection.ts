/** The mount options `include` and `exclude`, which choose the files of a repository. Pure. */
import { WeirError } from "../../lib/errors.ts";
import { compileGlob } from "../../lib/glob.ts";
import { quoted } from "../../lib/truncate-text.ts";
import { latin1Of, prefixesOf } from "../paths.ts";

type Test = (path: string) => boolean;

/**
 * Returns a test for UFS paths. Each option has globs between commas. A glob that matches a directory
 * matches all below it, so that `onnx/*` and `onnx/` mean the same as for `hf download`.
 * @throws WeirError `InvalidArgument` for an invalid glob
 */
export function selectionOf({ include, exclude }: Readonly<Record<string, string>>): Test {
  const [isIncluded, isExcluded] = [include, exclude].map(testOf);
  return (path) => isIncluded?.(path) !== false && isExcluded?.(path) !== true;
}

function testOf(patterns: string | undefined): Test | undefined {
  const tests = [...globsOf(patterns).values()];
  return tests.length === 0 ? undefined : (path) => tests.some((matches) => matches(path));
}

/** Returns each glob of an option with its test. @throws WeirError as `selectionOf` */
export function globsOf(patterns = ""): Map<string, Test> {
  // Split at its commas, `*.{json,txt}` would select nothing, unnoticed beside another glob.
  if (/\{[^{},]*,[^{}]*\}/.test(patterns)) {
    const reason = "braces are not expanded. Hint: write each glob in full, as in *.json,*.txt";
    throw new WeirError(
      "InvalidArgument",
      `Cannot use the patterns ${quoted(patterns)}: ${reason}`,
    );
  }
  const globs = patterns
    .split(",")
    .map((each) => each.trim())
    .filter((each) => each !== "");
  return new Map(globs.map((glob) => [glob, testOfGlob(latin1Of(glob))]));
}

function testOfGlob(glob: string): Test {
  const matches = compileGlob(glob.replace(/^\.?\/|\/$/g, ""), { isOfPaths: glob.includes("/") });
  return (path) => prefixesOf(path).some((prefix) => matches(prefix));
}

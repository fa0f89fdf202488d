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

function testOf(patterns = ""): Test | undefined {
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
    .map((each) => latin1Of(each.trim()))
    .filter((each) => each !== "")
    .map((each) => compileGlob(each.replace(/^\.?\/|\/$/g, ""), { isOfPaths: each.includes("/") }));
  if (globs.length === 0) return undefined;
  return (path) => prefixesOf(path).some((prefix) => globs.some((matches) => matches(prefix)));
}

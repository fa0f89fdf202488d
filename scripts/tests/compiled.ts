/** Locates the output of precompile.ts, for processes that should not load the compiler. */
import { join } from "node:path";

/** Whether tests run from the sources. That is slower, but coverage is measured only on them. */
export const usesSources = Boolean(process.env["NODE_V8_COVERAGE"]);

/** Returns the compiled file of `source`. Both paths are relative to the repository. */
export function compiledFileOf(source: string): string {
  return source.endsWith(".ts") ? join("dist/tests", source.replace(/ts$/, "js")) : source;
}

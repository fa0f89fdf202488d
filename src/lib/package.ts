/** The package that this code belongs to: where it lies, and which release it is. */
import { existsSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";

/** Whether this runs from `dist/`, and not through tsx from the sources. */
export const isCompiled = !import.meta.url.endsWith(".ts");

/** The directory with package.json: some levels up, of which the build decides. */
export const packageRoot = above(dirname(fileURLToPath(import.meta.url)));

/** The file of a program, or of a thread's. `module` is the path of its source below `src/`, without the ending. */
export function programFile(module: string): string {
  return isCompiled
    ? join(packageRoot, "dist/programs", `${module}.js`)
    : join(packageRoot, "src", `${module}.ts`);
}

/** Returns the arguments with which node runs such a program. */
export function nodeArguments(module: string): string[] {
  const file = programFile(module);
  return isCompiled ? [file] : ["--import", import.meta.resolve("tsx"), file];
}

/** The version that package.json gives. */
export function packageVersion(): string {
  const manifest = JSON.parse(readFileSync(join(packageRoot, "package.json"), "utf8")) as {
    version: string;
  };
  return manifest.version;
}

function above(directory: string): string {
  return existsSync(join(directory, "package.json")) ? directory : above(dirname(directory));
}

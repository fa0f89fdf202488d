/** Location and version of the installed package. */
import { existsSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { type Build, formatVersion, oldestFormatVersion } from "./codec/format-version.ts";

/** Whether this runs from `dist/`. Otherwise Node runs the sources, and strips their types. */
const isCompiled = !import.meta.url.endsWith(".ts");

/** The directory with package.json. Its depth above this file depends on the build. */
export const packageRoot = findPackageRoot(dirname(fileURLToPath(import.meta.url)));

/** Returns an entry point's file. `module` is its path under `src/`, without the extension. */
export function programFile(module: string): string {
  return isCompiled
    ? join(packageRoot, "dist/programs", `${module}.js`)
    : join(packageRoot, "src", `${module}.ts`);
}

/** The build that this thread loaded, even if another release has been installed since. */
export const thisBuild: Build = {
  oldestFormat: oldestFormatVersion,
  newestFormat: formatVersion,
  release: packageVersion(),
};

export function packageVersion(): string {
  const manifest = JSON.parse(readFileSync(join(packageRoot, "package.json"), "utf8")) as {
    version: string;
  };
  return manifest.version;
}

function findPackageRoot(directory: string): string {
  return existsSync(join(directory, "package.json"))
    ? directory
    : findPackageRoot(dirname(directory));
}

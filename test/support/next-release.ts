/** Makes a copy of the built programs that stands for the next minor release. */
import assert from "node:assert/strict";
import { cp, readFile, symlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { formatVersion } from "../../src/lib/codec/format-version.ts";
import { packageRoot } from "../../src/lib/package.ts";

/** It differs from this build only in its release and its newest format. */
export const nextBuild = { release: "99.0.0", newestFormat: formatVersion + 1 };

/** Installs the master and the worker into a new directory. Returns the path of each program. */
export async function installNextRelease(
  directory: string,
): Promise<Record<"master" | "worker", string>> {
  const programs = join(directory, "dist/programs");
  // V8 checks a code cache only against the length of the source, so it would hide the change.
  const filter = (path: string) =>
    !/\.(v8|map)$|programs\/(cli|fuse|gateway|kubernetes)$/.test(path);
  await cp(join(packageRoot, "dist/programs"), programs, { recursive: true, filter });
  await symlink(join(packageRoot, "node_modules"), join(directory, "node_modules"));
  const manifest = { type: "module", version: nextBuild.release };
  await writeFile(join(directory, "package.json"), JSON.stringify(manifest));
  const raiseFormat = async (part: string) => {
    const bundle = join(programs, part, "main.cjs");
    const old = await readFile(bundle, "latin1");
    const text = old.replace(
      /\bformatVersion = \d+;/,
      `formatVersion = ${nextBuild.newestFormat};`,
    );
    assert.ok(text !== old, `${bundle} does not define formatVersion`);
    await writeFile(bundle, text, "latin1");
    return join(programs, part, "main.js");
  };
  return { master: await raiseFormat("master"), worker: await raiseFormat("worker") };
}

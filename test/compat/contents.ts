/** Lets tests check that a directory stays as it is, byte for byte. */
import { hash } from "node:crypto";
import { lstat, readdir, readFile } from "node:fs/promises";
import { join } from "node:path";

/** Returns the mode, modification time and content of everything below `base`. */
export async function contentsOf(base: string): Promise<object[]> {
  const names = (await readdir(base, { recursive: true })).sort();
  return await Promise.all(
    names.map(async (name) => {
      const stats = await lstat(join(base, name));
      const sha256 = stats.isFile() ? hash("sha256", await readFile(join(base, name))) : undefined;
      return { name, mode: stats.mode, mtimeMs: stats.mtimeMs, sha256 };
    }),
  );
}

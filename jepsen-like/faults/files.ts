/** Corrupts and deletes files, as a failing disk would. */
import { open, readdir, rm } from "node:fs/promises";
import { join } from "node:path";
import type { Random } from "../../src/lib/clock.ts";

/**
 * Flips a bit or truncates the file and returns a description, or undefined if the file is missing
 * or all zeros. Only bits in the first half of the data are flipped, because a corrupt log tail
 * looks like a torn write.
 */
export async function damage(path: string, random: Random): Promise<string | undefined> {
  const file = await open(path, "r+").catch((error: unknown) => {
    if ((error as NodeJS.ErrnoException).code === "ENOENT") return undefined;
    throw error;
  });
  if (file === undefined) return undefined;
  try {
    const bytes = await file.readFile();
    const written = bytes.findLastIndex((byte) => byte !== 0) + 1;
    if (written === 0) return undefined;
    if (random.below(3) === 0) {
      await file.truncate(random.below(written));
      return `end of ${path}`;
    }
    const near = random.below(Math.ceil(written / 2));
    const offset = bytes.findIndex((byte, i) => i >= near && byte !== 0);
    await file.write(Buffer.of(bytes[offset]! ^ (1 << random.below(8))), 0, 1, offset);
    return `bit of ${path}`;
  } finally {
    await file.close();
  }
}

/** The paths of the files below a directory that match, sorted. */
export async function filesIn(directory: string, pattern: RegExp): Promise<string[]> {
  const names = await readdir(directory, { recursive: true });
  return names
    .filter((name) => pattern.test(name))
    .sort()
    .map((name) => join(directory, name));
}

/** Empties a directory without removing it, since it may be a mount point. */
export async function wipe(directory: string): Promise<void> {
  for (const name of await readdir(directory)) {
    // The jobs of a worker that was killed may still be writing.
    await rm(join(directory, name), { recursive: true, force: true, maxRetries: 10 });
  }
}

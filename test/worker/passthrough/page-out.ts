/** Evicts pages as memory pressure would, even if this process has mapped them. */
import { open, readFile } from "node:fs/promises";
import koffi from "koffi";

const library = koffi.load(null);
const dontNeed = 4;

/** Returns the addresses at which this process has mapped a file. */
export async function mappingsOf(path: string): Promise<number[]> {
  const lines = (await readFile("/proc/self/maps", "utf8")).split("\n");
  return lines.filter((line) => line.includes(path)).map((line) => Number.parseInt(line, 16));
}

export async function pageOut(path: string, from: number, length: number): Promise<void> {
  for (const address of await mappingsOf(path))
    library.func("int madvise(intptr_t, size_t, int)")(address + from, length, dontNeed);
  const file = await open(path);
  await file.datasync();
  library.func("int posix_fadvise(int, long, long, int)")(file.fd, from, length, dontNeed);
  await file.close();
}

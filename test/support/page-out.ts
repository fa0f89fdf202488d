/** Evicts pages of a file as memory pressure would. */
import { open } from "node:fs/promises";
import koffi from "koffi";

const library = koffi.load(null);
const dontNeed = 4;

export async function pageOut(path: string, from: number, length: number): Promise<void> {
  const file = await open(path);
  await file.datasync();
  library.func("int posix_fadvise(int, long, long, int)")(file.fd, from, length, dontNeed);
  await file.close();
}

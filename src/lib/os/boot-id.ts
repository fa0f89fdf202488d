/** Identifies the current boot. Processes with the same id share a kernel and its page cache. */
import { randomBytes } from "node:crypto";
import { readFile } from "node:fs/promises";
import { crc32 } from "../codec/crc32.ts";

/** Returns a hash of the kernel's boot id, or a new random value if there is none. */
export async function currentBootId(): Promise<number> {
  const id = await readFile("/proc/sys/kernel/random/boot_id").catch(() => randomBytes(16));
  return crc32(id);
}

/** Which run of which machine this is: processes that agree on it have one kernel, and so one memory of each file. */
import { randomBytes } from "node:crypto";
import { readFile } from "node:fs/promises";
import { crc32 } from "../codec/crc32.ts";

/** What tells this run of the machine from others; where the system does not say it, each call gives another one. */
export async function currentMachineRun(): Promise<number> {
  const id = await readFile("/proc/sys/kernel/random/boot_id").catch(() => randomBytes(16));
  return crc32(id);
}

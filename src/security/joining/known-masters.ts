/**
 * The list of masters on a joined host, which its agent keeps current. Running processes read it to
 * find the masters that have joined since they loaded their configuration.
 */
import { existsSync } from "node:fs";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import type { Config, MasterAddress } from "../../lib/config/config.ts";
import { readTextFile } from "../../lib/user-text.ts";
import { sharedFilesPath } from "./shared-files.ts";

export const knownMastersPath = (certsDir: string) => join(certsDir, "masters.json");

/** Returns none unless the directory is that of a joined host. */
export function readKnownMasters(certsDir: string): MasterAddress[] {
  try {
    return JSON.parse(readTextFile(knownMastersPath(certsDir))) as MasterAddress[];
  } catch {
    return [];
  }
}

const checkEveryMs = 1000;

/**
 * Calls `listener` with the configured masters, and on a joined host again after each change, until
 * `signal` aborts.
 */
export function followMasters(
  { masters, security }: Pick<Config, "masters" | "security">,
  listener: (masters: readonly MasterAddress[]) => void,
  signal?: AbortSignal,
): void {
  listener(masters);
  if (!existsSync(sharedFilesPath(security.certsDir))) return;
  let last = masters;
  const timer = setInterval(() => {
    const listed = readKnownMasters(security.certsDir);
    if (listed.length > 0 && !isDeepStrictEqual(listed, last)) listener((last = listed));
  }, checkEveryMs).unref();
  signal?.addEventListener("abort", () => clearInterval(timer));
}

import { createHash } from "node:crypto";
import { join } from "node:path";
import type { Config } from "./config.ts";

/**
 * Returns the directory in which a worker saves memory-tier data that must survive a reboot. It is
 * in the first disk tier, where it does not count toward the quota, or else in `dataDir`.
 */
export function stateDirOf(
  { tiers, dataDir }: Pick<Config["worker"], "tiers" | "dataDir">,
  host: string,
): string {
  const disk = tiers.find(({ medium }) => medium !== "MEM");
  if (disk !== undefined) return join(disk.directories[0]!, "saved");
  // Workers may share the data directory, even across machines, so derive a unique name from the
  // host and the tier's path.
  const hash = createHash("sha256").update(`${host}:${tiers[0]!.directories[0]!}`).digest("hex");
  return join(dataDir, `saved-${hash.slice(0, 16)}`);
}

/** The advice that masters and clients give about masters without data. */
import { WeirError } from "./errors.ts";

export const uninitializedHint =
  "For a new cluster, run weir cluster init. If disks were lost, do not: " +
  "run weir cluster replace if most masters still have their data, or else weir backup restore";

/** Returns the refusal to initialize a cluster in which only the masters `empty` have no data. */
export function partlyInitialized(
  withData: readonly string[],
  empty: readonly string[],
): WeirError {
  return new WeirError(
    "AlreadyExists",
    `Cannot initialize the cluster: there is already data on ${withData.join(", ")}. ` +
      `To bring in ${empty.join(", ")}, run weir cluster replace for a master that lost its ` +
      "disk, or weir cluster add for a new one and after a restore",
  );
}

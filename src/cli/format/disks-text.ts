/** Formats the disk problems that workers report. */
import type { DiskTrouble, WorkerInfo } from "../../rpc/protocol/types/workers.ts";
import { countOf } from "./output.ts";
import { bytesText } from "../../lib/bytes-text.ts";

/** Returns one line per problem, or "" if all disks are healthy. */
export function disksText(workers: readonly Pick<WorkerInfo, "id" | "disks">[]): string {
  return workers
    .map(({ id, disks }) => (disks === undefined ? "" : troubleText(id, disks)))
    .join("");
}

function troubleText(worker: number, trouble: DiskTrouble): string {
  const { damagedBlocks, repairedBlocks, failing, unclaimed } = trouble;
  const found = countOf(damagedBlocks, "corrupt block", "corrupt blocks");
  const repaired = repairedBlocks === 0 ? "" : `, and repaired ${repairedBlocks}`;
  const damaged =
    damagedBlocks === 0
      ? ""
      : `Worker ${worker} has found ${found}${repaired} since it started: see its log\n`;
  const failed = failing.map(({ path, reason, blockFiles, hangs }) => {
    if (hangs === true) {
      const held = blockFiles === 0 ? "" : `; it holds ${countOf(blockFiles, "block file")}`;
      return `Worker ${worker} does not use "${path}" for now (${reason})${held}\n`;
    }
    const left =
      blockFiles === 0
        ? "all needed data has been moved"
        : `still to be moved: ${countOf(blockFiles, "block file")}`;
    return `Worker ${worker} does not use "${path}" any more (${reason}); ${left}\n`;
  });
  const kept =
    unclaimed === undefined
      ? ""
      : `Worker ${worker} keeps ${unclaimedText(unclaimed)} that the masters do not know; see weir workers discard --help\n`;
  return `${damaged}${failed.join("")}${kept}`;
}

export function unclaimedText({
  blockFiles,
  bytes,
}: NonNullable<DiskTrouble["unclaimed"]>): string {
  return `${countOf(blockFiles, "unpersisted block file")} with ${bytesText(bytes)}`;
}

/** What the disks of workers suffer from, as people are told. */
import type { DiskTrouble, WorkerInfo } from "../rpc/protocol/namespace.ts";
import { countOf } from "./output.ts";

/** Lines about those that have any trouble. */
export function disksText(workers: readonly Pick<WorkerInfo, "id" | "disks">[]): string {
  return workers
    .map(({ id, disks }) => (disks === undefined ? "" : troubleText(id, disks)))
    .join("");
}

function troubleText(worker: number, of: DiskTrouble): string {
  const { damagedBlocks, repairedBlocks, failing } = of;
  const found = countOf(damagedBlocks, "damaged block", "damaged blocks");
  const repaired = repairedBlocks === 0 ? "" : `, and repaired ${String(repairedBlocks)}`;
  const damaged =
    damagedBlocks === 0
      ? ""
      : `Worker ${String(worker)} has found ${found}${repaired} since its start: its log names them\n`;
  const failed = failing.map(({ path, reason, blockFiles, hangs }) => {
    if (hangs === true) {
      const kept = blockFiles === 0 ? "" : `; ${countOf(blockFiles, "blockFile")} kept there`;
      return `Worker ${String(worker)} does not use "${path}" for now (${reason})${kept}\n`;
    }
    const left =
      blockFiles === 0
        ? "all that had to be kept is elsewhere"
        : `still to be moved away: ${countOf(blockFiles, "blockFile")}`;
    return `Worker ${String(worker)} does not use "${path}" any more (${reason}); ${left}\n`;
  });
  return `${damaged}${failed.join("")}`;
}

/**
 * Reports a worker's failing and full disks, and its unclaimed and quarantined data, as cluster problems. Host paths
 * appear only in the `examples` field, because only administrators can see it.
 */
import type { WorkerId } from "../../lib/ids.ts";
import type { DiskTrouble } from "../../rpc/protocol/types/workers.ts";
import { newProblem, type Problem } from "../../rpc/protocol/problems.ts";
import { bytesText } from "../../lib/bytes-text.ts";

export function workerDiskProblems(
  { id: worker, address }: { readonly id: WorkerId; readonly address: string },
  trouble: DiskTrouble | undefined,
): Problem[] {
  const { failing = [], full = [], unclaimed, quarantined = [] } = trouble ?? {};
  const disk = `A disk of worker ${worker} at ${address}`;
  const example = (path: string, detail: string) => [
    { path: Buffer.from(path).toString("latin1"), detail },
  ];
  return [
    ...failing.map(({ path, reason, hangs = false }) =>
      newProblem({
        kind: "failingDisk",
        worker,
        message: `${disk} ${hangs ? "does not respond" : "has failed"}`,
        hint: hangs
          ? "Check the disk with dmesg. If it does not recover, restart the worker"
          : "Wait until weir workers ls shows nothing left to move, then stop the worker and replace the disk",
        examples: example(path, reason),
      }),
    ),
    ...(unclaimed === undefined ? [] : [unclaimed]).map(({ blockFiles, bytes }) =>
      newProblem({
        kind: "unclaimedData",
        worker,
        count: blockFiles,
        message: `Worker ${worker} at ${address} keeps ${bytesText(bytes)} of unpersisted data that the masters do not know`,
        hint: `It is newer than a restored backup, or its writer vanished during fsync. Restore a newer backup, or save the data with weir workers export ${worker} DIR. Then run: weir workers discard ${worker}`,
      }),
    ),
    ...quarantined.map(({ path, bytes }) =>
      newProblem({
        kind: "quarantinedData",
        worker,
        message: `Worker ${worker} at ${address} has quarantined ${bytesText(bytes)} of damaged data`,
        hint: "Run weir fsck. Unless it finds lost files that you want to salvage, delete the quarantined files. Beyond 1 GiB, Weir deletes them after a week",
        examples: example(path, "holds the quarantined files"),
      }),
    ),
    ...full.map((path) =>
      newProblem({
        kind: "fullDisk",
        worker,
        message: `${disk} is full`,
        hint: "Free space on that file system, but delete nothing in the tier's directory. Or lower quotaBytes in worker.tiers",
        examples: example(path, "its file system has run out of space or inodes"),
      }),
    ),
  ];
}

/**
 * Reports the reads of a large file that could not use FUSE passthrough, so that a worker on this
 * machine prepares it for a later open (`worker/passthrough/`).
 */
import type { BlockFileId } from "../../blocks/types.ts";
import type { WorkerId } from "../../lib/ids.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import { callTimeoutMs, type ColocatedWorkers } from "./colocated-workers.ts";

const quick = { deadlineMs: callTimeoutMs };
/** The response waits for the copy, and for those of other files before it. */
const slow = { deadlineMs: 3_600_000 };

export interface MissedFile {
  readonly blockFile: BlockFileId;
  readonly size: number;
  /** The workers that may be co-located. The first that is gets the whole file. */
  readonly workers: readonly WorkerId[];
}

/** @throws WeirError if a worker fails. The file then stays readable as before. */
export async function reportReads(
  sharing: Pick<ColocatedWorkers, "prove">,
  { blockFile, size, workers }: MissedFile,
  readBytes: number,
): Promise<void> {
  const proofs = [...new Set(workers)].map(async (worker) => {
    const shared = await sharing.prove(worker);
    return shared?.isInContainer === false ? [{ worker, connection: shared.connection }] : [];
  });
  const [target, ...others] = (await Promise.all(proofs)).flat();
  if (target === undefined) return;
  const neighbors = await Promise.all(
    others.map(async ({ worker, connection }) => ({
      worker,
      ...(await connection.call(workerApi.listStripes, { blockFile }, quick)),
    })),
  );
  const report = { blockFile, size, readBytes, neighbors };
  const { joined } = await target.connection.call(workerApi.reportReads, report, slow);
  if (joined === undefined || joined.stripes.length === 0) return;
  const ceded = { blockFile, holder: target.worker, joined };
  for (const { connection } of others) await connection.call(workerApi.cedeStripes, ceded, quick);
}

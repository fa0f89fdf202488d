/** Starts the services that write changes to the UFS. */
import type { InodeId, WritebackOpId } from "../../lib/ids.ts";
import { withRedactedError } from "../lineage/visibility.ts";
import { WritebackDelay } from "../writeback/coalescing.ts";
import { resync } from "../writeback/conflicts.ts";
import { fencedOps } from "../writeback/fence.ts";
import { CarryOvers } from "../replication/carry-overs.ts";
import { JoinedObjects } from "../writeback/joined-objects.ts";
import { persistOpenFiles } from "../writeback/open-file-writeback.ts";
import { WritebackPacer } from "../writeback/pacer.ts";
import { WritebackQueue } from "../writeback/queue.ts";
import { Spiller } from "../writeback/spiller.ts";
import { StagingObjects } from "../writeback/staging-objects.ts";
import type { ServiceContext } from "./context.ts";
import type { LineageServices } from "./lineage.ts";
import type { UfsServices } from "./ufs.ts";

export interface WritebackServices {
  readonly writeback: WritebackQueue;
  readonly writebackDelay: WritebackDelay;
  readonly pacer: WritebackPacer;
  readonly staging: StagingObjects;
  readonly spiller: Spiller;
  readonly carryOvers: CarryOvers;
  /**
   * Starts the delayed write-back of `inode`, or of all files, because a client is waiting for it.
   * Returns the ids of the operations that had been delayed.
   */
  readonly hurryWriteback: (inode?: InodeId) => WritebackOpId[];
}

export function startWriteback(
  { shared, workers, layouts }: ServiceContext,
  { observer, recovery, checkpoints }: UfsServices & LineageServices,
): WritebackServices {
  const { config, reader, clock, registry, proposer, dispatcher, plan, leaderTerm } = shared;
  const { isCrowded, shortOfSpace } = workers;
  const pacer = new WritebackPacer({
    clock,
    mayDelay: () => config.master.writebackDelayMs > 0 && !isCrowded(),
    onRelease: () => writeback.resume(),
  });
  const writebackDelay = new WritebackDelay({
    reader,
    clock,
    isCrowded,
    delayMs: config.master.writebackDelayMs,
    onDue: (op) => writeback.wake(op),
  });
  const hurryWriteback = (inode?: InodeId) => [
    ...writebackDelay.flush(inode).map(({ id }) => id),
    ...pacer.hurry(),
  ];
  proposer.onClientRequest = () => pacer.commitNow();
  leaderTerm.signal.addEventListener("abort", () => {
    proposer.onClientRequest = undefined;
    hurryWriteback();
  });
  const joinedObjects = new JoinedObjects({ reader, layouts, dispatcher, plan });
  const carryOvers = new CarryOvers(reader, () => registry.releasePolls());
  const writeback: WritebackQueue = new WritebackQueue({
    ...shared,
    carryOvers,
    pacer,
    resync: (mountId, path) => resync({ reader, observer }, { mountId, path }, leaderTerm.signal),
    layoutOf: (op) => layouts.layoutToPersist(op, shared.logger),
    onUploaded: (layout) => joinedObjects.uploaded(layout),
    // Redact job details from a recovery error, because it is shown to every user who waits for
    // the write-back.
    recompute: (inode) =>
      withRedactedError(reader, "nobody", inode, () => recovery.recover(inode, leaderTerm.signal)),
    isCoalescing: (op) => writebackDelay.isDelayed(op),
    replacesJobInput: (op) => checkpoints.replacesJobInput(op),
    isNeeded: (inode) => checkpoints.isNeeded(inode),
    endingElsewhere: () => fencedOps(shared),
  });
  const stopListening = registry.onUfsRecovered((mount) => {
    writeback.retryNow(mount);
    observer.waits.resume(mount);
  });
  leaderTerm.signal.addEventListener("abort", stopListening);
  void persistOpenFiles(shared);
  const packedLayoutOf = layouts.packedLayoutOf.bind(layouts);
  const staging = new StagingObjects({ ...shared, packedLayoutOf });
  const spiller = new Spiller({ ...shared, shortOfSpace, staging, writeback });
  return { writeback, writebackDelay, pacer, staging, spiller, carryOvers, hurryWriteback };
}

/** Starts the services that watch the UFS: metadata sync, notifications and health checks. */
import type { InodeId } from "../../lib/ids.ts";
import { ChangeHints } from "../notifications/hints.ts";
import { QueuePolling } from "../notifications/queue-polling.ts";
import { UfsChecks } from "../problems/ufs-checks.ts";
import { UfsObserver } from "../ufs-sync/observer.ts";
import { UfsFreeSpace } from "../workers/ufs-free-space.ts";
import type { WritebackPacer } from "../writeback/pacer.ts";
import type { WritebackQueue } from "../writeback/queue.ts";
import type { ServiceContext } from "./context.ts";

export interface UfsServices {
  readonly observer: UfsObserver;
  readonly hints: ChangeHints;
  readonly queues: QueuePolling;
  readonly ufsChecks: UfsChecks;
  readonly ufsFreeSpace: UfsFreeSpace;
}

interface Writeback {
  readonly writeback: WritebackQueue;
  readonly pacer: WritebackPacer;
  readonly hurryWriteback: (inode: InodeId) => unknown;
}

/** `later` returns services that start after these, so only callbacks may call it. */
export function startUfsServices({ shared }: ServiceContext, later: () => Writeback): UfsServices {
  const { config, moves } = shared;
  const observer = new UfsObserver({
    ...shared,
    syncIntervalMs: config.master.syncIntervalMs,
    syncWaitMs: config.master.syncWaitMs,
    servesStale: config.master.serveStaleMetadata,
    movesOf: (mount) => moves.of(mount),
    latestOpAt: (mount, path) => later().writeback.latestAt(mount, path),
    hurry: (inode) => void later().hurryWriteback(inode),
    moveOf: (mount, path) => {
      const move = moves.moveOf(mount, path);
      // The UFS directory cannot be listed until this rename or delete is written back, so stop
      // delaying write-back.
      if (move === undefined) return undefined;
      later().pacer.hurry();
      later().writeback.expedite(move);
      return move;
    },
  });
  return {
    observer,
    hints: new ChangeHints({ ...shared, observer }),
    queues: new QueuePolling(shared),
    ufsChecks: new UfsChecks(shared),
    ufsFreeSpace: new UfsFreeSpace(shared),
  };
}

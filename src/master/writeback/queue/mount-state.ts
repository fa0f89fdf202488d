/** The write-back scheduler's options, and the state that it keeps for each mount. */
import type { MountId, WritebackOpId } from "../../../lib/ids.ts";
import { writebackOpKey } from "../../state/core/keys.ts";
import { writebackOp } from "../../state/core/records/writeback.ts";
import { isDeferrable } from "../../state/commands/writeback/defer-marker.ts";
import { targetNameOf } from "../../state/writeback/base-versions.ts";
import { conditionalWritesOf } from "../../state/writeback/reserved-entries.ts";
import { ufsPathOf, ufsPathOfLink } from "../../state/mounts/ufs-paths.ts";
import { inodeOf, mountOf } from "../../state/core/queries.ts";
import type { AttemptOptions, MountProgress } from "../attempts/context.ts";
import { ExpeditedOps } from "../expedited.ts";
import { UfsSpace } from "../ufs-space.ts";
import { lru } from "../../../lib/collections/lru.ts";
import { writeCapabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import { DeleteWindow } from "../delete-window.ts";
import { MountQueue } from "../mount-queue.ts";
import type { StartFacts } from "../start-decision.ts";

const maxInterrupted = 20_000;
/**
 * A UFS that has finished no operation for this long is stuck, and clients do not wait for it. One
 * without failures gets longer, because batches behind a rate limit may end minutes apart.
 */
const stalledMs = { failing: 10_000, slow: 300_000 };

export interface MountState extends MountProgress {
  /**
   * Operations that were queued while a page of the queue was being loaded from the metastore.
   * Undefined when no page is loading.
   */
  late: WritebackOpId[] | undefined;
  /** The queue is loaded up to this id even if enough operations can run. See also `isLoaded` in loader.ts. */
  wantedId: number;
  /** The loaded conditional uploads, each with the monotonic time at which it stops waiting. */
  readonly deadlines: Map<WritebackOpId, number>;
  readonly expedited: ExpeditedOps;
  /** Only for a bucket, where a batch saves requests. */
  readonly deletes: DeleteWindow | undefined;
  /** When to check next whether later changes have made any failing operations obsolete. */
  stuckCheckMs: number;
  /** When a response was last delayed by backpressure, and when that was last logged. */
  slowedMs: number;
  slowedLoggedMs: number;
}

export interface WritebackQueueOptions
  extends AttemptOptions,
    Pick<StartFacts, "isCoalescing" | "replacesJobInput"> {
  /** Returns the operations still running for earlier leaders, or undefined if not known yet. */
  readonly endingElsewhere: () => ReadonlySet<WritebackOpId> | undefined;
  /** Returns whether a mount may load more operations. Default: by the use of the heap. */
  readonly hasFreeMemory?: (loadedOps: number) => boolean;
}

export function newMountState(options: WritebackQueueOptions, mount: MountId): MountState {
  const { reader } = options;
  const writeback = new MountQueue(
    {
      currentPathOf: ({ action }) => {
        const file = action.inode && inodeOf(reader, action.inode);
        return file && ufsPathOf(reader, file);
      },
      currentTargetOf: (op) => ufsPathOfLink(reader, targetNameOf(op)),
      isDeferrable: ({ id }) =>
        isDeferrable(reader, reader.read(writebackOp, writebackOpKey(mount, id))),
    },
    options.hasFreeMemory,
  );
  const writes = conditionalWritesOf(reader).map(({ op }) => op);
  return {
    writeback,
    expedited: new ExpeditedOps(writeback),
    complete: false,
    late: undefined,
    space: new UfsSpace(),
    wantedId: Math.max(0, ...writes),
    deadlines: new Map(),
    isUfsUnreachable: false,
    deletes: writeCapabilitiesOf(mountOf(options.reader, mount)).deletesInBatches
      ? new DeleteWindow()
      : undefined,
    stuckCheckMs: 0,
    slowedMs: -Infinity,
    slowedLoggedMs: -Infinity,
    endedMs: options.clock.monotonicMs(),
    uploadedMs: options.clock.monotonicMs(),
    interrupted: lru(maxInterrupted),
  };
}

/** A full UFS does not count, because the deletes that free it must not be slowed. */
export function isProgressing(queue: MountState, now: number): boolean {
  if (queue.isUfsUnreachable || waitsForSpace(queue)) return false;
  return now - queue.endedMs < stalledMs[queue.writeback.hasStuck ? "failing" : "slow"];
}

export function waitsForSpace({ space, writeback }: MountState): boolean {
  return space.isFull && writeback.hasStuck;
}

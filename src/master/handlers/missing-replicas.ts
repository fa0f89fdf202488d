/**
 * Finds file data that no live worker has. A block file can seem missing during the fsck scan only
 * because the workers' block reports and the scanned snapshot differ in age. It is therefore
 * reported as lost only after each worker that should have it has sent a fresh report.
 */
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import type { Finding } from "../../rpc/protocol/fsck-items.ts";
import { hints } from "../fsck/finding.ts";
import { pathOf } from "../state/core/queries.ts";
import { blockFileOf, liveHoldersOf, writerLeaseOf } from "../state/core/block-file-queries.ts";
import type { MasterParts } from "./context.ts";
import type { BlockFileName } from "../state/extents/block-files.ts";

/** How long to wait for fresh block reports, which workers send every few seconds. */
const maxWaitMs = 15_000;

type Parts = Pick<MasterParts, "metastore" | "locations" | "registry" | "clock">;

interface Suspect extends BlockFileName {
  /**
   * For each worker that should have the block file, the sequence number of the block report to
   * wait for before declaring it lost.
   */
  readonly decidedBy: readonly { readonly worker: WorkerId; readonly sequence: number }[];
}

export class MissingReplicas {
  readonly #parts: Parts;
  readonly #limit: number;
  readonly #suspects: Suspect[] = [];

  /** @param limit Maximum number of possibly missing block files to track. */
  constructor(parts: Parts, limit: number) {
    this.#parts = parts;
    this.#limit = limit;
  }

  /** Callback for the fsck scan. Returns false only if the data is already known to be lost. */
  readonly holders = ({ inode, writeId }: BlockFileName, live: readonly WorkerId[]): boolean => {
    if (this.#isHeld(inode, writeId)) return true;
    const { registry } = this.#parts;
    // A worker that has not finished its full report may still have the data.
    if (live.some((worker) => registry.reportProgressOf(worker) === undefined)) return true;
    if (live.length === 0) return false;
    if (this.#suspects.length >= this.#limit) return true;
    const decidedBy = live.map((worker) => ({
      worker,
      sequence: registry.askFor(worker, { inode, writeId }),
    }));
    this.#suspects.push({ inode, writeId, decidedBy });
    return true;
  };

  #isHeld(inode: InodeId, writeId: WriteId): boolean {
    return this.#parts.locations.workersOf({ inode, writeId }).length > 0;
  }

  /** Waits for fresh block reports and returns a finding for each block file still missing. */
  async decided(signal: AbortSignal): Promise<Finding[]> {
    const { registry, clock } = this.#parts;
    const retry = new Retry(policies.poll, { clock, signal, timeoutMs: maxWaitMs });
    const isDecided = ({ decidedBy }: Suspect) =>
      decidedBy.every(({ worker, sequence }) => {
        const report = registry.reportProgressOf(worker);
        return report !== undefined && report.completeSequence >= sequence;
      });
    while (!this.#suspects.every(isDecided) && !retry.isLate) {
      for (const { worker } of this.#suspects.flatMap(({ decidedBy }) => decidedBy)) {
        registry.pollOf(worker)?.answer([]);
      }
      await retry.pause();
      signal.throwIfAborted();
    }
    return this.#suspects.filter(isDecided).flatMap((suspect) => this.#findingOf(suspect));
  }

  #findingOf({ inode, writeId }: Suspect): Finding[] {
    const { metastore } = this.#parts;
    const now = blockFileOf(metastore, inode, writeId);
    const isNeeded = now !== undefined && now.references > 0 && now.staged === undefined;
    const isWritten = writerLeaseOf(metastore, { inode, writeId }) !== undefined;
    if (!isNeeded || isWritten || this.#isHeld(inode, writeId)) return [];
    const holders = liveHoldersOf(metastore, now).join(", ");
    return [
      {
        check: "lost",
        inode,
        path: pathOf(metastore, inode),
        subject: `block file ${inode}.${writeId}`,
        is: `is referenced by the file, but its holders (${holders}) do not have it`,
        wanted: "a replica on one of its holders",
        hint: hints.lost,
      },
    ];
  }
}

/**
 * Bytes that a file has and no live worker: looked for while the state is gone through, and decided when each holder has
 * told again what it holds, since a report may be younger or older than the state that was looked at.
 */
import { sleep } from "../../lib/clock.ts";
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import type { Finding } from "../../rpc/protocol/fsck-items.ts";
import { hints } from "../fsck/finding.ts";
import { blockFileOf, inodeOf, liveHoldersOf, pathOf } from "../state/core/queries.ts";
import type { MasterParts } from "./context.ts";

/** Longest wait for the next reports of the holders; they come every few seconds. */
const longestWaitMs = 15_000;
const lookEveryMs = 100;

interface Suspect {
  readonly inode: InodeId;
  readonly writeId: WriteId;
  /** Holders, each with the report of it that decides. */
  readonly decidedBy: readonly { readonly worker: WorkerId; readonly sequence: number }[];
}

export class MissingReplicas {
  readonly #parts: Pick<MasterParts, "metastore" | "locations" | "registry" | "clock">;
  readonly #limit: number;
  readonly #suspects: Suspect[] = [];

  /** At most `limit` are looked into. */
  constructor(
    parts: Pick<MasterParts, "metastore" | "locations" | "registry" | "clock">,
    limit: number,
  ) {
    this.#parts = parts;
    this.#limit = limit;
  }

  /** For a check of the state: false where it is known already that nobody has the bytes. */
  readonly holders = (
    { inode, writeId }: { readonly inode: InodeId; readonly writeId: WriteId },
    live: readonly WorkerId[],
  ): boolean => {
    if (this.#isHeld(inode, writeId)) return true;
    const { registry } = this.#parts;
    const standings = live.map((worker) => ({ worker, standing: registry.standingOf(worker) }));
    // Who has not told all yet may have it.
    if (standings.some(({ standing }) => standing === undefined)) return true;
    if (live.length === 0) return false;
    if (this.#suspects.length >= this.#limit) return true;
    const decidedBy = standings.map(({ worker, standing }) => ({
      worker,
      // The next report may be on its way already.
      sequence: standing!.nextSequence + 1,
    }));
    this.#suspects.push({ inode, writeId, decidedBy });
    return true;
  };

  #isHeld(inode: InodeId, writeId: WriteId): boolean {
    return this.#parts.locations.workersOf({ inode, writeId }).length > 0;
  }

  /** What turns out to be missing, once the holders have reported again. */
  async decided(signal: AbortSignal): Promise<Finding[]> {
    const { registry, clock } = this.#parts;
    const endMs = clock.monotonicMs() + longestWaitMs;
    const isDecided = ({ decidedBy }: Suspect) =>
      decidedBy.every(({ worker, sequence }) => {
        const standing = registry.standingOf(worker);
        return standing !== undefined && standing.completeSequence >= sequence;
      });
    while (!this.#suspects.every(isDecided) && clock.monotonicMs() < endMs) {
      for (const { worker } of this.#suspects.flatMap(({ decidedBy }) => decidedBy)) {
        registry.pollOf(worker)?.answer([]);
      }
      await sleep(lookEveryMs, signal);
    }
    return this.#suspects.filter(isDecided).flatMap((suspect) => this.#findingOf(suspect));
  }

  #findingOf({ inode, writeId }: Suspect): Finding[] {
    const { metastore } = this.#parts;
    const now = blockFileOf(metastore, inode, writeId);
    const isNeeded = now !== undefined && now.references > 0 && now.staged === undefined;
    const isWritten = inodeOf(metastore, inode)?.lease?.writeId === writeId;
    if (!isNeeded || isWritten || this.#isHeld(inode, writeId)) return [];
    const writeReplicas = liveHoldersOf(metastore, now).join(", ");
    return [
      {
        check: "lost",
        inode,
        path: pathOf(metastore, inode),
        subject: `block file ${inode}.${writeId}`,
        is: `is named by the file, and its holders (${writeReplicas}) do not have it`,
        wanted: "a copy at one of its holders",
        hint: hints.lost,
      },
    ];
  }
}

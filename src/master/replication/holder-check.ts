/**
 * Finds holders that are there without their copies: a tmpfs is empty after a reboot while the worker's name lives on, a
 * disk has damaged a block. Compares what the state wants kept with what the workers told. What others have is put there
 * again; where that cannot be, `holderGone` is proposed. Lives as long as one leader term.
 *
 * Invariants
 * 1. A copy is gone only when it was wanted and not told of at some moment, and a complete report that the worker made
 *    after that moment does not tell of it either: bytes are at their holders before a commit names these.
 * 2. Only content whose write is over is looked at: nobody puts its bytes anywhere again.
 * 3. A damaged copy of what no job makes anew stays at its holder, unless another one is there and has all of it: two that are damaged
 *    may be whole together.
 * 4. All that live workers are to keep is looked at again and again, in bounded steps; what they say is gone, at once.
 */
import type { Clock } from "../../lib/clock.ts";
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import { maxKept } from "../../rpc/protocol/leader-commands.ts";
import { blockFileKey, keptKey } from "../state/core/keys.ts";
import {
  canBeMadeAgain,
  clusterOf,
  blockFileOf,
  inodeOf,
  isKept,
  liveHoldersOf,
  workersOf,
} from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import type { BlockFileOfSize } from "./block-file-copier.ts";
import { keptPage } from "../reads/listings.ts";
import type { Locations } from "../workers/locations.ts";
import { TurnTime } from "../runtime/time-slice.ts";
import type { Heartbeat, Standing, WorkerRegistry } from "../workers/registry.ts";

/** Kept block files that are looked at in one turn of the event loop, and pages of them in one step, by worker. */
const pageSize = 1000;
const pagesPerStep = 5;
/** Decisions take as much of a turn of the event loop: a worker that is back with an empty tmpfs has very many missing. */
const decidingMs = 5;
/** Suspects of one worker; with more, no further ones are looked for. */
const maxSuspects = 10_000;
/** A worker that was not heard of for so long may be gone. */
const silentMs = 3000;
/** From the end of one walk over a worker's block files to the next. */
const walkEveryMs = 60_000;

interface BlockFileName {
  readonly inode: InodeId;
  readonly writeId: WriteId;
}

/** What is known of one worker's copies since its last full report began. */
interface Check {
  readonly life: number;
  /** Where the walk goes on; undefined: at the start, not before `walkAtMs`. */
  after: BlockFileName | undefined;
  walkAtMs: number;
  /** Missing copies by name, with the sequence of a report that the worker makes after they were found missing. */
  readonly suspects: Map<string, BlockFileName & { readonly decidedBy: number }>;
}

export interface HolderCheckOptions {
  readonly reader: StateReader;
  readonly locations: Locations;
  readonly registry: WorkerRegistry;
  readonly propose: (commands: readonly Command[]) => Promise<CommandResult[]>;
  /** Has the copy of a holder made whole from others, in the background; false when that does not come about. */
  readonly repair: (worker: WorkerId, blockFileId: BlockFileOfSize) => boolean;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly leaderTerm: LeaderTerm;
}

export class HolderCheck {
  readonly #options: HolderCheckOptions;
  readonly #checks = new Map<WorkerId, Check>();
  readonly #time: TurnTime;

  constructor(options: HolderCheckOptions) {
    this.#options = options;
    this.#time = new TurnTime(options.clock, decidingMs);
    const stopListening = options.registry.onReport((beat) => this.#reported(beat));
    options.leaderTerm.signal.addEventListener("abort", stopListening);
  }

  /** Goes on with the walks, and proposes what has turned out to be gone. */
  async step(): Promise<void> {
    const { reader, registry } = this.#options;
    for (const { id: worker, state } of workersOf(reader)) {
      const check = state === "live" ? this.#checkOf(worker) : undefined;
      if (check === undefined) continue;
      await this.#decide(worker, check);
      await this.#walk(worker, check);
      // The next report decides: it is not to wait for its time.
      if (check.suspects.size > 0) registry.pollOf(worker)?.answer([]);
    }
  }

  /** The worker's check, anew when it began to report anew; undefined while it has not told all. */
  #checkOf(worker: WorkerId): Check | undefined {
    const standing = this.#options.registry.standingOf(worker);
    if (standing === undefined) return undefined;
    const known = this.#checks.get(worker);
    if (known?.life === standing.life) return known;
    const check: Check = {
      life: standing.life,
      after: undefined,
      walkAtMs: 0,
      suspects: new Map(),
    };
    this.#checks.set(worker, check);
    return check;
  }

  /** Takes those from the suspects that the reports have decided on, and proposes which of them are gone for good. */
  async #decide(worker: WorkerId, check: Check): Promise<void> {
    const { registry, leaderTerm } = this.#options;
    const gone: BlockFileName[] = [];
    for (const [name, { inode, writeId, decidedBy }] of check.suspects) {
      if (gone.length === maxKept || this.#time.isSpent) {
        // What was found holds now, and maybe no longer after a rest.
        await this.#proposeGone(worker, gone.splice(0));
        await this.#time.rest(leaderTerm.signal);
      }
      const standing = registry.standingOf(worker);
      if (standing?.life !== check.life) return;
      if (standing.completeSequence < decidedBy) continue;
      check.suspects.delete(name);
      if (this.#isGone(worker, { inode, writeId })) gone.push({ inode, writeId });
    }
    await this.#proposeGone(worker, gone);
  }

  async #proposeGone(worker: WorkerId, blockFiles: readonly BlockFileName[]): Promise<void> {
    if (blockFiles.length === 0) return;
    const { propose, logger } = this.#options;
    const some = blockFiles.slice(0, 10);
    logger.error({ worker, count: blockFiles.length, some }, "a holder has lost its copies");
    await propose([{ kind: "holderGone", worker, blockFiles }]);
  }

  /** Whether a copy that is missing, as the reports have decided, does not come back. */
  #isGone(worker: WorkerId, blockFile: BlockFileName): boolean {
    if (!this.#isMissing(worker, blockFile)) return false;
    const { size } = blockFileOf(this.#options.reader, blockFile.inode, blockFile.writeId)!;
    // It is looked at again: the worker tells of what it keeps over and over.
    if (this.#options.repair(worker, { ...blockFile, size })) return false;
    return !this.#isAllThereIs(worker, blockFile);
  }

  /** Whether without this copy, damaged as it is, something might be lost that nobody else has whole, now and for ever. */
  #isAllThereIs(worker: WorkerId, { inode, writeId }: BlockFileName): boolean {
    const { reader, locations, registry } = this.#options;
    const usage = blockFileOf(reader, inode, writeId)!;
    const { blockSizeBytes } = clusterOf(reader)!;
    // What a silent one has may be damaged as well, in other places.
    const isWholeAt = (holder: WorkerId) =>
      registry.silentMs(holder) <= silentMs &&
      locations.holds(holder, { inode, writeId }, usage.size, blockSizeBytes);
    if (liveHoldersOf(reader, usage).some((holder) => holder !== worker && isWholeAt(holder))) {
      return false;
    }
    const file = inodeOf(reader, inode);
    if (file !== undefined && canBeMadeAgain(reader, file)) return false;
    const blockCount = Math.ceil(usage.size / blockSizeBytes);
    for (let block = 0; block < blockCount; block++) {
      if (locations.workersWith(inode, writeId, block).includes(worker)) return true;
    }
    return false;
  }

  async #walk(worker: WorkerId, check: Check): Promise<void> {
    const { reader, registry, clock } = this.#options;
    if (clock.monotonicMs() < check.walkAtMs) return;
    for (let pages = 0; pages < pagesPerStep && check.suspects.size < maxSuspects; pages++) {
      const page = await keptPage(reader, worker, { after: check.after, limit: pageSize });
      await reader.readAhead(
        page.flatMap(({ inode, writeId }) => [
          keptKey(worker, inode, writeId),
          blockFileKey(inode, writeId),
        ]),
      );
      const standing = registry.standingOf(worker);
      if (standing?.life !== check.life) return;
      for (const blockFile of page) this.#suspect(worker, blockFile, check, standing);
      if (page.length < pageSize) {
        check.after = undefined;
        check.walkAtMs = clock.monotonicMs() + walkEveryMs;
        return;
      }
      check.after = page[page.length - 1];
    }
  }

  /** Looks at what a worker says has changed; what a full report leaves out, the walk finds. */
  #reported(beat: Heartbeat): void {
    const check = this.#checks.get(beat.worker);
    const standing = this.#options.registry.standingOf(beat.worker);
    if (beat.full || check === undefined || standing?.life !== check.life) return;
    for (const blockFile of [...beat.removed, ...beat.changed]) {
      if (check.suspects.size >= maxSuspects) return;
      this.#suspect(beat.worker, blockFile, check, standing);
    }
  }

  #suspect(worker: WorkerId, blockFile: BlockFileName, check: Check, standing: Standing): void {
    const { inode, writeId } = blockFile;
    const name = `${inode}.${writeId}`;
    if (check.suspects.has(name) || !this.#isMissing(worker, blockFile)) return;
    // The next report may be on its way already.
    check.suspects.set(name, { inode, writeId, decidedBy: standing.nextSequence + 1 });
  }

  /** Whether the worker is to keep the block file, whose write is over, and has not told of all that was committed of it. */
  #isMissing(worker: WorkerId, { inode, writeId }: BlockFileName): boolean {
    const { reader, locations } = this.#options;
    if (!isKept(reader, { worker, inode, writeId })) return false;
    const { size } = blockFileOf(reader, inode, writeId)!;
    if (locations.holds(worker, { inode, writeId }, size, clusterOf(reader)!.blockSizeBytes)) {
      return false;
    }
    return inodeOf(reader, inode)?.lease?.writeId !== writeId;
  }
}

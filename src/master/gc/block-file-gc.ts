/**
 * Has workers move what is left in containers that are mostly overwritten, so that these can go. Lives as long as one reign.
 *
 * Invariants
 * 1. One container is being made at a time, and files take turns.
 * 2. A file stays on the list while it has a sparse container that cannot be emptied now: one that is still written to, which is
 *    waited for, or one whose keepers are away, which is tried again, later each time.
 */
import type { Clock } from "../../lib/clock.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId, WriteId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { type CommandResult, unwrap } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { Extent, FileLayout } from "../../rpc/protocol/namespace.ts";
import { isInodeUnused } from "../state/content/block-files.ts";
import { isWorthALook } from "../state/content/block-file-gc.ts";
import { sparseKey } from "../state/core/keys.ts";
import type { Container, Inode } from "../state/core/model.ts";
import { clusterOf, inodeOf } from "../state/core/queries.ts";
import { type ContainerMaker, makeContainer } from "./rewriter.ts";
import { repeatWhileLeading } from "../runtime/leader-loop.ts";
import { inodesToEvacuate } from "../reads/listings.ts";
import { extentsToMove, sparseContainers } from "./sparse-block-files.ts";

const everyMs = 1000;
/** Files that are looked at in one step, and containers that are made for one of them in a row. */
const filesPerStep = 100;
const containersPerTurn = 20;
/** Through the extents of the same containers: writes split some while they are copied, and fewer each time. */
const mostRounds = 8;
/** How long a persist is waited for: its store may be away. */
const persistMs = 600_000;
const firstPauseMs = 1000;
const longestPauseMs = 60_000;

export interface EvacuatorOptions extends ContainerMaker {
  readonly propose: (commands: readonly Command[], signal: AbortSignal) => Promise<CommandResult[]>;
  /** Of a file that would consist of these extents, one behind the other. */
  readonly packedLayoutOf: (inode: InodeId, extents: readonly Extent[]) => FileLayout;
  readonly clock: Clock;
  readonly logger: Logger;
}

/** What is known of a file that is to be evacuated. */
interface Progress {
  /** The way through its extents that is under way: a step is a container. */
  pass?: AsyncGenerator<void, void> | undefined;
  /** A sparse container that is still written to, and what the file had lost when that was found. */
  written?: { readonly writeId: WriteId; readonly deadBytes: number };
  /** The version that is on its way to the store, and until when it is waited for. */
  persisting?: { readonly version: number; readonly untilMs: number } | undefined;
  failures: number;
  notBeforeMs: number;
}

export class Evacuator {
  readonly #options: EvacuatorOptions;
  readonly #progress = new Map<InodeId, Progress>();
  #after: InodeId | undefined;

  constructor(options: EvacuatorOptions) {
    this.#options = options;
    void repeatWhileLeading(options, {
      doing: "Cannot look for containers to evacuate",
      pauseMs: everyMs,
      step: () => this.#step(),
    });
  }

  async #step(): Promise<void> {
    const { reader } = this.#options;
    for (const inode of this.#progress.keys()) {
      if (reader.get(sparseKey(inode)) === undefined) this.#progress.delete(inode);
    }
    const inodes = await inodesToEvacuate(reader, { after: this.#after, limit: filesPerStep });
    this.#after = inodes.length < filesPerStep ? undefined : inodes.at(-1);
    for (const inode of inodes) await this.#turn(inode, this.#progressOf(inode));
  }

  #progressOf(inode: InodeId): Progress {
    if (!this.#progress.has(inode)) this.#progress.set(inode, { failures: 0, notBeforeMs: 0 });
    return this.#progress.get(inode)!;
  }

  async #turn(inode: InodeId, progress: Progress): Promise<void> {
    const { reader, clock, reign, logger } = this.#options;
    const of = inodeOf(reader, inode);
    if (of === undefined || clock.monotonicMs() < progress.notBeforeMs) return;
    if (progress.pass === undefined && this.#isToWait(of, progress)) return;
    const pass = (progress.pass ??= this.#pass(of, progress));
    try {
      for (let made = 0; made < containersPerTurn; made++) {
        if ((await pass.next()).done !== true) continue;
        progress.pass = undefined;
        progress.failures = 0;
        return;
      }
    } catch (thrown) {
      if (reign.signal.aborted) throw thrown;
      const { message } = toWeirError(thrown, doing(inode));
      logger.info({ inode, error: message }, "the evacuation of containers is put off");
      const pauseMs = Math.min(firstPauseMs * 2 ** progress.failures++, longestPauseMs);
      progress.pass = undefined;
      progress.notBeforeMs = clock.monotonicMs() + pauseMs;
    }
  }

  /** Whether a look at the file now would be in vain. */
  #isToWait(of: Inode, progress: Progress): boolean {
    const { reader, clock } = this.#options;
    const nowMs = clock.monotonicMs();
    if (of.lease === undefined && of.persistOp !== undefined) {
      // Unless it is written again, its extents go by themselves.
      progress.persisting ??= { version: of.version, untilMs: nowMs + persistMs };
      const { version, untilMs } = progress.persisting;
      if (version === of.version && nowMs < untilMs) return true;
    }
    const { written } = progress;
    if (written === undefined || written.writeId !== of.lease?.writeId) return false;
    const lostSince = (of.evacuation?.deadBytes ?? 0) - written.deadBytes;
    return !isWorthALook(clusterOf(reader)!, lostSince, of.extentCount);
  }

  async *#pass(of: Inode, progress: Progress): AsyncGenerator<void, void> {
    const { reader } = this.#options;
    const { id: inode } = of;
    const deadBytes = of.evacuation?.deadBytes ?? 0;
    const sparse = isInodeUnused(of) ? [] : await sparseContainers(reader, inode);
    // Most of what is left in it would be overwritten before it can go.
    const writeId = inodeOf(reader, inode)?.lease?.writeId;
    const closed = sparse.filter((each) => each.writeId !== writeId);
    const movable = closed.filter((each) => this.#canCopy(each)).map((each) => each.writeId);
    for (let round = 0, isLeft = true; isLeft && round < mostRounds; round++) {
      isLeft = false;
      for await (const extents of extentsToMove(reader, inode, new Set(movable))) {
        await this.#move(inode, extents);
        isLeft = true;
        yield;
      }
    }
    if (movable.length < closed.length) {
      const is = `keepers of ${closed.length - movable.length} containers are away`;
      throw new WeirError("Unavailable", `${doing(inode)}: ${is}`);
    }
    progress.persisting = undefined;
    if (closed.length < sparse.length) progress.written = { writeId: writeId!, deadBytes };
    else await this.#propose({ kind: "endEvacuation", inode, deadBytes });
  }

  /** Whether a keeper answers, and as many workers as keep it. */
  #canCopy({ keepers }: Container): boolean {
    const workers = this.#options.workers();
    return workers.length >= keepers.length && workers.some((id) => keepers.includes(id));
  }

  async #move(inode: InodeId, extents: readonly Extent[]): Promise<void> {
    const { packedLayoutOf, reign, logger } = this.#options;
    const writeId = (await this.#propose({ kind: "startEvacuation", inode })).writeId!;
    try {
      const layout = packedLayoutOf(inode, extents);
      const wanted = { writeId, layout, from: 0, to: layout.status.size };
      const keepers = await makeContainer(this.#options, wanted, doing(inode));
      const { id } = await this.#propose({ kind: "moveExtents", inode, writeId, keepers, extents });
      logger.debug({ inode, copied: extents.length, moved: id }, "extents were moved");
    } catch (error) {
      const end = { kind: "endEvacuation", inode, deadBytes: 0 } as const;
      if (!reign.signal.aborted) await this.#propose(end);
      throw error;
    }
  }

  async #propose(command: Extract<Command, { inode: InodeId }>) {
    const [result] = await this.#options.propose([command], this.#options.reign.signal);
    return unwrap(result!, doing(command.inode));
  }
}

function doing(inode: InodeId): string {
  return `Cannot evacuate containers of inode ${inode}`;
}

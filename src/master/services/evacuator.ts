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
import { type CommandResult, unwrap } from "../../rpc/command-result.ts";
import type { Command } from "../../rpc/commands.ts";
import type { Extent, FileLayout } from "../../rpc/namespace.ts";
import { sparseKey } from "../state/keys.ts";
import type { Container } from "../state/model.ts";
import { inodeOf } from "../state/queries.ts";
import { type ContainerMaker, makeContainer } from "./container-maker.ts";
import { repeatWhileLeading } from "./leader-loop.ts";
import { inodesToEvacuate } from "./listings.ts";
import { extentsToMove, sparseContainers } from "./sparse-containers.ts";

const everyMs = 1000;
/** Files that are looked at in one step, and containers that are made for one of them in a row. */
const filesPerStep = 100;
const containersPerTurn = 20;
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
  pass: AsyncGenerator<void, void> | undefined;
  /** Sparse, and still written to. */
  waitsFor: WriteId | undefined;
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
    const begun = { pass: undefined, waitsFor: undefined, failures: 0, notBeforeMs: 0 };
    if (!this.#progress.has(inode)) this.#progress.set(inode, begun);
    return this.#progress.get(inode)!;
  }

  async #turn(inode: InodeId, progress: Progress): Promise<void> {
    const { reader, clock, reign, logger } = this.#options;
    const written = inodeOf(reader, inode)?.lease?.writeId;
    if (written !== undefined && written === progress.waitsFor) return;
    if (clock.monotonicMs() < progress.notBeforeMs) return;
    const pass = (progress.pass ??= this.#pass(inode, progress));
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

  async *#pass(inode: InodeId, progress: Progress): AsyncGenerator<void, void> {
    const { reader } = this.#options;
    const deadBytes = inodeOf(reader, inode)?.evacuation?.deadBytes ?? 0;
    const sparse = await sparseContainers(reader, inode);
    // Most of what is left in it would be overwritten before it can go.
    const written = inodeOf(reader, inode)?.lease?.writeId;
    const isWaiting = written !== undefined && sparse.delete(written);
    const movable = new Set([...sparse].filter(([, of]) => this.#canCopy(of)).map(([id]) => id));
    for await (const extents of extentsToMove(reader, inode, movable)) {
      await this.#move(inode, extents);
      yield;
    }
    if (movable.size < sparse.size) {
      const is = `keepers of ${sparse.size - movable.size} containers are away`;
      throw new WeirError("Unavailable", `${doing(inode)}: ${is}`);
    }
    if (isWaiting) progress.waitsFor = written;
    else await this.#propose({ kind: "endEvacuation", inode, deadBytes });
  }

  /** Whether a keeper answers, and as many workers as keep it. */
  #canCopy({ keepers }: Container): boolean {
    const workers = this.#options.workers();
    return workers.length >= keepers.length && workers.some(({ id }) => keepers.includes(id));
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

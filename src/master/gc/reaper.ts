/**
 * Frees deleted directory trees and deleted or overwritten file data ("garbage")
 * whose grace period has ended. Runs for one leader term.
 *
 * Invariants
 * 1. The reaper proposes one small log entry at a time. It then sleeps for as long as the process
 *    was busy with that entry, or three times as long if clients were writing. It therefore uses at
 *    most half of an idle leader's time and a quarter of a busy one's.
 * 2. State changes only through explicit commands, and each step re-reads the state.
 */
import { sleepOn } from "../../lib/clock.ts";
import type { Config } from "../../lib/config/config.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import { parseGarbageKey, wholeInode } from "../state/core/keys.ts";
import { removedInodeId } from "../state/core/model.ts";
import { inodeOf } from "../state/core/queries.ts";
import { repeatWhileLeading, type LeaderContext } from "../runtime/leader-loop.ts";
import type { Leadership } from "../runtime/leadership.ts";
import { garbageBefore, type NameBelow, namesBelow } from "../reads/listings.ts";
import { type HistoryPolicy, OutputCleanup } from "./job-outputs.ts";
import { batchesOf } from "../../lib/collections/batches.ts";
import { detachedPathOf, sourceOf } from "../state/core/file-states.ts";

/** Polling interval while idle. */
const intervalMs = 500;
/** Directory entries or garbage keys read per page. */
const pageSize = 500;
/**
 * Items reclaimed per log entry. The number is small because their metastore rows are rarely
 * cached, and reading them from disk blocks the event loop.
 */
const reapedAtOnce = 64;
/**
 * Throttling: after each step the reaper sleeps for this multiple of the time that the step used.
 * `busy` applies if clients wrote during the step.
 */
const sleepFactors = { busy: 3, idle: 1 } as const;

export interface ReaperOptions extends LeaderContext {
  readonly leadership: Pick<Leadership, "clusterTimeMs">;
  readonly history: HistoryPolicy;
  /** Returns the current grace period for garbage. */
  readonly graceMs: () => number;
  /** Whether a deleted file's content is still needed. If so, it gets another grace period. */
  readonly isRetained: (inode: InodeId) => boolean;
  /** Total time that the event loop has been busy since the process started. */
  readonly busyMs: () => number;
  /** Number of client write requests that the leader has accepted. */
  readonly requestsTaken: () => number;
}

/**
 * Returns how long overwritten or deleted content is kept, which gives its readers time to report
 * that they still need it.
 *
 * When tiers are nearly full, the period is cut to two session timeouts, so that old versions of a
 * frequently overwritten file cannot fill them. A client silent for that long has lost its session
 * anyway. Uploads to the UFS do not report what they read, so the age of the oldest running upload
 * (`persistingMs`) is added to protect them.
 */
export function graceMs(
  {
    retiredGraceMs,
    sessionTimeoutMs,
  }: Pick<Config["master"], "retiredGraceMs" | "sessionTimeoutMs">,
  { isCrowded, persistingMs }: { readonly isCrowded: boolean; readonly persistingMs: number },
): number {
  return isCrowded ? Math.min(retiredGraceMs, 2 * sessionTimeoutMs + persistingMs) : retiredGraceMs;
}

export class Reaper {
  readonly #options: ReaperOptions;
  readonly #outputs: OutputCleanup;

  constructor(options: ReaperOptions) {
    this.#options = options;
    this.#outputs = new OutputCleanup(options.reader, options.history);
    void repeatWhileLeading(options, {
      operation: "Cannot reclaim deleted files",
      pauseMs: intervalMs,
      step: () => this.#step(),
    });
  }

  async #step(): Promise<void> {
    const { signal } = this.#options.leaderTerm;
    for (let isLeft = true; isLeft && !signal.aborted;) {
      // Alternate between unreferenced data (garbage) and deleted directory trees, so that
      // a backlog of one does not delay the other.
      const isGarbageLeft = await this.#reapGarbage();
      const isTreeLeft = await this.#reapRemoved();
      isLeft = isGarbageLeft || isTreeLeft;
      for (const step of await this.#outputs.next(this.#options.leadership.clusterTimeMs())) {
        isLeft = (await this.#propose([step])) || isLeft;
      }
    }
  }

  /** Reclaims one page of garbage. Returns true if more may be ready. */
  async #reapGarbage(): Promise<boolean> {
    const { reader, leadership } = this.#options;
    const before = leadership.clusterTimeMs() - this.#options.graceMs();
    if (before < 0) return false;
    const all = await garbageBefore(reader, before, pageSize);
    for (const keys of batchesOf(all, reapedAtOnce)) {
      const retained = keys.flatMap((key) => this.#retainedBy(key) ?? []);
      const command = { kind: "reapGarbage" as const, keys };
      await this.#propose([retained.length === 0 ? command : { ...command, retained }]);
    }
    return all.length === pageSize && all.some((key) => reader.get(key) === undefined);
  }

  /**
   * If this garbage queue entry is for an inode that must not be deleted yet, returns its id. That
   * is the case while a job needs its content, or until its UFS object has been deleted.
   */
  #retainedBy(key: string): InodeId | undefined {
    const garbage = parseGarbageKey(key);
    if (garbage?.writeId !== wholeInode) return undefined;
    const { reader, isRetained } = this.#options;
    const inode = inodeOf(reader, garbage.inode);
    const isBeingRemoved = inode?.location?.kind === "removing" && sourceOf(inode) !== undefined;
    return isBeingRemoved || isRetained(garbage.inode) ? garbage.inode : undefined;
  }

  /** Removes one page of the entries of removed trees, children first. Returns true if it made progress. */
  async #reapRemoved(): Promise<boolean> {
    const { reader } = this.#options;
    const inRemoved = await namesBelow(reader, removedInodeId, pageSize);
    const commands: ReapRemoved[] = [];
    const empty: string[] = [];
    let left = pageSize;
    const remove = async (directory: InodeId, entries: NameBelow[], descends: boolean) => {
      const all: string[] = [];
      for (const { name, child, kind } of entries) {
        if (left <= 0) break;
        if (descends && kind === "directory") {
          await remove(child, await namesBelow(reader, child, left), true);
        }
        all.push(name);
        left--;
      }
      for (const names of batchesOf(all, reapedAtOnce))
        commands.push(reapRemoved(directory, names));
    };
    for (const { name, child, kind } of inRemoved) {
      const below = kind === "directory" ? await namesBelow(reader, child, left) : [];
      if (below.length === 0) {
        empty.push(name);
        continue;
      }
      // While a deleted tree still exists in the UFS, its entries must keep their paths. Such a
      // tree is therefore emptied from the bottom up.
      await remove(child, below, detachedPathOf(inodeOf(reader, child)) !== undefined);
      if (left <= 0) break;
    }
    for (const names of batchesOf(empty, reapedAtOnce))
      commands.push(reapRemoved(removedInodeId, names));
    let isDone = false;
    for (const batch of proposalsOf(commands)) isDone = (await this.#propose(batch)) || isDone;
    return isDone;
  }

  /** Proposes the commands, then throttles. Returns true if any of them succeeded. */
  async #propose(commands: readonly Command[]): Promise<boolean> {
    const { propose, leaderTerm, clock, busyMs, requestsTaken } = this.#options;
    const beganMs = busyMs();
    const taken = requestsTaken();
    const results = await propose(commands, leaderTerm.signal);
    const tookMs = busyMs() - beganMs;
    const factor = requestsTaken() > taken ? sleepFactors.busy : sleepFactors.idle;
    if (tookMs > 0) await sleepOn(clock, factor * tookMs, leaderTerm.signal);
    return results.some(({ ok }) => ok);
  }
}

type ReapRemoved = Extract<Command, { kind: "reapRemoved" }>;

function reapRemoved(directory: InodeId, names: readonly string[]): ReapRemoved {
  return { kind: "reapRemoved", directory, names };
}

/** Batches consecutive commands so that many small directories need few log entries. */
function* proposalsOf(commands: readonly ReapRemoved[]): Generator<ReapRemoved[]> {
  let batch: ReapRemoved[] = [];
  let count = 0;
  for (const command of commands) {
    if (batch.length > 0 && count + command.names.length > reapedAtOnce) {
      yield batch;
      batch = [];
      count = 0;
    }
    batch.push(command);
    count += command.names.length;
  }
  if (batch.length > 0) yield batch;
}

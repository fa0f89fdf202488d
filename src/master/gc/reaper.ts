/**
 * Reclaims what has left the namespace: empties the trash, and takes away for good what has been garbage for its grace. Lives as
 * long as one leader term.
 *
 * Invariants
 * 1. It goes on as long as there is something, one small entry at a time, and rests after each as long as this process was busy
 *    meanwhile, with whatever; three times as long when clients had something decided. So it takes half of the leader's time where
 *    nobody else wants it, and a quarter at most beside clients.
 * 2. State changes by explicit commands alone; each step looks at the state afresh.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import type { Config } from "../../lib/config/config.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import { parseGarbageKey, wholeInode } from "../state/core/keys.ts";
import { trashInodeId } from "../state/core/model.ts";
import { inodeOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { repeatWhileLeading } from "../runtime/leader-loop.ts";
import type { Leadership, LeaderTerm } from "../runtime/leadership.ts";
import { garbageBefore, namesBelow } from "../reads/listings.ts";

/** Between two looks when there was nothing to do. */
const everyMs = 500;
/** Names and keys that are read at once. */
const pageSize = 500;
/**
 * Names and keys that one entry reclaims. Their rows have long left the caches, and an entry is applied in one turn: of
 * 500 it held up all others for a tenth of a second beside a snapshot.
 */
const reapedAtOnce = 64;
/** Rests, as multiples of the time before them: where clients propose, and where nobody does. */
const restFactors = { beside: 3, alone: 1 } as const;

export interface ReaperOptions {
  readonly reader: StateReader;
  readonly propose: (commands: readonly Command[], signal: AbortSignal) => Promise<CommandResult[]>;
  readonly leadership: Pick<Leadership, "clusterTimeMs">;
  readonly leaderTerm: LeaderTerm;
  readonly clock: Clock;
  readonly logger: Logger;
  /** For how long garbage stays, as things are now. */
  readonly graceMs: () => number;
  /** Whether the bytes of a file without a name are needed: then it is looked at again after the same grace. */
  readonly isRetained: (inode: InodeId) => boolean;
  /** For how long the event loop of this process was not idle, since its start. */
  readonly busyMs: () => number;
  /** How many requests of clients the leader has taken to be decided. */
  readonly requestsTaken: () => number;
}

/**
 * The grace of garbage, in which who reads it has to say so. Where tiers are crowded it is two timeouts of a session at most: who
 * overwrites a small file all the time would else fill them with its former versions. A client that stays silent for so long has lost its session,
 * and with that what it holds, in any case. Nothing holds what a persist reads: the `persistingMs` for which the oldest one has been
 * in flight come on top.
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

  constructor(options: ReaperOptions) {
    this.#options = options;
    void repeatWhileLeading(options, {
      operation: "Cannot reclaim what was removed",
      pauseMs: everyMs,
      step: () => this.#step(),
    });
  }

  async #step(): Promise<void> {
    const { signal } = this.#options.leaderTerm;
    for (let isLeft = true; isLeft && !signal.aborted; ) {
      // Both in turn: a large tree must not keep what others have removed, nor the other way round.
      const isGarbageLeft = await this.#reapGarbage();
      const isTrashLeft = await this.#reapTrash();
      isLeft = isGarbageLeft || isTrashLeft;
    }
  }

  /** Takes a page of it away; whether there may be more that can go now: of large files the extents go first. */
  async #reapGarbage(): Promise<boolean> {
    const { reader, leadership } = this.#options;
    const before = leadership.clusterTimeMs() - this.#options.graceMs();
    if (before < 0) return false;
    const all = await garbageBefore(reader, before, pageSize);
    for (const keys of piecesOf(all)) {
      const retained = keys.flatMap((key) => this.#retainedBy(key) ?? []);
      const command = { kind: "reapGarbage" as const, keys };
      await this.#propose([retained.length === 0 ? command : { ...command, retained }]);
    }
    return all.length === pageSize && all.some((key) => reader.get(key) === undefined);
  }

  /** The inode that a key is about, if somebody still needs its bytes, or a removal the fingerprint of its object. */
  #retainedBy(key: string): InodeId | undefined {
    const garbage = parseGarbageKey(key);
    if (garbage?.writeId !== wholeInode) return undefined;
    const { reader, isRetained } = this.#options;
    const inode = inodeOf(reader, garbage.inode);
    const isBeingRemoved = inode?.removeOp !== undefined && inode.source !== undefined;
    return isBeingRemoved || isRetained(garbage.inode) ? garbage.inode : undefined;
  }

  /** Takes a page of names out of the trash, of which directories are emptied first; whether there is more. */
  async #reapTrash(): Promise<boolean> {
    const { reader } = this.#options;
    const inTrash = await namesBelow(reader, trashInodeId, pageSize);
    const commands: ReapTrash[] = [];
    const empty: string[] = [];
    let left = pageSize;
    for (const { name, child, kind } of inTrash) {
      const below = kind === "directory" ? await namesBelow(reader, child, left) : [];
      if (below.length === 0) {
        empty.push(name);
        continue;
      }
      left -= below.length;
      const all = below.map((each) => each.name);
      for (const names of piecesOf(all)) commands.push(reapTrash(child, names));
      if (left <= 0) break;
    }
    for (const names of piecesOf(empty)) commands.push(reapTrash(trashInodeId, names));
    let isDone = false;
    for (const some of proposalsOf(commands)) isDone = (await this.#propose(some)) || isDone;
    return isDone;
  }

  /** Whether any of them was not refused. */
  async #propose(commands: readonly Command[]): Promise<boolean> {
    const { propose, leaderTerm, clock, busyMs, requestsTaken } = this.#options;
    const beganMs = busyMs();
    const taken = requestsTaken();
    const results = await propose(commands, leaderTerm.signal);
    const tookMs = busyMs() - beganMs;
    const factor = requestsTaken() > taken ? restFactors.beside : restFactors.alone;
    if (tookMs > 0) await sleepOn(clock, factor * tookMs, leaderTerm.signal);
    return results.some(({ ok }) => ok);
  }
}

function* piecesOf<T>(all: readonly T[]): Generator<T[]> {
  for (let from = 0; from < all.length; from += reapedAtOnce) {
    yield all.slice(from, from + reapedAtOnce);
  }
}

type ReapTrash = Extract<Command, { kind: "reapTrash" }>;

function reapTrash(directory: InodeId, names: readonly string[]): ReapTrash {
  return { kind: "reapTrash", directory, names };
}

/** Commands that follow each other, together where they have few names: many small directories take few entries. */
function* proposalsOf(commands: readonly ReapTrash[]): Generator<ReapTrash[]> {
  let some: ReapTrash[] = [];
  let count = 0;
  for (const command of commands) {
    if (some.length > 0 && count + command.names.length > reapedAtOnce) {
      yield some;
      some = [];
      count = 0;
    }
    some.push(command);
    count += command.names.length;
  }
  if (some.length > 0) yield some;
}

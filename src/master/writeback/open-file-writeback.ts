/**
 * Has files persisted that are written for long: the end of a write has its file persisted, and that of a log may be days away.
 *
 * A store takes a file as a whole, so the larger it is the more seldom it goes there: never sooner than after the time that it would
 * take at `bytesPerSecond`. A file that grows faster than that is being copied here, and does not go before it is whole.
 *
 * When a file was last persisted is known to this leader alone. After a change of leaders the time begins anew.
 */
import type { Clock } from "../../lib/clock.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { Inode } from "../state/core/model.ts";
import { isUnfinished } from "../state/writeback/superseded.ts";
import { inodeOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { repeatWhileLeading } from "../runtime/leader-loop.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import { leasedInodes } from "../reads/listings.ts";

const lookMs = 10_000;
/** Most files are written in less. */
const shortestMs = 60_000;
const bytesPerSecond = 16 * 1024 ** 2;
/** Names of the files of one entry, but for those of its last one: each is a change of a store. */
const atOnce = 64;

export interface LongWritesOptions {
  readonly reader: StateReader;
  readonly propose: (commands: readonly Command[], signal: AbortSignal) => Promise<CommandResult[]>;
  readonly leaderTerm: LeaderTerm;
  readonly clock: Clock;
  readonly logger: Logger;
}

/** A file that is being written. */
interface Written {
  /** Since it was seen first, or was last on its way to its store. */
  sinceMs: number;
  /** Nothing is to be done before. */
  dueMs: number;
}

/** Resolves when the leader term is over. */
export function persistLongWrites(options: LongWritesOptions): Promise<void> {
  const { reader, propose, leaderTerm, clock } = options;
  let written = new Map<InodeId, Written>();

  const step = async () => {
    const still: typeof written = new Map();
    let due: { readonly inode: InodeId; readonly file: Written }[] = [];
    let names = 0;
    const persistDue = async () => {
      const some = due;
      due = [];
      names = 0;
      if (some.length === 0) return;
      await propose(
        some.map(({ inode }) => ({ kind: "persist", inode })),
        leaderTerm.signal,
      );
      // Not before: what could not be asked for is due at the next look.
      for (const { file } of some) file.sinceMs = clock.monotonicMs();
    };
    for await (const inode of leasedInodes(reader)) {
      const nowMs = clock.monotonicMs();
      const file = written.get(inode) ?? { sinceMs: nowMs, dueMs: nowMs + shortestMs };
      still.set(inode, file);
      if (nowMs < file.dueMs) continue;
      const node = inodeOf(reader, inode);
      if (node === undefined || !isWanted(node) || isUnfinished(node)) continue;
      if (node.persistOp !== undefined) file.sinceMs = nowMs;
      file.dueMs = file.sinceMs + intervalMs(node.size);
      if (nowMs < file.dueMs) continue;
      due.push({ inode, file });
      names += node.nlink;
      if (names >= atOnce) await persistDue();
    }
    written = still;
    await persistDue();
  };
  return repeatWhileLeading(options, {
    operation: "Cannot have files persisted that are written for long",
    pauseMs: lookMs,
    step,
  });
}

/** How often a file of so many bytes goes to its store while it is written. */
export function intervalMs(sizeBytes: number): number {
  return Math.max(shortestMs, Math.ceil((sizeBytes / bytesPerSecond) * 1000));
}

/** Whether something of it is committed that its store is to have and has not. */
function isWanted({ writeType, version, persistedVersion, nlink, size }: Inode): boolean {
  return writeType !== "MUST_CACHE" && version !== persistedVersion && nlink > 0 && size > 0;
}

/**
 * Workers: who they are and whether their copies count. That a file is lost follows from it and is never stored: so it
 * holds from the moment that `workerLost` is applied, on every master, and heals when the worker registers again. One that
 * is there without its copies loses the duty to keep them by `holderGone`; that does not heal. Others take it by `addHolder`.
 *
 * A worker that is drained is as good as any for who reads, and no holder for who counts them: when it keeps nothing any more, it
 * may be stopped. One that was forgotten is lost for ever. It stays as a row, since ids are never used again.
 */
import type { WorkerId } from "../../lib/ids.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import { maxKept } from "../../rpc/protocol/leader-commands.ts";
import { setHolders } from "./content/block-files.ts";
import { type Context, refuse, takeId } from "./core/context.ts";
import { workerKey, workerUuidKey } from "./core/keys.ts";
import { storedId, type Worker, worker } from "./core/model.ts";
import { needSuperuser } from "./access/permissions.ts";
import {
  blockFileOf,
  inodeOf,
  isStaying,
  workerByUuid,
  workerOf,
  workersOf,
} from "./core/queries.ts";

type Of<K extends Command["kind"]> = Extract<Command, { kind: K }>;

/** It is a part of a key. */
const maxUuidLength = 255;

/** Result: `id` is the worker. One uuid has one id for ever. */
export function registerWorker(context: Context, command: Of<"registerWorker">): CommandResult {
  const { uuid, host, address, tiers } = command;
  if (uuid === "") refuse("InvalidArgument", "a worker has a uuid");
  if (uuid.length > maxUuidLength) {
    refuse(
      "InvalidArgument",
      `the uuid has ${uuid.length} characters, wanted at most ${maxUuidLength}`,
    );
  }
  const known = workerByUuid(context.state, uuid);
  const id = known?.id ?? (takeId(context, "Worker") as WorkerId);
  context.state.write(storedId, workerUuidKey(uuid), id);
  context.state.write(worker, workerKey(id), {
    id,
    uuid,
    host,
    address,
    state: "live",
    tiers,
    draining: known?.draining,
    drainBytesPerSecond: known?.drainBytesPerSecond,
  });
  context.notes.events.push({ kind: "workerRegistered", worker: id });
  return { ok: true, id };
}

function needWorker(context: Context, id: WorkerId): Worker {
  const worker = workerOf(context.state, id);
  if (worker === undefined || worker.state === "gone")
    refuse("NotFound", `no worker ${id} is registered`);
  return worker;
}

export function workerLost(context: Context, command: Of<"workerLost">): CommandResult {
  const workerRow = needWorker(context, command.worker);
  context.state.write(worker, workerKey(workerRow.id), { ...workerRow, state: "lost" });
  context.notes.events.push({ kind: "workerLost", worker: workerRow.id });
  return { ok: true };
}

/** What is so already is fine. The last worker that takes what is written is not drained: nobody could write any more. */
export function drainWorker(context: Context, command: Of<"drainWorker">): CommandResult {
  needSuperuser(context);
  const workerRow = needWorker(context, command.worker);
  if (!command.end && workerRow.draining !== true) {
    const others = workersOf(context.state).filter(({ id }) => id !== workerRow.id);
    if (!others.some(({ id }) => isStaying(context.state, id))) {
      refuse("Unavailable", `no other live worker could keep what worker ${workerRow.id} keeps`);
    }
  }
  const { bytesPerSecond = workerRow.drainBytesPerSecond } = command;
  if (bytesPerSecond === 0) refuse("InvalidArgument", "0 bytes a second, wanted more");
  context.state.write(worker, workerKey(workerRow.id), {
    ...workerRow,
    draining: command.end ? undefined : true,
    drainBytesPerSecond: command.end ? undefined : bytesPerSecond,
  });
  context.notes.events.push({ kind: "workerDrained", worker: workerRow.id });
  return { ok: true };
}

/** One that is live would come back at once: `Busy`. */
export function forgetWorker(context: Context, command: Of<"forgetWorker">): CommandResult {
  needSuperuser(context);
  const workerRow = needWorker(context, command.worker);
  if (workerRow.state === "live")
    refuse("Busy", `worker ${workerRow.id} is live, wanted one that was stopped`);
  context.state.delete(workerUuidKey(workerRow.uuid));
  context.state.write(worker, workerKey(workerRow.id), { ...workerRow, state: "gone" });
  return { ok: true };
}

/**
 * Block files that the worker does not keep are passed over, and so are those that are being written: only when the write
 * is over nobody can have put their bytes there again since the leader looked.
 */
export function holderGone(context: Context, command: Of<"holderGone">): CommandResult {
  const { worker: gone, blockFiles } = command;
  if (workerOf(context.state, gone) === undefined) {
    refuse("NotFound", `no worker ${gone} is registered`);
  }
  needFew(blockFiles);
  for (const { inode, writeId } of blockFiles) {
    const usage = blockFileOf(context.state, inode, writeId);
    if (usage === undefined || !usage.holders.includes(gone)) continue;
    if (inodeOf(context.state, inode)?.lease?.writeId === writeId) continue;
    const holders = usage.holders.filter((holder) => holder !== gone);
    setHolders(context, { inode, writeId }, { holders, size: usage.size });
  }
  context.notes.events.push({ kind: "holderGone", worker: gone });
  return { ok: true };
}

/**
 * The bytes are at the worker before this is proposed, so a holder that is lost may lose its duty: it comes back to a cached
 * copy. One that is live never does, unless it is drained, and their number does not fall.
 */
export function addHolder(context: Context, command: Of<"addHolder">): CommandResult {
  const { worker: id, blockFiles } = command;
  const added = workerOf(context.state, id);
  if (added === undefined) refuse("NotFound", `no worker ${id} is registered`);
  if (!isStaying(context.state, id)) refuse("Stale", `worker ${id} is lost, or drained`);
  needFew(blockFiles);
  let count = 0;
  for (const { inode, writeId, size } of blockFiles) {
    const usage = blockFileOf(context.state, inode, writeId);
    if (usage === undefined || usage.references === 0 || usage.size !== size) continue;
    if (usage.staged !== undefined) continue;
    if (inodeOf(context.state, inode)?.lease?.writeId === writeId) continue;
    if (!usage.holders.includes(id)) {
      const leaving =
        usage.holders.find((holder) => workerOf(context.state, holder)?.state !== "live") ??
        usage.holders.find((holder) => !isStaying(context.state, holder));
      const holders = [...usage.holders.filter((holder) => holder !== leaving), id];
      setHolders(context, { inode, writeId }, { holders, size });
    }
    count++;
  }
  return { ok: true, id: count };
}

function needFew(blockFiles: readonly unknown[]): void {
  if (blockFiles.length <= maxKept) return;
  refuse("InvalidArgument", `${blockFiles.length} block files, wanted at most ${maxKept}`);
}

/**
 * Workers: who they are and whether their copies count. That a file is lost follows from it and is never stored: so it
 * holds from the moment that `workerLost` is applied, on every master, and heals when the worker registers again. One that
 * is there without its copies loses the duty to keep them by `keeperGone`; that does not heal. Others take it by `addKeeper`.
 *
 * A worker that is drained is as good as any for who reads, and no keeper for who counts them: when it keeps nothing any more, it
 * may be stopped. One that was forgotten is lost for ever. It stays as a row, since ids are never used again.
 */
import type { WorkerId } from "../../lib/ids.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import { maxKept } from "../../rpc/protocol/leader-commands.ts";
import { setKeepers } from "./content/block-files.ts";
import { type Context, refuse, takeId } from "./core/context.ts";
import { workerKey, workerUuidKey } from "./core/keys.ts";
import { storedId, type Worker, worker } from "./core/model.ts";
import { needSuperuser } from "./access/permissions.ts";
import {
  containerOf,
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
  const of = workerOf(context.state, id);
  if (of === undefined || of.state === "gone") refuse("NotFound", `no worker ${id} is registered`);
  return of;
}

export function workerLost(context: Context, command: Of<"workerLost">): CommandResult {
  const of = needWorker(context, command.worker);
  context.state.write(worker, workerKey(of.id), { ...of, state: "lost" });
  context.notes.events.push({ kind: "workerLost", worker: of.id });
  return { ok: true };
}

/** What is so already is fine. The last worker that takes what is written is not drained: nobody could write any more. */
export function drainWorker(context: Context, command: Of<"drainWorker">): CommandResult {
  needSuperuser(context);
  const of = needWorker(context, command.worker);
  if (!command.end && of.draining !== true) {
    const others = workersOf(context.state).filter(({ id }) => id !== of.id);
    if (!others.some(({ id }) => isStaying(context.state, id))) {
      refuse("Unavailable", `no other live worker could keep what worker ${of.id} keeps`);
    }
  }
  const { bytesPerSecond = of.drainBytesPerSecond } = command;
  if (bytesPerSecond === 0) refuse("InvalidArgument", "0 bytes a second, wanted more");
  context.state.write(worker, workerKey(of.id), {
    ...of,
    draining: command.end ? undefined : true,
    drainBytesPerSecond: command.end ? undefined : bytesPerSecond,
  });
  context.notes.events.push({ kind: "workerDrained", worker: of.id });
  return { ok: true };
}

/** One that is live would come back at once: `Busy`. */
export function forgetWorker(context: Context, command: Of<"forgetWorker">): CommandResult {
  needSuperuser(context);
  const of = needWorker(context, command.worker);
  if (of.state === "live") refuse("Busy", `worker ${of.id} is live, wanted one that was stopped`);
  context.state.delete(workerUuidKey(of.uuid));
  context.state.write(worker, workerKey(of.id), { ...of, state: "gone" });
  return { ok: true };
}

/**
 * Containers that the worker does not keep are passed over, and so are those that are being written: only when the write
 * is over nobody can have put their bytes there again since the leader looked.
 */
export function keeperGone(context: Context, command: Of<"keeperGone">): CommandResult {
  const { worker: gone, containers } = command;
  if (workerOf(context.state, gone) === undefined) {
    refuse("NotFound", `no worker ${gone} is registered`);
  }
  needFew(containers);
  for (const { inode, writeId } of containers) {
    const of = containerOf(context.state, inode, writeId);
    if (of === undefined || !of.keepers.includes(gone)) continue;
    if (inodeOf(context.state, inode)?.lease?.writeId === writeId) continue;
    const keepers = of.keepers.filter((keeper) => keeper !== gone);
    setKeepers(context, { inode, writeId }, { keepers, size: of.size });
  }
  context.notes.events.push({ kind: "keeperGone", worker: gone });
  return { ok: true };
}

/**
 * The bytes are at the worker before this is proposed, so a keeper that is lost may lose its duty: it comes back to a cached
 * copy. One that is live never does, unless it is drained, and their number does not fall.
 */
export function addKeeper(context: Context, command: Of<"addKeeper">): CommandResult {
  const { worker: id, containers } = command;
  const added = workerOf(context.state, id);
  if (added === undefined) refuse("NotFound", `no worker ${id} is registered`);
  if (!isStaying(context.state, id)) refuse("Stale", `worker ${id} is lost, or drained`);
  needFew(containers);
  let count = 0;
  for (const { inode, writeId, size } of containers) {
    const of = containerOf(context.state, inode, writeId);
    if (of === undefined || of.references === 0 || of.size !== size) continue;
    if (of.staged !== undefined) continue;
    if (inodeOf(context.state, inode)?.lease?.writeId === writeId) continue;
    if (!of.keepers.includes(id)) {
      const leaving =
        of.keepers.find((keeper) => workerOf(context.state, keeper)?.state !== "live") ??
        of.keepers.find((keeper) => !isStaying(context.state, keeper));
      const keepers = [...of.keepers.filter((keeper) => keeper !== leaving), id];
      setKeepers(context, { inode, writeId }, { keepers, size });
    }
    count++;
  }
  return { ok: true, id: count };
}

function needFew(containers: readonly unknown[]): void {
  if (containers.length <= maxKept) return;
  refuse("InvalidArgument", `${containers.length} containers, wanted at most ${maxKept}`);
}

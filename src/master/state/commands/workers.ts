/**
 * Commands that track workers, and which of them must retain each unpersisted block file (its
 * holders). Files have no "lost" flag: data counts as lost while none of its holders is live, and
 * is available again when a holder registers again.
 *
 * A draining worker still serves reads but does not count towards replication, and can be stopped
 * once it has no data to retain. Neither does a suspect worker count, but it is expected back and
 * keeps each replica until another worker has a copy. A removed worker keeps its row, because ids are never reused.
 */
import type { WorkerId } from "../../../lib/ids.ts";
import type { CommandOf, ResultOf } from "../../../rpc/protocol/commands.ts";
import { maxHolderBatch } from "../../../rpc/protocol/leader-commands.ts";
import { lastHoldersOf, setHolders } from "../extents/block-files.ts";
import { allocateId, type Context, refuse, requireAtMost, transition } from "../context/context.ts";
import { recallLocations } from "../directory-leases/commands.ts";
import { workerKey, workerUuidKey } from "../core/keys.ts";
import { storedId, type Worker, worker } from "../core/model.ts";
import { inodeOf, workerByUuid, workerOf, workersOf } from "../core/queries.ts";
import { blockFileOf, acceptsNewReplicas, writerLeaseOf } from "../core/block-file-queries.ts";
import { requireCompatible } from "../cluster/cluster-version.ts";
import { sourceOf } from "../core/file-states.ts";

/** A worker's UUID becomes part of a metastore key, so its length must be limited. */
const maxUuidLength = 255;

/** Registers a worker and returns its id. A known UUID keeps its id. */
export function registerWorker(
  context: Context,
  command: CommandOf<"registerWorker">,
): ResultOf<"registerWorker"> {
  const { uuid, host, address, tiers, runsAs, build } = command;
  requireCompatible(context, build, "worker");
  if (uuid === "") refuse("InvalidArgument", "the worker's uuid is empty");
  requireAtMost(uuid.length, maxUuidLength, "UUID characters");
  const known = workerByUuid(context.state, uuid);
  const id = known?.id ?? (allocateId(context, "Worker") as WorkerId);
  const otherIds = known?.hasRunAs?.filter(
    ({ uid, gid }) => uid !== runsAs?.uid || gid !== runsAs.gid,
  );
  context.state.write(storedId, workerUuidKey(uuid), id);
  context.state.write(worker, workerKey(id), {
    id,
    uuid,
    host,
    zone: command.zone || undefined,
    cacheZone: (command.cachePerZone === true && command.zone) || undefined,
    address,
    state: "live",
    tiers,
    draining: known?.draining,
    drainBytesPerSecond: known?.drainBytesPerSecond,
    nats: command.nats,
    hasRunAs: runsAs ? [...(otherIds ?? []), runsAs] : otherIds,
    build,
    incarnation: command.incarnation,
    certificateName: command.certificateName,
  });
  context.notes.events.push({ kind: "workerRegistered", worker: id });
  return { worker: id };
}

function requireWorker(context: Context, id: WorkerId): Worker {
  const worker = workerOf(context.state, id);
  if (worker === undefined || worker.state === "gone")
    refuse("NotFound", `no worker ${id} is registered`);
  return worker;
}

/** Also applies to a worker that was lost or forgotten while it still had its lease. */
export function workerSuspect(context: Context, command: CommandOf<"workerSuspect">): void {
  const workerRow = workerOf(context.state, command.worker);
  if (workerRow === undefined) refuse("NotFound", `no worker ${command.worker} is registered`);
  context.state.write(worker, workerKey(workerRow.id), { ...workerRow, isSuspect: true });
  context.notes.events.push({ kind: "workerSuspect", worker: workerRow.id });
}

export function workerLost(context: Context, command: CommandOf<"workerLost">): void {
  const workerRow = requireWorker(context, command.worker);
  const { mayReturn } = command;
  const lostAt = workerRow.lostAt ?? context.index;
  context.state.write(worker, workerKey(workerRow.id), {
    ...workerRow,
    state: "lost",
    mayReturn,
    lostAt,
  });
  context.notes.events.push({ kind: "workerLost", worker: workerRow.id });
  if (command.holdsLease !== true) workerSuspect(context, { ...command, kind: "workerSuspect" });
}

/** Starts or cancels draining. Idempotent. The last worker that accepts writes cannot drain. */
export function drainWorker(context: Context, command: CommandOf<"drainWorker">): void {
  const workerRow = requireWorker(context, command.worker);
  if (!command.end && workerRow.draining !== true) {
    const others = workersOf(context.state).filter(({ id }) => id !== workerRow.id);
    if (!others.some(({ id }) => acceptsNewReplicas(context.state, id))) {
      refuse("Busy", `no other live worker can take over the data of worker ${workerRow.id}`);
    }
  }
  const { bytesPerSecond = workerRow.drainBytesPerSecond } = command;
  if (bytesPerSecond === 0) refuse("InvalidArgument", "the rate limit must be positive");
  context.state.write(worker, workerKey(workerRow.id), {
    ...workerRow,
    draining: command.end ? undefined : true,
    drainBytesPerSecond: command.end ? undefined : bytesPerSecond,
  });
  context.notes.events.push({ kind: "workerDrained", worker: workerRow.id });
}

/** Removes a worker permanently. Fails with `Busy` for one that responds and would register again. */
export function forgetWorker(context: Context, command: CommandOf<"forgetWorker">): void {
  const workerRow = requireWorker(context, command.worker);
  if (workerRow.state === "live") {
    if (!workerRow.isSuspect) refuse("Busy", `worker ${workerRow.id} is live; stop it first`);
    context.notes.events.push({ kind: "workerLost", worker: workerRow.id });
  }
  context.state.delete(workerUuidKey(workerRow.uuid));
  context.state.write(worker, workerKey(workerRow.id), { ...workerRow, state: "gone" });
}

/**
 * Records that a worker has lost its replicas of the given block files. Skips those still being
 * written, because the writer may have sent the data to that worker again in the meantime.
 */
export function holderGone(context: Context, command: CommandOf<"holderGone">): void {
  const { worker: gone, blockFiles } = command;
  if (workerOf(context.state, gone) === undefined) {
    refuse("NotFound", `no worker ${gone} is registered`);
  }
  requireAtMost(blockFiles.length, maxHolderBatch, "block files");
  for (const { inode, writeId } of blockFiles) {
    const record = blockFileOf(context.state, inode, writeId);
    if (record === undefined || !record.holders.includes(gone)) continue;
    if (writerLeaseOf(context.state, { inode, writeId }) !== undefined) continue;
    const holders = record.holders.filter((holder) => holder !== gone);
    setHolders(context, { inode, writeId }, { holders, size: record.size });
  }
  context.notes.events.push({ kind: "holderGone", worker: gone });
}

/**
 * Records that a worker has received replicas of unpersisted block files and must retain them. If
 * one of these block files has a lost or draining holder, the new worker takes that holder's place,
 * so that the old replica may be evicted.
 */
export function addHolder(
  context: Context,
  command: CommandOf<"addHolder">,
): ResultOf<"addHolder"> {
  const { worker: id, blockFiles } = command;
  const added = workerOf(context.state, id);
  if (added === undefined) refuse("NotFound", `no worker ${id} is registered`);
  if (!acceptsNewReplicas(context.state, id))
    refuse("Stale", `worker ${id} is lost, suspect or draining`);
  requireAtMost(blockFiles.length, maxHolderBatch, "block files");
  let count = 0;
  for (const { inode, writeId, size } of blockFiles) {
    const record = blockFileOf(context.state, inode, writeId);
    if (record === undefined || record.references === 0 || record.size !== size) continue;
    if (record.staged !== undefined) continue;
    if (writerLeaseOf(context.state, { inode, writeId }) !== undefined) continue;
    if (!record.holders.includes(id)) {
      const leaving =
        record.holders.find((holder) => workerOf(context.state, holder)?.state !== "live") ??
        record.holders.find((holder) => !acceptsNewReplicas(context.state, holder));
      const holders = [...record.holders.filter((holder) => holder !== leaving), id];
      setHolders(context, { inode, writeId }, { holders, size });
    }
    count++;
  }
  return { count };
}

export function setLastHolders(
  context: Context,
  { inode, writeId, holders, overflows }: CommandOf<"setLastHolders">,
): void {
  const source = sourceOf(inodeOf(context.state, inode));
  if (source?.writeId !== writeId) refuse("Stale", `inode ${inode} has another UFS object`);
  const patch = { lastHolders: lastHoldersOf(holders) };
  // A mount reads a file, and a pin later puts it on another worker because its owner is full. With its
  // cached layout, the mount would not name that worker, and the owner would download the file again.
  const placement = context.position;
  const file = transition(context, inode, { kind: "sourceChanged", patch }, { placement });
  // A mount with a directory lease would not even see the new `placement`.
  if (overflows === true) recallLocations(context, file);
}

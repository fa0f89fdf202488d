/**
 * Bans the leases that have blocked an operation for `contendedMs`, so that new ones cannot starve it.
 *
 * Invariants
 * 1. A ban ends only by time, or with a request of the one session that caused it.
 * 2. Every directory with a row of bans is in a queued batch that outlasts them. Each new batch
 *    removes more expired rows than it adds, if there are any.
 */
import {
  boolean,
  type Infer,
  list,
  optional,
  struct,
  unsigned,
} from "../../../lib/codec/schema.ts";
import type { InodeId } from "../../../lib/ids.ts";
import { contendedMs } from "../../../rpc/protocol/directory-leases.ts";
import { inodeId, sessionId } from "../../../rpc/protocol/ids.ts";
import type { PointReader, StateWriter } from "../../metastore/types.ts";
import type { Context } from "../context/context.ts";
import { banBatchKey, bansKey, contentionKey } from "../core/keys.ts";
import { ancestorsOf } from "../core/queries.ts";
import type { Claim } from "./claims.ts";
import { type LeaseClass, leaseClass } from "./tree.ts";

const ban = struct({
  isTree: boolean,
  against: leaseClass,
  /** The cluster time at which the ban ends. */
  untilMs: unsigned(),
  /** The session whose request waits. Absent if there are several. */
  session: optional(sessionId),
});
type Ban = Infer<typeof ban>;

/** The row `ban/<directory>`. */
export const bans = list(ban);
/** The row `banned/<number>`: the directories that one conflict has banned. */
export const banBatch = struct({ directories: list(inodeId), untilMs: unsigned() });
/** The row `meta/contention`: the numbers [from, to) of the batches, and the end of the last. */
export const contention = struct({ from: unsigned(), to: unsigned(), untilMs: unsigned() });

function bansOn(reader: PointReader, directory: InodeId, nowMs: number): Ban[] {
  return (reader.read(bans, bansKey(directory)) ?? []).filter(({ untilMs }) => untilMs > nowMs);
}

function putBans(state: StateWriter, directory: InodeId, all: readonly Ban[]): void {
  if (all.length === 0) state.delete(bansKey(directory));
  else state.write(bans, bansKey(directory), all);
}

const isFor = (each: Ban, { isTree, against }: Claim) =>
  each.isTree === isTree && each.against === against;

/** Returns false if no lease is banned anywhere. */
export function mayHaveBans(reader: PointReader, nowMs: number): boolean {
  return (reader.read(contention, contentionKey)?.untilMs ?? 0) > nowMs;
}

export function markContended(context: Context, claims: readonly Claim[]): void {
  const { state, session, clusterTimeMs: nowMs } = context;
  const untilMs = Math.min(nowMs + contendedMs, Number.MAX_SAFE_INTEGER);
  for (const claim of claims) {
    const { directory, isTree, against } = claim;
    const old = bansOn(state, directory, nowMs);
    const isShared = old.some((each) => isFor(each, claim) && each.session !== session);
    const added = { isTree, against, untilMs, session: isShared ? undefined : session };
    putBans(state, directory, [...old.filter((each) => !isFor(each, claim)), added]);
  }
  const directories = [...new Set(claims.map(({ directory }) => directory))];
  let { from, to } = state.read(contention, contentionKey) ?? { from: 0, to: 0 };
  state.write(banBatch, banBatchKey(to++), { directories, untilMs });
  for (let removed = 0; from < to && removed <= directories.length; from++) {
    const oldest = state.read(banBatch, banBatchKey(from))!;
    if (oldest.untilMs > nowMs) break;
    for (const id of oldest.directories) putBans(state, id, bansOn(state, id, nowMs));
    state.delete(banBatchKey(from));
    removed += oldest.directories.length;
  }
  state.write(contention, contentionKey, { from, to, untilMs });
}

/**
 * After a request has finished, lifts the ban on exclusive leases in the subtrees that it was waiting
 * for. Otherwise one command such as `weir fs persist /` would slow down every writer for
 * `contendedMs`.
 */
export function endTreeContention(context: Context, claims: readonly Claim[]): void {
  const { state, session, clusterTimeMs } = context;
  for (const claim of claims) {
    if (!claim.isTree || claim.against !== "exclusive") continue;
    const old = bansOn(state, claim.directory, clusterTimeMs);
    const kept = old.filter((each) => !isFor(each, claim) || each.session !== session);
    if (kept.length < old.length) putBans(state, claim.directory, kept);
  }
}

/** Returns the classes of leases that are banned in the trees that contain a directory. */
export function bannedInTree(reader: PointReader, directory: InodeId, nowMs: number): LeaseClass[] {
  if (!mayHaveBans(reader, nowMs)) return [];
  const all = [...ancestorsOf(reader, directory)].flatMap((id) => bansOn(reader, id, nowMs));
  return [...new Set(all.filter(({ isTree }) => isTree).map(({ against }) => against))];
}

/** Returns the classes of leases that must not be granted on a directory for now. */
export function contendedClasses(
  reader: PointReader,
  directory: InodeId,
  nowMs: number,
): LeaseClass[] {
  if (!mayHaveBans(reader, nowMs)) return [];
  const own = bansOn(reader, directory, nowMs).map(({ against }) => against);
  return own.concat(bannedInTree(reader, directory, nowMs));
}

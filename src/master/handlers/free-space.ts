/** The space that `df` shows. */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { type InodeId, type MountId, rootInodeId } from "../../lib/ids.ts";
import type { WriteType } from "../../rpc/protocol/namespace.ts";
import type { Mount } from "../state/core/model.ts";
import { nearestValue } from "../state/policies/path-policies.ts";
import { inodeOf, mountOf, workersOf } from "../state/core/queries.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import type { MasterParts } from "./context.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";

/** Shown for a UFS without a known limit, such as a bucket: 1 PiB. */
const unlimitedBytes = 2 ** 50;
const maxAgeMs = 2000;
/** Timeout of a free space query, so that `df` does not hang if the UFS is down. */
const timeoutMs = 1000;

/**
 * Returns the capacity and usage of the tiers or, given an inode, of the storage available there.
 * Only unevictable data counts as used. Files that can spill are limited by their UFS instead.
 */
export async function spaceAt(
  parts: MasterParts,
  {
    inode,
    writeType,
  }: { readonly inode: InodeId | undefined; readonly writeType: WriteType | undefined },
  signal: AbortSignal,
): Promise<{ capacityBytes: number; usedBytes: number }> {
  const { metastore, registry } = parts;
  const tiers = { capacityBytes: 0, usedBytes: 0 };
  for (const worker of workersOf(metastore).filter(({ state }) => state === "live")) {
    for (const { quotaBytes } of worker.tiers) tiers.capacityBytes += quotaBytes;
    tiers.usedBytes += registry.dirtyBytes(worker.id);
  }
  // If no file is dirty, workers hold only superseded versions, which count as free space.
  const dirtyBytes = inodeOf(metastore, rootInodeId)?.usage?.unpersistedBytes ?? 0;
  if (dirtyBytes === 0) tiers.usedBytes = 0;
  const at = inode === undefined ? undefined : inodeOf(metastore, inode);
  const mount = at && mountOf(metastore, at.mountId);
  if (at === undefined || mount === undefined) return tiers;
  if ((nearestValue(metastore, at.id, "writeType") ?? writeType) === "MUST_CACHE") return tiers;
  const usedBytes = Math.min(tiers.usedBytes, dirtyBytes);
  const { ufsFreeSpace } = await parts.leader(signal);
  return { capacityBytes: Math.max(usedBytes, await ufsFreeSpace.bytesOf(mount)), usedBytes };
}

interface Measurement {
  freeBytes: number;
  /** Infinity while a query is in flight, so that queries to a hung UFS do not pile up. */
  expiresAtMs: number;
  done: Promise<void>;
}

interface UfsFreeSpaceOptions {
  readonly run: TaskDispatcher["run"];
  readonly leaderTerm: LeaderTerm;
  readonly clock: Clock;
}

/** Asks workers for the free space of local directories. Lives for one leader term. */
export class UfsFreeSpace {
  readonly #options: UfsFreeSpaceOptions;
  readonly #known = new Map<MountId, Measurement>();

  constructor(options: UfsFreeSpaceOptions) {
    this.#options = options;
  }

  /** Returns the free bytes of a mount's UFS, or the last known value if the query times out. */
  async bytesOf(mount: Mount): Promise<number> {
    const { clock, leaderTerm } = this.#options;
    const { uri } = mount.layers?.find(({ name }) => name === mount.writeLayer) ?? mount;
    if (!uri.startsWith("file:")) return unlimitedBytes;
    const known = this.#known.get(mount.id) ?? {
      freeBytes: unlimitedBytes,
      expiresAtMs: 0,
      done: Promise.resolve(),
    };
    this.#known.set(mount.id, known);
    if (clock.monotonicMs() >= known.expiresAtMs) {
      known.done = Promise.race([
        this.#measure(uri, known),
        sleepOn(clock, timeoutMs, leaderTerm.signal),
      ]);
    }
    await known.done;
    return known.freeBytes;
  }

  async #measure(uri: string, into: Measurement): Promise<void> {
    const { run, leaderTerm, clock } = this.#options;
    into.expiresAtMs = Number.POSITIVE_INFINITY;
    const asking = run({ kind: "freeSpace", uri }, { urgent: true }, leaderTerm.signal);
    const result = await asking.catch(() => undefined);
    if (result?.kind === "freeSpace") into.freeBytes = Math.min(result.bytes, unlimitedBytes);
    into.expiresAtMs = clock.monotonicMs() + maxAgeMs;
  }
}

/** Wire types that describe a worker: its state, its storage tiers and their problems. */
import {
  appended,
  boolean,
  type Infer,
  list,
  struct,
  text,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import { workerId } from "../ids.ts";

export const medium = word("MEM", "SSD", "HDD");
export type Medium = Infer<typeof medium>;

export const tierUsage = struct({
  medium,
  quotaBytes: unsigned(),
  usedBytes: unsigned(),
  /** The clean part of `usedBytes` that a pin or a minimum replica count protects. */
  pinnedBytes: appended(unsigned()),
  /** The unpersisted part of `usedBytes`. */
  dirtyBytes: appended(unsigned()),
});
export type TierUsage = Infer<typeof tierUsage>;

/**
 * A `lost` worker has exited or been silent for long, and its replicas are ignored until it returns. A `gone`
 * worker was forgotten and can return only under a new id.
 */
export const workerState = word("live", "lost", "gone");

/**
 * Pinned data that a worker stores outside the requested medium, because it has no such tier or
 * that tier is already full of pinned data.
 */
export const misplacedPins = struct({ medium, bytes: unsigned(), hasTier: boolean });
export type MisplacedPins = Infer<typeof misplacedPins>;

export const unclaimedData = struct({ blockFiles: unsigned(), bytes: unsigned() });

/** A worker's disk failures and corruption counts. */
export const diskTrouble = struct({
  /** Corrupt or unreadable blocks found since the worker started. */
  damagedBlocks: unsigned(),
  /** Number of corrupt blocks that were repaired from other workers. */
  repairedBlocks: unsigned(),
  /** Directories disabled by a failed or hung disk, with their remaining dirty block files. */
  failing: list(
    struct({
      path: text,
      reason: text,
      blockFiles: unsigned(),
      /** The disk is hung. The directory returns to service when it responds. */
      hangs: appended(boolean),
    }),
  ),
  /** Directories whose file system is full. */
  full: appended(list(text)),
  /** Dirty data that the masters do not know. It stays until an administrator discards it. */
  unclaimed: appended(unclaimedData),
  /** Quarantine directories that hold data. */
  quarantined: appended(list(struct({ path: text, bytes: unsigned() }))),
});
export type DiskTrouble = Infer<typeof diskTrouble>;

export const neverHeardMs = 2 ** 32;

/** The NATS server of a worker: its `nats://HOST:PORT`, and the name that logins are issued for. */
export const natsServer = struct({ url: text, name: text });

export const workerInfo = struct({
  id: workerId,
  /** Generated at the worker's first start and stored in its first tier. */
  uuid: text,
  /** The worker's host name, for display only. Connections use `address`. */
  host: text,
  /** Address of the worker's control RPC, `host:port`. */
  address: text,
  state: workerState,
  tiers: list(tierUsage),
  /** Time since this master last heard from the worker; `neverHeardMs` if it never has. */
  silentMs: unsigned(),
  misplaced: appended(list(misplacedPins)),
  /** Absent if there are no known disk problems. */
  disks: appended(diskTrouble),
  /** Used bytes that are unpersisted and cannot be evicted. */
  dirtyBytes: appended(unsigned()),
  /** The worker accepts no new writes, and its dirty replicas are moving to other workers. */
  draining: appended(boolean),
  /** Rate limit of the drain; unlimited if absent. */
  drainBytesPerSecond: appended(unsigned()),
  /** The worker has not responded for `master.workerSuspectMs`. It can still be live. */
  isSuspect: appended(boolean),
  nats: appended(natsServer),
  /** Why the worker cannot reach its NATS server, according to its latest heartbeat. */
  natsProblem: appended(text),
  /** The worker's failure domain (`worker.zone`). Absent if it has none, and never empty. */
  zone: appended(text),
  /** The worker is lost, but for less than `master.workerTimeoutMs`. It still owns its stripes. */
  mayReturn: appended(boolean),
  /** The zone, if the worker shares a cache with that zone alone (`worker.cachePerZone`). */
  cacheZone: appended(text),
  /** The part of `dirtyBytes` that no file needs any more. It stays for its grace period. */
  deletedBytes: appended(unsigned()),
});
export type WorkerInfo = Infer<typeof workerInfo>;

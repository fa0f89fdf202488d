/** The dependencies of `InodeClient`, and the state shared by all callers of one client. */
import type { BlockClient } from "../blocks/types.ts";
import { type Clock, systemRandom } from "../lib/clock.ts";
import type { Config } from "../lib/config/config.ts";
import { WeirError } from "../lib/errors.ts";
import type { InodeId, WriteId } from "../lib/ids.ts";
import type { Logger } from "../lib/logger.ts";
import type { MasterConnection } from "../rpc/leader-discovery/master-connection.ts";
import type { Actor } from "../rpc/protocol/namespace.ts";
import { masterApi } from "../rpc/protocol/master-api.ts";
import { Atimes } from "./metadata/atimes.ts";
import { ReadOnlyMounts } from "./metadata/read-only-mounts.ts";
import { AwakeClock } from "../lib/awake-clock.ts";
import { ReplicaChoice, distanceTo } from "./read/replica-choice.ts";
import { Layouts, type RecoveryWait } from "./read/layouts.ts";
import { LocalStorage } from "./short-circuit/local-storage.ts";
import type { LeaseHolder } from "./directory-leases/holder.ts";
import { MountCounters } from "../rpc/mount-counters.ts";
import type { MetadataCache } from "./metadata/cache.ts";
import type { SharedFile } from "./files/open-file.ts";
import { LockOwners } from "./locks/lock-owners.ts";
import { OwnVersions } from "./files/own-versions.ts";
import { LocatedPages } from "./read/located-pages.ts";
import { Owners } from "./read/owners.ts";
import { Prefetcher } from "./prefetch/prefetcher.ts";
import { ReadBudget } from "./read/read-ahead.ts";
import type { Session } from "./session/session.ts";
import { Workers } from "./workers.ts";
import { WriteBudget, type WriteMemory } from "./write/budget.ts";
import { type Lru, lru } from "../lib/collections/lru.ts";
import { Reservations } from "./commit/reservations.ts";
import { SmallWrites } from "./commit/small-writes.ts";

const maxSyncedFiles = 10_000;

export interface BufferLimits {
  readonly reads: ReadBudget;
  readonly writes: WriteMemory;
}

export interface InodeClientOptions {
  /** See `ClientOptions.freshNames`. */
  readonly freshNames?: boolean | undefined;
  readonly masters: MasterConnection;
  readonly session: Session;
  readonly cache: MetadataCache;
  /** Absent if the client takes no directory leases. */
  readonly leaseHolder?: LeaseHolder | undefined;
  readonly blocks: BlockClient;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly config: Config;
  /** Identity for requests. */
  readonly caller: Actor;
  readonly buffers?: BufferLimits | undefined;
  readonly onRecoveryWait?: ((wait: RecoveryWait) => void) | undefined;
}

export interface SharedParts {
  readonly workers: Workers;
  readonly owners: Owners;
  readonly layouts: Layouts;
  readonly reservations: Reservations;
  readonly smallWrites: SmallWrites;
  readonly local: LocalStorage;
  readonly pages: LocatedPages;
  /** Undefined if prefetching is off. */
  readonly prefetcher: Prefetcher | undefined;
  /** Files that are open, being opened or being truncated. */
  readonly files: Map<InodeId, SharedFile>;
  /** Background tasks, awaited when the client closes. */
  readonly background: Set<Promise<void>>;
  /** Write ids of failed writers. They must not be reused, even if we still hold their leases. */
  readonly spent: Set<WriteId>;
  /** The number of running rollbacks of failed overwrites, by file. */
  readonly reverting: Map<InodeId, number>;
  readonly budget: ReadBudget;
  readonly writeBudget: WriteBudget;
  /** The last fully synced version of recent files, used to skip repeated fsyncs. */
  readonly synced: Lru<InodeId, number>;
  readonly replicas: ReplicaChoice;
  readonly readBytes: { local: number; remote: number };
  /** The reads of UFS objects that are not reported yet. */
  readonly byMount: MountCounters;
  writtenBytes: number;
  readonly ownVersions: OwnVersions;
  readonly atimes: Atimes;
  readonly lockOwners: LockOwners;
  /** Lock releases being retried in the background, by inode and owner. */
  readonly unlocking: Map<string, Promise<void>>;
  /** The clock for read deadlines. It does not count time during which this process is paused. */
  readonly awakeClock: AwakeClock;
  /** Whether the client is connected to the masters' stream of metadata changes. */
  isFeedLive: boolean;
}

export function makeSharedParts(options: InodeClientOptions): SharedParts {
  const { masters, session, cache, clock, logger, config } = options;
  const { operationTimeoutMs, shortCircuit, containerReads, readType } = config.client;
  const workers = new Workers({ masters, clock, logger, operationTimeoutMs });
  const { recoveryWaitMs } = config.master;
  const diskTimeoutMs = attemptTimeoutMs(operationTimeoutMs);
  const containerTrust = containerReads ? masters.credentials : undefined;
  const enabled = shortCircuit && (!containerReads || containerTrust !== undefined);
  const local = new LocalStorage({
    workers,
    clock,
    logger,
    enabled,
    containerTrust,
    diskTimeoutMs,
  });
  const replicas = new ReplicaChoice({
    clock,
    random: systemRandom,
    distance: (id) => distanceTo(workers.get(id)?.address, local.sharesNow(id)),
    distrusts: (id) => workers.distrusts(id) || workers.isSilent(id),
  });
  const pages = new LocatedPages(clock, config.client);
  const { sharing } = local;
  const { zone, machine } = config.client;
  const owners = new Owners({ workers, sharing, replicas, zone, machine });
  const prefetcher =
    config.client.prefetchBytes > 0
      ? new Prefetcher({ ...options, workers, owners, replicas, pages })
      : undefined;
  const files = new Map<InodeId, SharedFile>();
  const reservations = new Reservations({ session, masters, clock, operationTimeoutMs });
  const lockOwners = new LockOwners();
  session.whenExpired((id) => {
    for (const inode of lockOwners.ended(id)) {
      const text = `Cannot use inode ${inode}: a lock on it was lost with session ${id}, which expired`;
      files.get(inode)?.lose(new WeirError("SessionExpired", text));
    }
  });
  const readOnlyMounts = new ReadOnlyMounts(clock, async () => {
    const limits = { deadlineMs: operationTimeoutMs, idempotent: true };
    return (await masters.call(masterApi.mounts, {}, limits)).mounts;
  });
  return {
    lockOwners,
    unlocking: new Map<string, Promise<void>>(),
    workers,
    owners,
    layouts: new Layouts({
      masters,
      clock,
      cache,
      cacheEntries: config.client.cacheEntries,
      operationTimeoutMs,
      recoveryWaitMs,
      readType,
      reads: config.client.reads,
      onRecoveryWait: options.onRecoveryWait,
      onFetched: (layout) => options.leaseHolder?.onLayout(layout),
    }),
    reservations,
    smallWrites: new SmallWrites({
      ...options,
      config: config.client,
      reservations,
      workers,
      sharing,
    }),
    local,
    prefetcher,
    pages,
    replicas,
    files,
    background: new Set(),
    spent: new Set(),
    reverting: new Map(),
    ownVersions: new OwnVersions(),
    budget: options.buffers?.reads ?? new ReadBudget(config.client.readAheadBytes),
    writeBudget: new WriteBudget(workers, options.buffers?.writes),
    synced: lru<InodeId, number>(maxSyncedFiles),
    readBytes: { local: 0, remote: 0 },
    byMount: new MountCounters(),
    writtenBytes: 0,
    atimes: new Atimes(clock, (command) => session.mutate([command]), readOnlyMounts),
    awakeClock: new AwakeClock(clock),
    isFeedLive: false,
  };
}

/** Longest wait for an unresponsive worker. A healthy one sends keep-alives twice a second. */
const maxAttemptMs = 10_000;

/**
 * Returns the timeout for one worker: a fraction of the operation's, so others can still be tried.
 */
export function attemptTimeoutMs(operationTimeoutMs: number): number {
  return Math.min(maxAttemptMs, operationTimeoutMs / 3);
}

/** The connections, settings and identity with which an `InodeClient` is created. */
import type { BlockClient } from "../blocks/types.ts";
import type { Clock } from "../lib/clock.ts";
import type { Config } from "../lib/config/config.ts";
import type { Logger } from "../lib/logger.ts";
import type { MasterConnection } from "../rpc/leader-discovery/master-connection.ts";
import type { Actor } from "../rpc/protocol/namespace.ts";
import type { LeaseHolder } from "./directory-leases/holder.ts";
import type { MetadataCache } from "./metadata/cache.ts";
import type { RecoveryWait } from "./read/layouts.ts";
import type { ReadBudget } from "./read/read-budget.ts";
import type { Session } from "./session/session.ts";
import type { ClientThreads } from "./executor/functions.ts";
import type { WriteMemory } from "./write/budget.ts";
import type { Grants } from "./data-sets/grants.ts";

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
  /** See write/spare-leases.ts. Others briefly see a closed file as open, so only mounts set it. */
  readonly spareLeases?: boolean | undefined;
  /** Tells which inodes `masters` answers for from an index. They need no cache and no lease. */
  readonly dataSets?: Pick<Grants, "covers" | "snapshotOf" | "grantedMs" | "with"> | undefined;
  readonly blocks: BlockClient;
  readonly threads?: ClientThreads | undefined;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly config: Config;
  /** Identity for requests. */
  readonly caller: Actor;
  readonly buffers?: BufferLimits | undefined;
  readonly onRecoveryWait?: ((wait: RecoveryWait) => void) | undefined;
}

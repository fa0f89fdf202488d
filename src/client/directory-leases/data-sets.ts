/**
 * Acquires the lease of a data set, a mount that only an explicit sync changes. That one lease, on
 * the mount's root, covers all its directories. A directory's listing therefore begins as soon as
 * its status is known.
 */
import type { Clock } from "../../lib/clock.ts";
import type { Config } from "../../lib/config/config.ts";
import { hasCode } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { MetadataCache } from "../metadata/cache.ts";
import type { Session } from "../session/session.ts";
import type { Purpose } from "./demand.ts";
import type { LeaseHolder } from "./holder.ts";

export interface DataSetOptions {
  readonly masters: MasterConnection;
  readonly session: Session;
  readonly cache: MetadataCache;
  readonly clock: Clock;
  readonly config: Config;
}

export class DataSets {
  readonly #options: DataSetOptions;
  readonly #holder: LeaseHolder;

  constructor(options: DataSetOptions, holder: LeaseHolder) {
    this.#options = options;
    this.#holder = holder;
  }

  /** Returns the root of the data set that a directory is known to be in. */
  rootOf(directory: InodeId): InodeId | undefined {
    const listing = this.#holder.listings.of(directory);
    return listing === undefined ? this.#options.cache.status(directory)?.dataSet : listing.dataSet;
  }

  /** Returns whether the directory is cached under the valid lease of a data set. */
  covers(directory: InodeId): boolean {
    const { listings, table } = this.#holder;
    return listings.of(directory)?.dataSet !== undefined && table.freshMs(directory) > 0;
  }

  /**
   * Tries to cache a directory under the lease of the data set at `root`. Returns whether it is.
   * @throws WeirError if the masters do not respond
   */
  async enter(directory: InodeId, root: InodeId): Promise<boolean> {
    if (this.covers(directory)) return true;
    const { masters, cache, config } = this.#options;
    const { table, listings, demand } = this.#holder;
    // A full cache must still renew the lease of the directories that it has.
    const fits = listings.of(directory) !== undefined || this.#holder.mayLoadDataSet(root);
    if (!fits || demand.isRefused(root, "shared")) return false;
    // A lease that the change feed has yet to confirm would not be helped by another grant.
    if (table.has(root) && table.remainingMs(root) === 0) return false;
    try {
      if (table.freshMs(root) === 0) {
        await acquireUnlisted(this.#options, this.#holder, root, "shared");
        if (table.freshMs(root) === 0) return false;
      }
      const { requestedAtMs } = cache.mark();
      const { status, appliedIndex: index } = await masters.call(
        masterApi.getStatus,
        { inode: directory, consistency: "linearizable" },
        {
          deadlineMs: config.client.operationTimeoutMs,
          idempotent: true,
          from: config.client.reads,
        },
      );
      // This begins the listing.
      cache.putStatus(status, { index, requestedAtMs });
    } catch (error) {
      // After any other error the caller goes on without a lease, and its own request reports it.
      if (hasCode(error, "Unavailable", "DeadlineExceeded")) throw error;
    }
    return this.covers(directory);
  }
}

/** Requests a shared lease without a listing, or waits for the request in flight. */
export function acquireUnlisted(
  options: DataSetOptions,
  holder: LeaseHolder,
  directory: InodeId,
  purpose: Purpose,
): Promise<void> {
  const { acquiring } = holder;
  const running =
    acquiring.get(directory) ??
    requestLease(options, holder, directory, purpose).finally(() => acquiring.delete(directory));
  acquiring.set(directory, running);
  return running;
}

async function requestLease(
  { masters, session, clock, config }: DataSetOptions,
  { table, demand }: LeaseHolder,
  directory: InodeId,
  purpose: Purpose,
): Promise<void> {
  let isGranted = false;
  try {
    const holder = await session.ensure();
    const requestedAtMs = clock.monotonicMs();
    const { lease } = await masters.call(
      masterApi.leaseDirectory,
      { directory, isWide: purpose === "wide" || undefined },
      { deadlineMs: config.client.operationTimeoutMs, idempotent: true },
    );
    const isOwn = lease !== undefined && holder === session.current;
    isGranted = isOwn && table.onGrant(lease, requestedAtMs);
  } finally {
    if (!isGranted) demand.refuse(directory, purpose);
  }
}

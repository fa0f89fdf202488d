/** Acquires a directory lease without the directory's listing, for names that are looked up singly. */
import type { Clock } from "../../lib/clock.ts";
import type { Config } from "../../lib/config/config.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { MetadataCache } from "../metadata/cache.ts";
import type { Session } from "../session/session.ts";
import type { Purpose } from "./demand.ts";
import type { LeaseHolder } from "./holder.ts";

export interface LeaseOptions {
  readonly masters: MasterConnection;
  readonly session: Session;
  readonly cache: MetadataCache;
  readonly clock: Clock;
  readonly config: Config;
}

/** Requests a shared lease without a listing, or waits for the request in flight. */
export function acquireUnlisted(
  options: LeaseOptions,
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
  { masters, session, clock, config }: LeaseOptions,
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

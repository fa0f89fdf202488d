/** Adds an object's S3 properties to the result of a path lookup. */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { ClientProperties } from "../../lib/object-properties.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { inodeOf } from "../state/core/queries.ts";
import { freshSinceMs } from "../state/mounts/sync-interval.ts";
import { listedAtMs } from "../ufs-sync/freshness.ts";
import { knownProperties } from "../ufs-sync/properties.ts";
import { type MasterParts, nowMsOf, waitForUfs } from "./context.ts";
import { beforeOverwrite } from "../state/extents/previous-content.ts";

/**
 * Runs `resolve` and adds the properties of the file that it finds. Starts again if the file is
 * replaced meanwhile, so that content and headers belong together.
 * @throws WeirError the UFS's error; `NotLeader` on a follower if the UFS must be asked
 */
export async function withProperties<T extends { status: FileStatus; parent: InodeId | undefined }>(
  parts: MasterParts,
  resolve: () => T | Promise<T>,
  signal: AbortSignal,
  use: { readonly isDownload: boolean; readonly withParts: boolean },
): Promise<T & { properties: ClientProperties }> {
  const { metastore, config } = parts;
  let retry: Retry | undefined;
  do {
    const found = await resolve();
    const current = inodeOf(metastore, found.status.inode);
    if (current === undefined) continue;
    const inode = beforeOverwrite(current);
    const directory = inodeOf(metastore, found.parent ?? inode.id) ?? inode;
    const nowMs = nowMsOf(parts);
    const dueMs = freshSinceMs(metastore, directory, config.master.syncIntervalMs, nowMs);
    // Syncing a directory expires the properties of its entries.
    // A follower may not know of the latest sync, so it serves only properties that never expire.
    const leader = parts.leading();
    const syncedAtMs = leader ? listedAtMs(directory, leader.observer.freshness) : Infinity;
    const freshness = { nowMs, sinceMs: Math.max(dueMs, syncedAtMs ?? -Infinity) };
    const known = knownProperties(metastore, inode, freshness);
    if (known !== undefined) return { ...found, properties: known };
    if (leader === undefined) {
      await parts.leader(signal);
      continue;
    }
    const loading = leader.observer.properties.load(inode, freshness, signal, use);
    const all = await waitForUfs(parts, signal, loading);
    // Thousands of parts would weigh on every read of a range.
    const digest = all.digest && { ...all.digest, parts: undefined };
    const properties = digest && !use.withParts ? { ...all, digest } : all;
    const now = inodeOf(metastore, inode.id);
    const isSame = now?.persistedVersion === inode.persistedVersion && now.nlink > 0;
    if (isSame && now.link?.name === inode.link?.name) return { ...found, properties };
  } while (await (retry ??= new Retry(policies.race)).again());
  throw new WeirError("Busy", "Cannot read the object's properties: it keeps changing");
}

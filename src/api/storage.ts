/** Converts mounts, write-back operations and conflicts to their JSON form. */
import { withAbsolutePaths } from "../client/admin/writeback.ts";
import { asOfOption } from "../lib/as-of.ts";
import type { ConflictInfo } from "../rpc/protocol/conflicts.ts";
import type { WritebackEntry, WritebackListing } from "../rpc/protocol/master/storage.ts";
import type { MountInfo } from "../rpc/protocol/types/mounts.ts";
import { epochMsOf, pick } from "./fields.ts";
import type { TrafficByMount } from "../client/admin/mounts.ts";
import { toApiMessage, toApiPath } from "./paths.ts";
import type { CacheSavings, Mount } from "./schemas/mounts.ts";
import type { Conflict, WritebackOperation } from "./schemas/writeback.ts";

export function mountOf(mount: MountInfo): Mount {
  const { [asOfOption]: asOf, ...options } = mount.options;
  return {
    path: toApiPath(mount.path),
    ...pick(mount, "id", "uri", "readOnly", "writeLayer"),
    options,
    ...(asOf !== undefined && { asOf }),
    ...(mount.generationOf && {
      generationOf: { ...mount.generationOf, path: toApiPath(mount.generationOf.path) },
    }),
    immutable: mount.immutable ?? false,
    shared: mount.shared ?? true,
    pendingWriteback: mount.pendingOps ?? 0,
    unhealthy: [...(mount.unhealthy ?? [])],
    layers: mount.layers && [...mount.layers],
  };
}

export function savingsOf({ sinceMs, mounts }: TrafficByMount): CacheSavings {
  return {
    sinceMs,
    mounts: mounts.map((mount) => {
      const { readBytes, fetchedBytes, readRequests, fetchRequests } = mount;
      const requests = {
        // Masters of format 17 count only the fetches.
        get: mount.getRequests ?? fetchRequests,
        head: mount.headRequests ?? 0,
        list: mount.listRequests ?? 0,
        put: mount.putRequests ?? 0,
        delete: mount.deleteRequests ?? 0,
      };
      return {
        id: mount.mountId,
        path: toApiPath(mount.path),
        ...pick(mount, "uri", "passthroughBytes"),
        ...{ readBytes, fetchedBytes, readRequests, fetchRequests, requests },
        savedBytes: Math.max(0, readBytes - fetchedBytes),
        // Changes would have gone to the UFS without Weir too.
        savedRequests: Math.max(0, readRequests - requests.get - requests.head - requests.list),
      };
    }),
  };
}

export function operationOf(entry: WritebackEntry): WritebackOperation {
  const { path, to } = withAbsolutePaths(entry);
  return {
    id: entry.op,
    ...pick(entry, "mountId", "kind", "state", "attempts", "ageMs"),
    path: toApiPath(path),
    to: to && toApiPath(to),
    error: entry.error && toApiMessage(entry.error, path),
    ...entry.wait,
  };
}

export function changesOf({ writeback, unqueued }: WritebackListing): WritebackOperation[] {
  const files = unqueued.map(({ path, mountId, wait }) => ({
    mountId,
    kind: "persist" as const,
    state: "notQueued" as const,
    attempts: 0,
    path: toApiPath(path),
    ...wait,
  }));
  return [...writeback.map(operationOf), ...files];
}

// Encodes a conflict id for use in URLs and JSON, since it can contain arbitrary bytes.
export const encodeId = (id: string) => Buffer.from(id, "latin1").toString("base64url");
export const decodeId = (id: string) => Buffer.from(id, "base64url").toString("latin1");

export function conflictOf({ id, kind, path, detail, at }: ConflictInfo): Conflict {
  return {
    id: encodeId(id),
    kind,
    path: toApiPath(path),
    detail: toApiMessage(detail, path),
    atMs: epochMsOf(at),
  };
}

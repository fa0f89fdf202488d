/** The stored form of multipart uploads. */
import {
  boolean,
  type Infer,
  list,
  optional,
  struct,
  text,
  unsigned,
} from "../../../lib/codec/schema.ts";
import type { InodeId } from "../../../lib/ids.ts";
import { inodeId } from "../../../rpc/protocol/ids.ts";
import { uploadSummary } from "../../../rpc/protocol/multipart.ts";
import type { Caller } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import { uploadKey, uploadNameKey, uploadUsageKey } from "../core/keys.ts";
import { inodeOf } from "../core/queries.ts";
import { ownPolicy } from "../policies/path-policies.ts";

/** `upload/<id>`. The id is the log position of `startUpload`. */
export const upload = struct({
  summary: uploadSummary,
  directory: inodeId,
  /** The initiator's uid. Absent for the superuser. */
  owner: optional(unsigned()),
  attributes: text,
  isOpen: boolean,
  result: optional(text),
  /** The ancestors of the target path that had a quota when the upload started. */
  quotas: list(inodeId),
  partCount: unsigned(),
  /** Total size of the parts while the upload is open. */
  bytes: unsigned(),
  /** Cluster time from which expiry is counted, or 0 if the parts are to be released at once. */
  idleSinceMs: unsigned(),
});
export type Upload = Infer<typeof upload>;

/**
 * `uploadUsage/<directory>`: the total usage of the open uploads that count against a directory's
 * quota. Each upload counts as one inode.
 */
export const uploadUsage = struct({ bytes: unsigned(), inodes: unsigned() });
export type UploadUsage = Infer<typeof uploadUsage>;

/** Returns an upload, unless it belongs to a user other than `caller`. */
export function uploadOf(reader: PointReader, id: number, caller?: Caller): Upload | undefined {
  const found = reader.read(upload, uploadKey(id));
  return caller === undefined || caller.uid === found?.owner ? found : undefined;
}

/** Returns the keys under which an open upload is listed for its owner and for the superuser. */
export function listingKeysOf({ directory, owner, summary }: Upload): string[] {
  return [...new Set([owner, undefined])].map((uid) => uploadNameKey(directory, uid, summary));
}

export function uploadUsageOf(reader: PointReader, directory: InodeId): UploadUsage {
  return reader.read(uploadUsage, uploadUsageKey(directory)) ?? { bytes: 0, inodes: 0 };
}

/** Returns how many more bytes or inodes the directory's quota allows for open uploads. */
export function roomIn(reader: PointReader, directory: InodeId, unit: keyof UploadUsage): number {
  const node = inodeOf(reader, directory);
  const limit = (node && ownPolicy(reader, node))?.quota?.[unit] ?? Number.MAX_SAFE_INTEGER;
  return Math.max(0, limit - uploadUsageOf(reader, directory)[unit]);
}

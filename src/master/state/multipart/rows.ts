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
import type { InodeId, MountId } from "../../../lib/ids.ts";
import { inodeId } from "../../../rpc/protocol/ids.ts";
import { uploadSummary } from "../../../rpc/protocol/multipart.ts";
import type { Actor } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, refuse } from "../context/context.ts";
import { uploadKey, uploadNameKey, uploadUsageKey } from "../core/keys.ts";
import type { Inode } from "../core/model.ts";
import { inodeOf } from "../core/queries.ts";
import { ownPolicy } from "../core/path-policies.ts";

/** `upload/<id>`. The id is the log position of `startUpload`. */
export const upload = struct({
  summary: uploadSummary,
  directory: inodeId,
  /** The unnamed file that will become the object. The upload holds it while it is open. */
  file: inodeId,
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
export function uploadOf(reader: PointReader, id: number, caller: Actor): Upload | undefined {
  const found = reader.read(upload, uploadKey(id));
  return caller === "superuser" || caller.uid === found?.owner ? found : undefined;
}

/** Returns the upload that `file` was created for, if it is still open. */
export function openUploadOf(reader: PointReader, file: Inode): Upload | undefined {
  if (file.multipart?.kind !== "whole") return undefined;
  const record = uploadOf(reader, file.multipart.upload, "superuser");
  return record?.isOpen === true ? record : undefined;
}

export function requireOpen({ state, caller }: Context, id: number): Upload {
  const record = uploadOf(state, id, caller);
  return record?.isOpen === true ? record : refuse("Conflict", `upload ${id} is not open`);
}

/** Returns the file of an open upload. Its data may have spilled, so it cannot change mounts. */
export function requireUploadFile(context: Context, id: number, mountId: MountId): Inode {
  const file = inodeOf(context.state, requireOpen(context, id).file)!;
  if (file.mountId !== mountId) refuse("CrossMount", `upload ${id} was started on another mount`);
  return file;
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

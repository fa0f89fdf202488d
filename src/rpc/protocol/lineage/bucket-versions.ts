/** Wire types for the versions of a job's inputs that a versioned bucket keeps. */
import {
  appended,
  type Infer,
  list,
  name,
  struct,
  text,
  unsigned,
} from "../../../lib/codec/schema.ts";
import { rights } from "../acls.ts";
import { inodeId, mountId } from "../ids.ts";

const object = {
  /** The object's path below the mount's root. Later renames do not move an old version. */
  path: name,
  fingerprint: text,
  /** The owner and mode that are stored with the version. */
  rights,
};

/** The version of an object that has a file's content. */
export const bucketVersion = struct({ ...object, versionId: text });
export type BucketVersion = Infer<typeof bucketVersion>;

/** The fields with which a job's input outlives its file. The masters set both or neither. */
export const inputVersionFields = {
  versionId: appended(text),
  /** Never shown to clients. `ancestors` are the file's directories at the time, nearest first. */
  object: appended(struct({ ...object, mountId, ancestors: list(inodeId) })),
};

/** An object that a worker reads directly from the bucket. `fingerprint` is pinned. */
export const pinnedObject = struct({
  mountId,
  path: name,
  fingerprint: text,
  /** The size in bytes and hex BLAKE3 that its content must have. */
  size: unsigned(),
  hash: text,
});
export type PinnedObject = Infer<typeof pinnedObject>;

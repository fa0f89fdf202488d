/**
 * Commands and queries for the multipart uploads of the S3 API. An upload collects numbered parts,
 * which are unnamed files, until a client joins them into the upload's file and publishes that.
 * Only the user who started an upload, and the superuser, can use it. For anyone else it does not
 * exist.
 *
 * The masters store `attributes` and `result` for the gateways without interpreting them.
 */
import {
  appended,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
} from "../../lib/codec/schema.ts";
import { method } from "../tcp/method.ts";
import { inodeId } from "./ids.ts";
import { caller, timestamp } from "./namespace.ts";
import { returning } from "./command-result.ts";

export const maxPartNumber = 10_000;
export const maxPartBytes = 5 * 1024 ** 3;
/** The queries return at most this many uploads or parts. */
export const multipartPageSize = 500;
/** One `joinParts` command names at most this many parts, and copies at most this many extents. */
export const maxJoinedExtents = 250;

/** Shown in listings. It plays no part in permission checks. */
const initiator = struct({ uid: unsigned(), name: text });

export const multipartCommands = {
  /**
   * Starts an upload to the path `key` below `directory`. `targetParent` is the last existing
   * directory on that path.
   */
  startUpload: returning(["upload"], {
    directory: inodeId,
    key: name,
    targetParent: inodeId,
    initiator,
    attributes: text,
  }),
  /** Stores a file that this session created with `partOf`, replacing any part with that number. */
  putPart: { upload: unsigned(), number: unsigned(), inode: inodeId, attributes: text },
  /**
   * Appends parts to a file that this session created with `joins`, and that has `version`. Skips
   * `offset` bytes of the first part. Fails with `Lost` if a part is lost or was replaced. Result:
   * the status, whose size shows how far the command got.
   */
  joinParts: returning(["status"], {
    upload: unsigned(),
    inode: inodeId,
    version: unsigned(),
    parts: list(struct({ number: unsigned(), inode: inodeId })),
    offset: unsigned(),
  }),
  abortUpload: { upload: unsigned() },
} as const;

/** Ends an upload whose file has `version`. `result` is kept for clients that repeat the request. */
export const uploadCompletion = struct({ upload: unsigned(), version: unsigned(), result: text });
export type UploadCompletion = Infer<typeof uploadCompletion>;

export const uploadPart = struct({
  number: unsigned(),
  inode: inodeId,
  size: unsigned(),
  mtime: timestamp,
  attributes: text,
});
export type UploadPart = Infer<typeof uploadPart>;

const summaryFields = { id: unsigned(), key: name, initiator, startedAt: timestamp };
export const uploadSummary = struct(summaryFields);
export type UploadSummary = Infer<typeof uploadSummary>;

const uploadInfo = struct({
  ...summaryFields,
  directory: inodeId,
  attributes: text,
  /** Present once the upload is complete. */
  result: optional(text),
  /** The bytes still available for further parts, if a quota applies. */
  freeBytes: optional(unsigned()),
});
export type UploadInfo = Infer<typeof uploadInfo>;

export const multipartMethods = {
  /** Returns an open or completed upload, and its parts with numbers above `after`. */
  getUpload: method(
    "getUpload",
    struct({ upload: unsigned(), after: unsigned(), limit: unsigned(), caller: appended(caller) }),
    struct({ upload: optional(uploadInfo), parts: list(uploadPart) }),
  ),
  /** Lists open uploads by key and then by id, starting at `from`. */
  listUploads: method(
    "listUploads",
    struct({
      directory: inodeId,
      from: struct({ key: name, id: unsigned() }),
      caller: appended(caller),
    }),
    struct({ uploads: list(uploadSummary) }),
  ),
};

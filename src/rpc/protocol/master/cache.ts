/** The master's RPC methods from which a client works out how much of a tree is cached. */
import { boolean, list, name, optional, struct, unsigned } from "../../../lib/codec/schema.ts";
import { method } from "../../tcp/method.ts";
import { inodeId, workerId, writeId } from "../ids.ts";
import { fileStatus } from "../namespace.ts";
import { optionalCaller } from "./fields.ts";

/** Files are measured in pieces of this size, which bounds the work of one call. */
export const pieceBytes = 256 * 2 ** 20;
export const piecesPerCall = 1000;
export const bytesPerCall = 256 * pieceBytes;

const cachedPiece = struct({
  bytes: unsigned(),
  /** On at least one worker that responds. A hole counts as cached. */
  cachedBytes: unsigned(),
  workers: list(struct({ worker: workerId, bytes: unsigned() })),
  /** An output whose job has yet to succeed. It may be a directory. */
  isUncomputed: optional(boolean),
});

export const cacheMethods = {
  /**
   * Returns the known entries of a directory whose names begin with `prefix`. If they are many, returns
   * longer prefixes instead, so that a client can sample a directory of any size.
   */
  outlineDirectory: method(
    "outlineDirectory",
    struct({
      directory: inodeId,
      prefix: name,
      /** First list the directory in the UFS if that was never done, or the start of a large one. */
      lists: boolean,
      caller: optionalCaller,
    }),
    struct({
      entries: list(struct({ name, status: fileStatus })),
      prefixes: list(name),
      /** False if the UFS may have further entries. */
      isListed: boolean,
    }),
  ),
  /** Asks the workers how much they cache of the pieces that begin at `offsets` of `inodes`. */
  cachedPieces: method(
    "cachedPieces",
    struct({
      inodes: list(inodeId),
      offsets: list(unsigned()),
      /** Further pieces, of data sets. The best of an object's `writeIds` counts. */
      objects: list(
        struct({ inode: inodeId, writeIds: list(writeId), size: unsigned(), offset: unsigned() }),
      ),
    }),
    struct({
      /** For `inodes`, and then for `objects`. Absent if the file is gone. */
      pieces: list(optional(cachedPiece)),
      /** The workers that are expected to have data, but have not answered. */
      unresponsive: list(workerId),
    }),
  ),
};

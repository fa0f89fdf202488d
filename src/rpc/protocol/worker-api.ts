/**
 * The RPC methods on a worker's control port. Block data travels over NATS or through tier files;
 * only small co-located writes use this port. Short-circuit I/O therefore works without NATS.
 */
import { putFields, rangeFields } from "../../blocks/messages.ts";
import {
  appended,
  boolean,
  bytes,
  type Infer,
  list,
  optional,
  struct,
  text,
  unsigned,
} from "../../lib/codec/schema.ts";
import { method, streamMethod } from "../tcp/method.ts";
import { diskTrouble, tierUsage, unclaimedData } from "./types/workers.ts";
import { blockFileId as blockFile } from "./ids.ts";
import { processApi } from "./process-api.ts";
import { blockToken } from "../../security/block-tokens.ts";

/** Bytes [offset, offset + length) of a block, the cached pages around a range, in its stripe. */
const pagePlace = struct({
  /** An index in the response's `paths`. */
  file: unsigned(),
  /** Where the bytes start in that file. */
  position: unsigned(),
  offset: unsigned(),
  length: unsigned(),
  /** The CRC-32 of each 64 KiB. The last may cover less. */
  crcs: list(unsigned()),
});
export type PagePlace = Infer<typeof pagePlace>;

/** Handle of a short-circuit write. Random, so that it is unique across worker restarts. */
const writer = unsigned();
/**
 * The worker's local file that a co-located client writes to directly. `fileId` is its `st_ino`.
 */
const ownFile = { path: text, fileId: unsigned() };

export const workerApi = {
  /**
   * Lists the tier directories. Each has a `nonce` file that only co-located clients can read.
   * Ordinary users get an empty list, unless `worker.containerReads` is set.
   */
  tiers: method(
    "tiers",
    struct({}),
    struct({
      directories: list(text),
      /**
       * Identifies the worker's mount namespace (`ownMountNamespace`). Set with
       * `worker.containerReads`.
       */
      mountNamespace: appended(text),
    }),
  ),
  /**
   * Enables short-circuit I/O (direct access to the worker's files) on this connection. The client
   * proves that it can access a tier directory by sending the content of its `nonce` file, or "" if
   * it cannot read it. Returns which directories matched. Host names are never used for this.
   */
  proveLocal: {
    ...method("proveLocal", struct({ nonces: list(text) }), struct({ local: list(boolean) })),
    since: 18,
  },
  /**
   * Returns where ranges of blocks are in the tier files, in the order asked. Missing pages are
   * loaded first. There is no lease, so data can move at any time, and the client must verify each
   * read. A range has no location if it is not cached and the worker does not admit or cannot load
   * it. Each range lies within one stripe. One without `ufs` is not loaded, nor is an ordinary
   * user's unless its token allows the read.
   */
  locatePages: method(
    "locatePages",
    struct(rangeFields),
    struct({
      paths: list(text),
      places: list(optional(pagePlace)),
      /** Whether a range was missing at first. */
      hasLoaded: appended(boolean),
      /** The loads take long, but data is arriving. The client should ask again. */
      isLoading: appended(boolean),
    }),
  ),
  /**
   * Reports a failed direct read at `offset` of a block. The worker verifies that part itself. If
   * it is corrupt, a cached block is dropped and a dirty one is reported for repair.
   */
  verifyBlock: method(
    "verifyBlock",
    struct({ blockFile, blockIndex: unsigned(), offset: unsigned() }),
    struct({}),
  ),
  /**
   * Tells the worker which pages the client has read directly after `locatePages`, so that those
   * reads count in its eviction and promotion decisions.
   */
  touchPages: method(
    "touchPages",
    struct({ pages: list(struct({ blockFile, blockIndex: unsigned(), offset: unsigned() })) }),
    struct({}),
  ),
  /**
   * Leases a verified file that consists of the `size` bytes of a block file, for FUSE passthrough.
   * The lease lasts until `leaseMs` after the last `renewLeases`.
   * Without such a file, the worker stores the pages of an immutable object so that a later call may succeed.
   */
  openWhole: method(
    "openWhole",
    struct({
      blockFile,
      size: unsigned(),
      /** Names the lease on this connection. */
      lease: unsigned(),
      isImmutable: boolean,
      /** The worker owns every stripe of the object. */
      keepsAll: boolean,
    }),
    struct({ file: optional(struct({ ...ownFile, leaseMs: unsigned() })) }),
  ),
  closeWhole: method("closeWhole", struct({ lease: unsigned() }), struct({})),
  /**
   * Starts a short-circuit write: creates a block file that only this client writes, sequentially.
   * The write ends when its lease expires or the block file is reopened; flushed data survives.
   * `begun` is absent if the block file exists or the client does not share the page cache.
   */
  beginBlockFile: method(
    "beginBlockFile",
    struct({
      blockFile,
      /**
       * The client's `currentBootId`. If it equals the worker's, both run on the same kernel and
       * share the page cache.
       */
      bootId: unsigned(),
    }),
    struct({
      begun: optional(
        struct({ writer, ...ownFile, leaseMs: unsigned(), blockSizeBytes: unsigned() }),
      ),
    }),
  ),
  /**
   * Reserves space for the file to grow to between `min` and `max` bytes, and returns the granted
   * `end`. If the response names a different file, the data has moved: open that and call again.
   * For `toDisk`, see `BlockFileSink.preferDisk`.
   */
  growBlockFile: method(
    "growBlockFile",
    struct({ writer, min: unsigned(), max: unsigned(), toDisk: appended(boolean) }),
    struct({ ...ownFile, end: unsigned() }),
  ),
  /** Publishes the blocks written since the last flush. `sync` also syncs them to disk. */
  flushBlockFile: method(
    "flushBlockFile",
    struct({
      writer,
      /** `crcs` holds one little-endian 4-byte CRC per 64 KiB, including a partial last unit. */
      blocks: list(struct({ index: unsigned(), length: unsigned(), crcs: bytes })),
      sync: boolean,
    }),
    struct({}),
  ),
  /**
   * Stores small, complete block files (blocks/write/put.ts). It needs no token, and does nothing unless
   * the client is co-located. `isOnDisk` means that all are synced in a disk tier.
   */
  put: method(
    "put",
    struct({ header: struct(putFields), payload: bytes }),
    struct({ stored: optional(struct({ isOnDisk: boolean })) }),
  ),
  /** Ends a short-circuit write. Keeps the flushed data if `keep`, and otherwise deletes it. */
  endBlockFile: method("endBlockFile", struct({ writer, keep: boolean }), struct({})),
  /**
   * Syncs block files in disk tiers, and returns the indexes of those that are missing or failed.
   * `ends` gives the minimum length of each block file. If it is set, a replica also fails if it is
   * shorter than that, or is only a cached copy that may be evicted.
   */
  syncBlockFiles: method(
    "syncBlockFiles",
    struct({
      blockFiles: list(blockFile),
      ends: appended(list(unsigned())),
      /**
       * First move block files from memory tiers to disk, and report those that cannot be moved as
       * failed.
       */
      toDisk: appended(boolean),
      /**
       * Non-admin users must send a block token for each block file. Expired tokens are accepted.
       */
      tokens: appended(list(blockToken)),
    }),
    struct({ failed: list(unsigned()) }),
  ),
  /** Renews all leases of this connection. */
  renewLeases: method("renewLeases", struct({}), struct({ leaseMs: unsigned() })),
  /** Streams the content of the block files that the masters do not know. */
  readUnclaimed: streamMethod(
    "readUnclaimed",
    struct({}),
    struct({ blockFile, offset: unsigned(), bytes }),
  ),
  /** Gives up those block files, and returns how many there were. */
  discardUnclaimed: method("discardUnclaimed", struct({}), unclaimedData),
  status: method(
    "status",
    struct({}),
    struct({
      uuid: text,
      worker: unsigned(),
      tiers: list(tierUsage),
      blockFiles: unsigned(),
      dirtyBytes: unsigned(),
      /** The worker has refused a write for lack of space in the last few seconds. */
      isFull: appended(boolean),
      /** Counters since startup: bytes read and written, evictions and jobs run. */
      counters: list(struct({ name: text, value: unsigned() })),
      /** Absent if there are no known disk problems. */
      disks: appended(diskTrouble),
    }),
  ),
  ...processApi,
} as const;

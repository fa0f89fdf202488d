/**
 * The procedures that a worker serves on its control port. Block bytes travel over NATS or through the tier's files, and here
 * only those of small files that are written on the worker's machine; so local reads and writes go on while NATS is down.
 */
import type { InodeId, MountId, WorkerId, WriteId } from "../../lib/ids.ts";
import {
  appended,
  boolean,
  bytes,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
} from "../../lib/codec/schema.ts";
import { method } from "../transport/method.ts";
import { diskTrouble, tierUsage } from "./namespace.ts";

const blockFile = struct({ inode: unsigned<InodeId>(), writeId: unsigned<WriteId>() });
/** Bytes in a file of a tier, under a block lease. */
const localFile = struct({
  /** Absolute path of a file; byte `offset` of it is byte 0 of what was asked for. */
  path: text,
  offset: unsigned(),
  /** Bytes of it that are there, from its start: [0, length). */
  length: unsigned(),
  leaseMs: unsigned(),
  /** `st_ino` of the file: by the time it is opened, another one may go by its name. */
  fileId: appended(unsigned()),
});

/** A block file that a client writes itself: drawn at random, so that no other run of the worker gives the same. */
const writer = unsigned();
/** The file of such a block file: `fileId` is its `st_ino`. */
const ownFile = { path: text, fileId: unsigned() };

export const workerApi = {
  /** Directories of the tiers; each holds a file `nonce` that only those who share the storage can read. */
  tiers: method("tiers", struct({}), struct({ directories: list(text) })),
  /**
   * Opens short circuit for this connection: `nonces` as read from the tier directories, in their order (empty text
   * where unreadable). Answers which directories the client shares with the worker. Never decided by a host name.
   */
  proveLocal: method(
    "proveLocal",
    struct({ nonces: list(text) }),
    struct({ local: list(boolean) }),
  ),
  /**
   * Takes a block lease for this connection: while it lives (at most `leaseMs` after the last `renewLeases`) the
   * block file stays where it is. Absent address: not here, or not in a directory that the client shares.
   */
  leaseBlockFile: method(
    "leaseBlockFile",
    struct({
      blockFile,
      /** Whether it is to lie in the worker's fastest tier from then on; the same for `leaseBlock`. */
      promote: appended(boolean),
    }),
    struct({ address: optional(localFile) }),
  ),
  /**
   * The same for one block of a file that a store has, for who reads on in it. Where the block is missing it is loaded, and
   * the answer comes when its bytes [0, end) are in the file, or after a second. Absent address: it is not cached, either; with
   * `end` 0 that may be for the sake of those who wait for their bytes.
   */
  leaseBlock: method(
    "leaseBlock",
    struct({
      blockFile,
      blockIndex: unsigned(),
      blockLength: unsigned(),
      ufs: struct({
        mountId: unsigned<MountId>(),
        path: name,
        fingerprint: text,
        blockOffset: unsigned(),
      }),
      end: unsigned(),
      /** Workers that have it: it is copied from them, and only the rest is read from the store. */
      from: appended(list(unsigned<WorkerId>())),
      promote: appended(boolean),
    }),
    struct({ address: optional(localFile) }),
  ),
  releaseBlockFiles: method(
    "releaseBlockFiles",
    struct({ blockFiles: list(blockFile) }),
    struct({}),
  ),
  /**
   * Makes a block file for this connection to write its file itself, from its start and without a gap; nobody else writes to that
   * file then. It lives as a lease does, and ends where somebody opens the block file anew: what was flushed stays. Absent: the
   * worker has something of it already, or the client does not share its page cache with the worker where it would lie.
   */
  beginBlockFile: method(
    "beginBlockFile",
    struct({
      blockFile,
      /** That of the client, by `currentMachineRun`. */
      machineRun: unsigned(),
    }),
    struct({
      begun: optional(
        struct({ writer, ...ownFile, leaseMs: unsigned(), blockSizeBytes: unsigned() }),
      ),
    }),
  ),
  /**
   * Takes room for bytes [0, least) of the file, and up to `max` where that is easy: the answer is for [0, end). It is good for
   * the file that the answer names, if the client had that open when it asked: else it is to open it, and to ask again. All that
   * was written is there.
   */
  growBlockFile: method(
    "growBlockFile",
    struct({ writer, min: unsigned(), max: unsigned() }),
    struct({ ...ownFile, end: unsigned() }),
  ),
  /** Describes what the client has written, as from the last time on; others can read it then, with `sync` it is on disk. */
  flushBlockFile: method(
    "flushBlockFile",
    struct({
      writer,
      /** `crcs`: of each started 64 KiB, 4 bytes each, the low one first. */
      blocks: list(struct({ index: unsigned(), length: unsigned(), crcs: bytes })),
      sync: boolean,
    }),
    struct({}),
  ),
  /**
   * Makes a block file of these bytes, which is closed at once: for something small this costs less than a file that the client
   * opens. `isWritten` false: the client does not share the worker's storage.
   */
  writeBlockFile: method(
    "writeBlockFile",
    struct({ blockFile, content: bytes, crc: unsigned(), sync: boolean }),
    struct({ isWritten: boolean }),
  ),
  /** The client has closed the file. `keep`: what was flushed, or none of it. */
  endBlockFile: method("endBlockFile", struct({ writer, keep: boolean }), struct({})),
  /**
   * Has block files on disk, where their tier is one, whoever wrote them. Answers which are not here, or could not be synced:
   * their places in the list. `ends`: for each, up to which byte this worker is to keep it; a shorter one, as a power cut leaves
   * it, or a cached copy, has failed then.
   */
  syncBlockFiles: method(
    "syncBlockFiles",
    struct({
      blockFiles: list(blockFile),
      ends: appended(list(unsigned())),
      /** Move them out of memory tiers first, and fail those that cannot be moved. */
      toDisk: appended(boolean),
    }),
    struct({ failed: list(unsigned()) }),
  ),
  /** One renewal for all leases of this connection. */
  renewLeases: method("renewLeases", struct({}), struct({ leaseMs: unsigned() })),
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
      /** Counters since the start: bytes read locally, from stores, streamed out, written; evictions; jobs run. */
      counters: list(struct({ name: text, value: unsigned() })),
      /** Absent: none that is known. */
      disks: appended(diskTrouble),
    }),
  ),
} as const;

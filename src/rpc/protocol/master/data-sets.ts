/** The masters' RPC methods for data sets. None of them is needed to read a file. */
import { fieldSince } from "../../../lib/codec/additions.ts";
import {
  boolean,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import { blockToken } from "../../../security/block-tokens.ts";
import { method } from "../../tcp/method.ts";
import { generation, indexParts, storedEntry } from "../data-sets.ts";
import { inodeId, lineageId, mountId } from "../ids.ts";
import { fileLayout } from "../types/layouts.ts";
import { fileStatus } from "../namespace.ts";
import { appliedIndex, holder, optionalCaller } from "./fields.ts";

const useReport = struct({
  host: text,
  program: text,
  /** Without a `uid`, the client has read for itself. */
  uses: list(struct({ first: inodeId, uid: optional(unsigned()) })),
});
export type UseReport = Infer<typeof useReport>;

/** A client that has used a generation lately. `user` is that of its token. */
const generationReader = struct({
  first: inodeId,
  host: text,
  program: text,
  user: optional(text),
  uids: list(unsigned()),
});
export type GenerationReader = Infer<typeof generationReader>;

export const dataSetMethods = {
  /**
   * Grants the caller all files of the data set with this root or entry. For the root, the call waits a
   * few seconds for the first generation.
   */
  openDataSet: method(
    "openDataSet",
    struct({
      inode: inodeId,
      caller: optionalCaller,
      holder,
      /** The revisions whose parts the client has, and that the response therefore omits. */
      known: list(unsigned()),
    }),
    struct({
      appliedIndex,
      path: name,
      /** The root, and the directories above it. A change of any of them ends the grant. */
      chain: list(fileStatus),
      /** The mount that has the objects. It differs from the root's for a mounted generation. */
      origin: mountId,
      blockSizeBytes: unsigned(),
      /** Whether fingerprints are ETags. */
      hasEtags: boolean,
      /** As in `fileLayout`. */
      cache: optional(boolean),
      promote: optional(boolean),
      /** Whether the caller may read a generation that `hasPrivate`. */
      seesPrivate: boolean,
      /** How long a replaced generation stays after the last `useGenerations`. */
      graceMs: unsigned(),
      /** The `first` of the current generation. Absent until there is one that the caller may read. */
      current: optional(inodeId),
      /** The generation of `inode`, or the current one for the root. */
      generation: optional(generation),
      parts: optional(indexParts),
      token: optional(blockToken),
      /** Why the last build has failed, or why the running one makes no progress. */
      error: optional(text),
      /** Whether `describeIndexed` has anything to tell, and whether every status should include that. */
      attributes: fieldSince(18, word("stored", "shown")),
      /** Whether to read the public copies of files (security/public-copies.ts). */
      hasPublicCopies: fieldSince(18, boolean),
      /** Unseals the fingerprints (security/sealed-rows.ts). Only for a caller who may read all files. */
      rowKey: fieldSince(18, text),
      /** The `first` of each generation that the caller may read. */
      readable: fieldSince(18, list(inodeId)),
      clusterVersion: fieldSince(18, unsigned()),
    }),
  ),
  /** Lists the generations of a data set, the current one last, and reports on its builds. */
  generations: method(
    "generations",
    struct({ root: inodeId, caller: optionalCaller, withUsers: boolean }),
    struct({
      generations: list(generation),
      /** The number of syncs that were requested, and the number that have ended. */
      requested: unsigned(),
      ended: unsigned(),
      /** The files that the running build has indexed, and why it makes no progress. */
      build: optional(struct({ files: unsigned(), error: optional(text) })),
      /** Why the last build has failed. */
      error: optional(text),
      /** With `withUsers`: for each generation that recorded runs have read, one of them. */
      runs: list(struct({ first: inodeId, lineage: lineageId })),
      /** Only for an administrator. */
      readers: fieldSince(18, list(generationReader)),
      /** Whether a rollback is in force, which the next sync would end. */
      isRolledBack: fieldSince(18, boolean),
    }),
  ),
  /** Keeps the generations with these first inode ids for another grace period. */
  useGenerations: method(
    "useGenerations",
    struct({ firsts: list(inodeId), by: fieldSince(18, useReport) }),
    struct({}),
  ),
  /** Has a worker verify a part that a client could not read, and starts a repair if it is damaged. */
  checkIndex: method(
    "checkIndex",
    struct({ first: inodeId, part: text }),
    struct({ isDamaged: boolean }),
  ),
  /** Asks the workers what they cache of files of data sets. It reveals only what `layouts` name. */
  locateIndexed: method(
    "locateIndexed",
    struct({ layouts: list(fileLayout) }),
    struct({ layouts: list(fileLayout) }),
  ),
  /** Has a worker ask the UFS for the attributes of rows of a generation. */
  describeIndexed: method(
    "describeIndexed",
    struct({
      first: inodeId,
      positions: list(unsigned()),
      /** Asks to read the first row. It is the inode id of its block file, whose owner may know its rights. */
      toRead: optional(inodeId),
      caller: optionalCaller,
    }),
    struct({
      /** Absent where the UFS no longer has the entry. */
      entries: list(optional(storedEntry)),
      /** With `toRead`, if the caller may: a token for the object's plain block file. */
      token: optional(blockToken),
      mayRead: boolean,
    }),
  ),
  /** Returns the index of the generation that has an inode id, for a worker. */
  generationParts: method(
    "generationParts",
    struct({ inode: inodeId, known: list(unsigned()) }),
    struct({
      origin: mountId,
      generation,
      parts: optional(indexParts),
      hasPublicCopies: fieldSince(18, boolean),
    }),
  ),
};

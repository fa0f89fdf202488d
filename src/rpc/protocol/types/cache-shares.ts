/**
 * Wire types for shares of the cache. A *share* is a directory with the policy `cacheShare`. Its
 * limits apply to the whole cluster, and the leader divides them into an *allotment* for each worker.
 */
import {
  boolean,
  type Infer,
  list,
  name,
  optional,
  struct,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import { mountId } from "../ids.ts";

/** The inode id of a share's directory, or `noShare`. */
export type ShareId = number;
/** Stands for the data outside all shares, and for the parent of a share that is not nested. */
export const noShare: ShareId = 0;
/** On a worker: stands for block files whose share it has yet to learn. */
export const unknownShare: ShareId = -1;

/** Each share has a part in every heartbeat, and a label in the metrics. */
export const maxShares = 500;

/** The limits of a share. They include every replica, and the shares that are nested in it. */
export const cacheShare = struct({
  /** Other data does not displace this much of it. */
  minBytes: optional(unsigned()),
  maxBytes: optional(unsigned()),
});
export type CacheShare = Infer<typeof cacheShare>;

const useFields = {
  /** Includes pinned and dirty data, but no second copies. */
  bytes: unsigned(),
  pinnedBytes: unsigned(),
  dirtyBytes: unsigned(),
  /** Second copies. They get what the others leave of a maximum, and no minimum protects them. */
  copyBytes: unsigned(),
};

/** What a worker stores of a share, without the nested ones. */
export const shareReport = struct({
  id: unsigned(),
  ...useFields,
  /** Since the worker started. */
  evictedBytes: unsigned(),
});
export type ShareReport = Infer<typeof shareReport>;
export type ShareUse = Pick<ShareReport, keyof typeof useFields>;

/** The kinds of use that a maximum limits. */
export const limitedUses = ["copyBytes", "bytes", "pinnedBytes"] as const;
export type LimitedUse = (typeof limitedUses)[number];

/** One worker's part of a share's limits. */
const allotment = struct({
  id: unsigned(),
  parent: unsigned(),
  minBytes: unsigned(),
  max: optional(
    struct({
      /** The worker admits no data beyond these three. */
      bytes: unsigned(),
      pinnedBytes: unsigned(),
      copyBytes: unsigned(),
      /**
       * The limits that the cluster exceeds, down to which the worker evicts. It does not for the
       * others, which may only predate its latest data.
       */
      exceeded: list(word(...limitedUses)),
      /** What one load may bring. Unlike `bytes`, this never adds up to more than the maximum. */
      loadBytes: unsigned(),
      /** What loads may add to `bytes`: the rest of the share's free space, which the leader counts out. */
      spareBytes: unsigned(),
    }),
  ),
});
export type Allotment = Infer<typeof allotment>;

/** Says which share has the UFS objects below a directory, unless a deeper root says otherwise. */
const shareRoot = struct({ mountId, path: name, share: unsigned() });
export type ShareRoot = Infer<typeof shareRoot>;

/** All that a worker needs to enforce shares. */
export const shareTable = struct({
  /** A parent comes before its children. */
  allotments: list(allotment),
  roots: list(shareRoot),
  /** Mounts with queued renames, in which an object's path may not tell its share. */
  renaming: list(mountId),
});
export type ShareTable = Infer<typeof shareTable>;

/** A share as users see it. The figures include nested shares, on all live workers. */
export const shareInfo = struct({
  id: unsigned(),
  /** Absent if the directory is in the trash, or being removed. */
  path: optional(name),
  limits: cacheShare,
  /** The minimum in effect. It is lower if the minimums do not fit, and covers those of nested shares. */
  reservedBytes: unsigned(),
  isOvercommitted: boolean,
  /** Includes second copies. */
  usedBytes: unsigned(),
  pinnedBytes: unsigned(),
  dirtyBytes: unsigned(),
  evictedBytes: unsigned(),
});
export type ShareInfo = Infer<typeof shareInfo>;

/** Policies for a file or subtree, as set by `weir policy`. */
import { fieldSince, wordsSince } from "../../lib/codec/additions.ts";
import type { InodeId } from "../../lib/ids.ts";
import {
  appended,
  boolean,
  type Infer,
  list,
  name,
  optional,
  signed,
  struct,
  text,
  unsigned,
  word,
} from "../../lib/codec/schema.ts";
import { cacheShare } from "./types/cache-shares.ts";
import { medium } from "./types/workers.ts";
import { quota, writeType } from "./namespace.ts";

/** Action on TTL expiry: `free` evicts cached replicas; `delete` also removes the UFS file. */
export const ttlAction = word("free", "delete");

/** Whether reads cache UFS data. `CACHE_PROMOTE` also moves it to the fastest tier. */
export const readType = word("CACHE", "NO_CACHE", "CACHE_PROMOTE");
export type ReadType = Infer<typeof readType>;

/**
 * Set if an owner who is not the superuser has set the policy. It then applies only within a share of the
 * cache that has a maximum. The masters ignore the value in a command.
 */
const needsShare = fieldSince(18, boolean);

export const pin = struct({
  medium: appended(medium),
  /** Set if symbolic links in pinned trees lead here; see inode-rules/pin-sources.ts. */
  sources: fieldSince(18, list(unsigned<InodeId>())),
  needsShare,
});
export type Pin = Infer<typeof pin>;

/**
 * The policy set on one inode. A quota or a share limits the whole subtree. Every other key is
 * inherited, and the nearest value wins.
 */
export const pathPolicy = struct({
  /** Keeps at least one replica and prevents eviction, optionally in a given medium. */
  pin: optional(pin),
  /** Time to live, counted from the last change or move. Backdating mtime does not shorten it. */
  ttl: optional(struct({ seconds: unsigned(), action: ttlAction })),
  /** Bounds on the number of workers that cache a file. */
  replication: optional(struct({ min: unsigned(), max: optional(unsigned()), needsShare })),
  /** Default write type for new files. */
  writeType: optional(writeType),
  /** Default read type. */
  readType: optional(readType),
  /** Default number of replicas for unpersisted data. */
  writeReplicas: optional(unsigned()),
  /** Maximum age of cached UFS metadata; -1 disables revalidation. */
  syncIntervalMs: optional(signed),
  /**
   * Overrides for new inodes: their owner, permission bits to add (`mode`), and permission bits to
   * remove afterwards (`umask`).
   */
  owner: optional(
    struct({
      uid: optional(unsigned()),
      gid: optional(unsigned()),
      mode: optional(unsigned()),
      umask: optional(unsigned()),
    }),
  ),
  quota: optional(quota),
  /** Whether, by default, a write fails if it gets fewer replicas than requested. */
  strictWriteReplicas: appended(boolean),
  /** Content, names and attributes cannot be changed through Weir. True or absent. */
  immutable: appended(boolean),
  /** For how long the trash keeps deleted files. 0 turns an inherited trash off. */
  trashSeconds: appended(unsigned()),
  /** Globs for further file names that are commit markers (lib/commit-markers.ts). */
  commitMarkers: appended(list(text)),
  cacheShare: fieldSince(18, cacheShare),
});
export type PathPolicy = Infer<typeof pathPolicy>;

const keysOf17 = [
  "pin",
  "ttl",
  "replication",
  "writeType",
  "readType",
  "writeReplicas",
  "syncIntervalMs",
  "owner",
  "quota",
  "strictWriteReplicas",
  "immutable",
  "trashSeconds",
  "commitMarkers",
] as const satisfies readonly (keyof PathPolicy)[];

/**
 * All policy keys. Inodes store a bit mask in which each key's bit is its index in this list, so
 * add new keys only at the end.
 */
export const policyKeys = [...keysOf17, "cacheShare"] as const;
export const policyKey = wordsSince(18, word(...keysOf17), "cacheShare");
export type PolicyKey = Infer<typeof policyKey>;

export const noPolicy: PathPolicy = {
  pin: undefined,
  ttl: undefined,
  replication: undefined,
  writeType: undefined,
  readType: undefined,
  writeReplicas: undefined,
  syncIntervalMs: undefined,
  owner: undefined,
  quota: undefined,
};

/** Says where policies are set. */
export const policySources = list(
  struct({ key: policyKey, inode: unsigned<InodeId>(), path: name }),
);
export type PolicySources = Infer<typeof policySources>;

/** The policy in effect for a path, including inherited settings, and where each one was set. */
export const effectivePolicy = struct({
  policy: pathPolicy,
  sources: policySources,
});
export type EffectivePolicy = Infer<typeof effectivePolicy>;

/** What is asked of a file, or of a directory and all below it: values of `weir path`. */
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
  unsigned,
  word,
} from "../../lib/codec/schema.ts";
import { medium, quota, writeType } from "./namespace.ts";

/**
 * What becomes of a file when its time to live is over: `free` drops the cached copies of what
 * its store has, `delete` removes it, in its store too.
 */
export const ttlAction = word("free", "delete");

/** Whether workers keep what a read fetches from a store; `CACHE_PROMOTE`: they have what is read lie in their fastest tier. */
export const readType = word("CACHE", "NO_CACHE", "CACHE_PROMOTE");
export type ReadType = Infer<typeof readType>;

export const pin = struct({ medium: appended(medium) });
export type Pin = Infer<typeof pin>;

/**
 * Keys that are absent are not said here. A quota holds for all below the directory that has it; every other key is
 * inherited by what is below, where the nearest value wins.
 */
export const pathPolicy = struct({
  /** Copies in the tiers are not evicted, and there is one at least; with a medium they lie in tiers of that. */
  pin: optional(pin),
  /** Counted from when a file was last changed, attributes included, or came to where it is, whatever its mtime says. */
  ttl: optional(struct({ seconds: unsigned(), action: ttlAction })),
  /** How many workers have a file's bytes in their tiers. */
  replication: optional(struct({ min: unsigned(), max: optional(unsigned()) })),
  /** Of files that are made without saying one. */
  writeType: optional(writeType),
  /** Of files that are read without saying one. */
  readType: optional(readType),
  /** Copies of what is not persisted yet, of files that are written without saying how many. */
  writeReplicas: optional(unsigned()),
  /** How old what is known of a store may be, in milliseconds; -1: it is never asked again. */
  syncIntervalMs: optional(signed),
  /** Of what is made below: whom it belongs to, and bits that its mode has (`mode`) or lacks (`umask`, which wins). */
  owner: optional(
    struct({
      uid: optional(unsigned()),
      gid: optional(unsigned()),
      mode: optional(unsigned()),
      umask: optional(unsigned()),
    }),
  ),
  quota: optional(quota),
  /** Whether a write fails rather than end with fewer copies than asked for, of files that are written without saying so. */
  strictWriteReplicas: appended(boolean),
  /** Content, names and attributes cannot be changed through Weir. True or absent. */
  immutable: appended(boolean),
});
export type PathPolicy = Infer<typeof pathPolicy>;

/** In the order of their bits in an inode: new ones come last. */
export const policyKeys = [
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
] as const satisfies readonly (keyof PathPolicy)[];
export const policyKey = word(...policyKeys);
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

/** A policy that holds somewhere, with where each of its values is said. */
export const effectivePolicy = struct({
  policy: pathPolicy,
  sources: list(struct({ key: policyKey, inode: unsigned<InodeId>(), path: name })),
});
export type EffectivePolicy = Infer<typeof effectivePolicy>;

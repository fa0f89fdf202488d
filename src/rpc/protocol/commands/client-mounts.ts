/** The client commands for mounts, their data sets and their data policies. */
import type { MountId, WritebackOpId } from "../../../lib/ids.ts";
import { variantSince } from "../../../lib/codec/additions.ts";
import {
  appended,
  boolean,
  list,
  name,
  optional,
  struct,
  text,
  textMap,
  unsigned,
} from "../../../lib/codec/schema.ts";
import { localDisks } from "../disks.ts";
import { inodeId as inode } from "../ids.ts";
import { migration } from "../types/tree-ops.ts";
import { mountLayer } from "../types/mounts.ts";
import { rights } from "../acls.ts";
import { returning } from "../command-result.ts";
import { indexSource } from "../data-sets.ts";

export const mountCommands = {
  mount: returning(["status", "mount"], {
    parent: inode,
    name,
    uri: text,
    readOnly: boolean,
    options: textMap,
    /** If false, only the owner and the superuser have access. By default file modes decide. */
    shared: appended(boolean),
    /** Owner of an unshared mount. Default: the superuser. */
    owner: appended(struct({ uid: unsigned(), gid: unsigned() })),
    /** Allows overlap with another mount's UFS. Neither mount sees the other's changes. */
    overlap: appended(boolean),
    /** Layers of a union mount, in priority order. If set, `uri` and `options` are ignored. */
    layers: appended(list(mountLayer)),
    /** Name of the layer that receives writes. If absent, no layer is writable. */
    writeLayer: appended(text),
    /** Set by the leader: the rights of the UFS's root, if it stores any. */
    rootRights: appended(rights),
    /** The new local disks that the check of the UFS found. Set by the leader. */
    disks: appended(localDisks),
    /** Makes the mount a data set, which only an explicit sync changes. Needs `readOnly`. */
    immutable: appended(boolean),
    /** Where a data set's objects are named. Default: the whole UFS is listed. */
    source: appended(indexSource),
    /** Shows the generation with this `first` of another data set. The UFS fields are then ignored. */
    generation: appended(unsigned()),
  }),
  /**
   * Removes a mount. Fails if it has unpersisted data, unless `force` lists the write-back
   * operations to discard (at most 1,000). If operations remain, the mount stays and the result's
   * `count` is their number.
   */
  unmount: returning(["count"], {
    parent: inode,
    name,
    force: appended(list(unsigned<WritebackOpId>())),
  }),
  /** Builds the next generation of a data set. Without `source` and `listsAll`, its source stays. */
  syncDataSet: { mount: unsigned<MountId>(), source: optional(indexSource), listsAll: boolean },
  /** Gives a generation a name, which keeps it, or removes its name. */
  nameGeneration: { mount: unsigned<MountId>(), number: unsigned(), name: optional(text) },
  /** Makes an earlier generation the current one again. */
  rollBackDataSet: variantSince(18, { mount: unsigned<MountId>(), number: unsigned() }),
  /** Leaves a replaced generation to the data set's creator and administrators. */
  closeGeneration: variantSince(18, { mount: unsigned<MountId>(), number: unsigned() }),
  /** Updates a mount's settings, also for queued write-back. `unset` removes options. */
  updateMount: returning(["status", "treeOp?"], {
    mount: unsigned<MountId>(),
    set: textMap,
    unset: list(text),
    readOnly: optional(boolean),
    shared: optional(boolean),
    overlap: optional(boolean),
    /** Forgets the recorded local disks, in favor of those that are there now. */
    acceptDisks: appended(boolean),
    /** The new local disks that the check of the UFS found. Set by the leader. */
    disks: appended(localDisks),
    /** All layers in their new order. An existing layer keeps the fields that are omitted. */
    layers: appended(
      list(
        struct({
          name: text,
          uri: optional(text),
          readOnly: optional(boolean),
          set: textMap,
          unset: list(text),
        }),
      ),
    ),
    immutable: appended(boolean),
    /** The user for whom the mount becomes a private data set. Default: the superuser. */
    owner: appended(struct({ uid: unsigned(), gid: unsigned() })),
  }),
  /** Creates or updates a data policy and restarts its schedule. */
  setDataPolicy: returning(["policy"], {
    name: text,
    inode,
    migration,
    everyMs: optional(unsigned()),
  }),
  /** Deletes a data policy and cancels its current run. */
  deleteDataPolicy: { name: text },
  /**
   * Runs a data policy now, optionally as a dry run. `bytesPerSecond` overrides the policy's rate
   * limit.
   */
  runDataPolicy: returning(["treeOp"], {
    name: text,
    isDryRun: boolean,
    bytesPerSecond: appended(unsigned()),
  }),

  /**
   * Recomputes the stored height of a directory (the depth of the tree below it) from its
   * subdirectories. Fails with `Stale` unless `below` lists all of them.
   */
  lowerHeight: returning(["isLower"], { directory: inode, below: list(inode) }),
} as const;

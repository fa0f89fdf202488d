/** The master's RPC methods for directory trees: usage, caching, policies and problems. */
import { fieldSince, openWord } from "../../../lib/codec/additions.ts";
import type { WorkerId } from "../../../lib/ids.ts";
import {
  appended,
  boolean,
  list,
  name,
  optional,
  signed,
  struct,
  text,
  unsigned,
} from "../../../lib/codec/schema.ts";
import { conflictInfo } from "../conflicts.ts";
import { inodeId as inode, workerId } from "../ids.ts";
import { problem } from "../problems.ts";
import { method } from "../../tcp/method.ts";
import { cacheState, fileReplicas, inodeUsage } from "../namespace.ts";
import { dataPolicyInfo, treeOpInfo } from "../types/tree-ops.ts";
import { shareInfo } from "../types/cache-shares.ts";
import { fileLayout } from "../types/layouts.ts";
import { medium } from "../types/workers.ts";
import { blockToken } from "../../../security/block-tokens.ts";
import { effectivePolicy, pathPolicy, policySources } from "../path-policy.ts";
import { consistency, appliedIndex, holder, nothing, optionalCaller } from "./fields.ts";

/** `read` reads a file or lists a directory, and `create` adds a file to a directory. */
export const fileActions = ["read", "create", "load", "free", "persist", "pin", "unpin"] as const;
export type FileAction = (typeof fileActions)[number];

export const pathMethods = {
  /**
   * Lists the running and recent background jobs over directory trees that the caller may see,
   * oldest first.
   */
  treeOps: method(
    "treeOps",
    struct({ caller: optionalCaller }),
    struct({
      appliedIndex,
      treeOps: list(treeOpInfo),
      /** Apart from the others, because a client of format 17 cannot decode them. */
      restores: fieldSince(18, list(treeOpInfo)),
    }),
  ),
  /** Lists the data policies, each with the outcome of its latest run. Superuser only. */
  dataPolicies: method(
    "dataPolicies",
    struct({ caller: optionalCaller }),
    struct({ appliedIndex, policies: list(dataPolicyInfo) }),
  ),

  /** Returns the usage of each file or subtree, omitting inodes that do not exist. */
  usageOf: method(
    "usageOf",
    struct({ inodes: list(inode), consistency, caller: optionalCaller }),
    struct({ appliedIndex, usages: list(inodeUsage) }),
  ),
  /**
   * Caches files on their owners, in the zone of the first of `workers`. Returns those that were
   * read from the UFS, in order. Skips files that fail or have `NO_CACHE`.
   */
  prefetch: method(
    "prefetch",
    struct({
      workers: list(unsigned<WorkerId>()),
      caller: optionalCaller,
      holder,
      /** Up to `maxBulkLoadFiles` small files of a directory. */
      files: appended(struct({ directory: inode, inodes: list(inode) })),
      /**
       * The next few partitions, after the file `after`, of the data set that contains `samples`.
       * They total at most `maxBytes`. The client has read `reads` partitions of `readBytes` in all,
       * and has yet to read `unreadBytes` of those that it prefetched.
       */
      partitions: appended(
        struct({
          samples: list(inode),
          reads: unsigned(),
          readBytes: unsigned(),
          unreadBytes: unsigned(),
          after: inode,
          maxBytes: unsigned(),
        }),
      ),
    }),
    struct({
      loaded: list(struct({ inode, size: unsigned() })),
      /** Most of the uncached files were not loaded, usually because the workers are full. */
      isDeclined: boolean,
      /** The next partition exceeds `maxBytes` or the client's credit. */
      isLimited: boolean,
      /** For `files`: those that the caller may read, as in `list`. */
      located: appended(
        struct({ appliedIndex, layouts: list(fileLayout), token: optional(blockToken) }),
      ),
    }),
  ),
  /** Returns the cache state of up to 500 inodes, omitting those that do not exist. */
  cacheStates: method(
    "cacheStates",
    struct({ inodes: list(inode) }),
    struct({ states: list(cacheState) }),
  ),
  /**
   * Sums the cached bytes of one page of a directory's files, without contacting the UFS. If there
   * are more entries, `next` is the `after` of the next page. A missing directory counts as empty.
   */
  cacheUsage: method(
    "cacheUsage",
    struct({ directory: inode, after: optional(name) }),
    struct({
      bytes: unsigned(),
      cachedBytes: unsigned(),
      workers: list(struct({ worker: workerId, bytes: unsigned() })),
      subdirectories: list(inode),
      /** False if the directory has not been listed from the UFS yet. */
      loaded: boolean,
      next: optional(name),
    }),
  ),
  /** Returns an inode's own policy and its effective policy after inheritance. */
  policyOf: method(
    "policyOf",
    struct({ inode, consistency, caller: optionalCaller }),
    struct({
      appliedIndex,
      own: pathPolicy,
      effective: effectivePolicy,
      /** Present only for non-empty files. */
      replicas: appended(fileReplicas),
      /** The reason why the UFS rejects the file, if it does. */
      refusal: appended(text),
      /** Where `cacheShare` is set. Older clients would fail on that key in `effective.sources`. */
      shareSource: fieldSince(18, struct({ inode, path: name })),
      /** The owners' policies that would apply within a share of the cache. */
      inactive: fieldSince(18, policySources),
    }),
  ),
  /** Lists the actions on a file or directory that the masters would accept from the caller now. */
  allowedActions: method(
    "allowedActions",
    struct({ inode, caller: optionalCaller }),
    struct({ actions: list(openWord(...fileActions)) }),
  ),
  /** Lists the conditions that need an operator. Only the leader answers. */
  problems: method(
    "problems",
    struct({
      caller: optionalCaller,
      /** First test every UFS from every worker. Ignored unless the caller is an admin. */
      thorough: appended(boolean),
    }),
    struct({ problems: list(problem) }),
  ),
  /** Lists the problems of the called master's own disk and CPU. Needs no leader. */
  ownProblems: method("ownProblems", nothing, struct({ problems: list(problem) })),
  /** Lists one page of conflicts between write-back and external UFS changes. Superuser only. */
  conflicts: method(
    "conflicts",
    struct({ after: optional(name), caller: optionalCaller }),
    struct({ conflicts: list(conflictInfo), next: optional(name) }),
  ),
  /** Counts known under-replicated files. The superuser also gets details of up to `limit`. */
  underReplicatedPaths: method(
    "underReplicatedPaths",
    struct({ limit: unsigned(), caller: optionalCaller }),
    struct({
      count: unsigned(),
      files: list(struct({ path: name, replicas: fileReplicas, reason: text })),
    }),
  ),
  /**
   * Reports whether the wall clock is reliable enough to expire files by TTL. `driftMs` is how much
   * further it has advanced than the cluster's monotonic time since the two were last aligned.
   */
  ttlClock: method(
    "ttlClock",
    nothing,
    struct({ trusted: boolean, driftMs: signed, toleranceMs: unsigned() }),
  ),
  /**
   * Returns which of `inodes` must not be evicted, because they are pinned or have only their
   * minimum number of replicas. With `hasChanged`, the worker has created or deleted replicas of
   * these files, and the leader checks their replica counts.
   */
  pinned: method(
    "pinned",
    struct({ inodes: list(inode), worker: workerId, hasChanged: boolean }),
    struct({
      pinned: list(inode),
      /** The required medium, if any, for each entry of `pinned`. */
      media: list(optional(medium)),
      /** The share of the cache of each of `inodes`. Absent if there are no shares. */
      shares: fieldSince(18, list(unsigned())),
    }),
  ),
  /** Lists the shares of the cache whose paths the caller may know. Only the leader answers. */
  cacheShares: method(
    "cacheShares",
    struct({ caller: optionalCaller }),
    struct({ shares: list(shareInfo) }),
  ),
  /** Inodes that have a policy of their own, in the order of their ids. */
  policies: method(
    "policies",
    struct({ after: optional(inode), limit: unsigned(), caller: optionalCaller }),
    struct({
      appliedIndex,
      policies: list(struct({ inode, path: name, policy: pathPolicy })),
      more: boolean,
    }),
  ),
};

/** State shared by the fsck passes. Pure. */
import type { InodeId, MountId, SessionId, TreeOpId, WorkerId, WriteId } from "../../lib/ids.ts";
import { decode, type Schema } from "../../lib/codec/schema.ts";
import type { Usage } from "../../rpc/protocol/namespace.ts";
import type { Mount, Tree } from "../state/core/model.ts";
import type { FactSet } from "./fact-set.ts";
import type { Found } from "./finding.ts";
import type { Relation } from "./relation.ts";

/** Contents of the small tables, which are read first and held in memory. */
export interface SmallTables {
  blockSizeBytes: number;
  readonly mounts: Map<MountId, Mount>;
  /** The root directory of each mount. */
  readonly mountRoots: Set<InodeId>;
  /**
   * Directories that legitimately have no parent: those hidden by a mount, and those that contain
   * retained files or a job's unpublished outputs.
   */
  readonly covered: Set<InodeId>;
  readonly workers: Set<WorkerId>;
  /** Workers in state `live`. */
  readonly live: Set<WorkerId>;
  /** Ids of the background operations on directory trees, as listed in the metastore. */
  treeOps: readonly TreeOpId[];
  /** Number of queued file migrations per tree operation. */
  readonly filesInTransit: Map<TreeOpId, number>;
  tree: Tree | undefined;
  /** The keys of the open multipart uploads, and of the leases on their parts. */
  readonly uploadKeys: Set<string>;
}

export interface CheckContext {
  /** Log index of the state being checked. */
  readonly index: number;
  readonly tables: SmallTables;
  /**
   * Checks that indexes match the primary records. Each index row is counted as +1 and each record
   * that needs such a row as -1, so any nonzero total is an inconsistency.
   */
  readonly relation: Relation;
  /**
   * Summaries of the rows read so far (see `facts`). Rows that are read later look here to check
   * that the records they refer to exist.
   */
  known: FactSet;
  /**
   * The garbage collection queue may not fit in memory, so it is checked in `parts` passes. The
   * current pass covers the inodes whose id modulo `parts` equals `part`.
   */
  parts: number;
  part: number;
  /**
   * Purpose of the current pass. `check` runs all checks. `garbage` checks only the next part of
   * the garbage collection queue. `collect` finds the rows behind mismatches detected earlier.
   */
  mode: "check" | "garbage" | "collect";
  /** Reports a finding. Ignored in mode `collect`, which would repeat earlier findings. */
  report(found: Found): void;
}

/** Decodes a row. On failure, reports a finding and returns undefined. */
export function recordOf<T>(
  context: CheckContext,
  schema: Schema<T>,
  key: string,
  value: Uint8Array,
): T | undefined {
  try {
    return decode(schema, value, "row");
  } catch (thrown) {
    context.report({
      check: "row",
      subject: `row ${formatKey(key)}`,
      is: thrown instanceof Error ? thrown.message : String(thrown),
      wanted: "a valid record in the current format",
    });
    return undefined;
  }
}

/** Formats a key for display, escaping non-printable bytes. */
export function formatKey(key: string): string {
  const shown = key.replace(/[^!-~]|\\/g, (char) => {
    return `\\x${char.charCodeAt(0).toString(16).padStart(2, "0")}`;
  });
  return `"${shown}"`;
}

/**
 * Builds the strings ("facts") with which fsck cross-checks tables. Two rows that must agree, such
 * as a directory entry and its inode, each produce the same string. Fields are separated by NUL,
 * with the kind first and any file name last.
 */
export const facts = {
  /**
   * States that directory `parent` has an entry `name` for inode `child`. `mount` is the child's
   * mount, or 0 where it may differ from the parent's and must not be compared.
   */
  name: (child: InodeId, parent: InodeId, kind: string, mount: MountId | 0, name: string) =>
    `name\0${child}\0${parent}\0${kind}\0${mount}\0${name}`,
  dirty: (worker: WorkerId, inode: InodeId, writeId: WriteId) =>
    `dirty\0${inode}\0${worker}\0${writeId}`,
  /** States that a block file is under-replicated: only `writeReplicas` workers retain it. */
  short: (writeReplicas: number, inode: InodeId, writeId: WriteId) =>
    `short\0${inode}\0${writeReplicas}\0${writeId}`,
  staging: (inode: InodeId, writeId: WriteId, path: string) =>
    `staging\0${inode}\0${writeId}\0${path}`,
  lease: (session: SessionId, inode: InodeId) => `lease\0${inode}\0${session}`,
  draft: (session: SessionId, inode: InodeId) => `draft\0${inode}\0${session}`,
  /**
   * States that a session holds or waits for a lock on the inode. `lockWait` is counted once for
   * each lock that the session waits for.
   */
  locker: (session: SessionId, inode: InodeId) => `locker\0${inode}\0${session}`,
  lockWait: (session: SessionId, inode: InodeId) => `lockWait\0${inode}\0${session}`,
  /**
   * Names a counter that checks one usage total of a directory, such as its bytes. The stored total
   * and the children's usage are added with opposite signs, so the result must be zero.
   */
  usage: (directory: InodeId, part: keyof Usage) => `usage\0${directory}\0${part}`,
  /**
   * Names a counter that checks one stored total of a job's output directory against the
   * directory's files. As with `usage`, the counter must end at zero.
   */
  outputTotal: (root: InodeId, total: string) => `outputTotal\0${root}\0${total}`,
  /**
   * Builds the string that cross-checks a job's stored code file: its content must exist, and its
   * reference count must equal the number of jobs that use it.
   */
  code: (id: string, part: "content" | "references") => `code\0${id}\0${part}`,
  multipart: (subject: string) => `multipart\0${subject}`,
  retention: (subject: string) => `retention\0${subject}`,
  /** States that the trash has an item for the inode, from the deletion at log position `id`. */
  trashed: (inode: InodeId, id: number) => `trashed\0${inode}\0${id}`,
  hold: (inode: InodeId) => `hold\0${inode}`,
  garbage: (inode: InodeId, writeId: WriteId) => `garbage\0${inode}\0${writeId}`,
  /**
   * States that a deleted name is hidden by a tombstone until write-back removes it from the UFS.
   * `tombstoneOf` also identifies that write-back operation.
   */
  tombstone: (directory: InodeId, name: string) => `tombstone\0${directory}\0${name}`,
  tombstoneOf: (op: number, directory: InodeId, name: string) =>
    `tombstoneOf\0${op}\0${directory}\0${name}`,
  /**
   * States that write-back has yet to create the name in the UFS. `arrivalOf` also identifies the
   * write-back operation that will do so.
   */
  arrival: (directory: InodeId, name: string) => `arrival\0${directory}\0${name}`,
  arrivalOf: (op: number, directory: InodeId, name: string) =>
    `arrivalOf\0${op}\0${directory}\0${name}`,
  /** States that the write-back operation `op` is queued for the inode. */
  op: (op: number, inode: InodeId) => `op\0${op}\0${inode}`,
  /**
   * Cross-checks the index of queued UFS moves. `queuedMove` states that a write-back operation
   * needs the index row `key`, and `indexedMove` that the row exists.
   */
  queuedMove: (key: string) => `queuedMove\0${key}`,
  indexedMove: (key: string) => `indexedMove\0${key}`,
  lineage: (lineage: number) => `lineage\0${lineage}`,
  /** States that a recorded lineage job reads the inode as an input. */
  reader: (inode: InodeId) => `reader\0${inode}`,
};

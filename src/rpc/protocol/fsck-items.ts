/** Wire types for the progress and findings of the metadata consistency check (fsck). */
import type { InodeId } from "../../lib/ids.ts";
import {
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  union,
  unsigned,
} from "../../lib/codec/schema.ts";
import { openWord } from "../../lib/codec/additions.ts";

/**
 * The available checks:
 * - `row`: every row decodes and has an existing owner, and the rows match the state hash;
 * - `names`: directory entries match the inodes' back references;
 * - `links`: `nlink` and `childCount`;
 * - `tree`: every directory is reachable from the root;
 * - `content`: extent order, bounds and count, and block file references;
 * - `holders`: the holders listed in block files match the per-worker rows;
 * - `leases`, `holds`: write leases and holds on unlinked files belong to existing sessions;
 * - `garbage`: unreferenced data is queued for garbage collection;
 * - `writeback`: queued operations agree with their tombstones and inodes;
 * - `attributes`: extended attributes and ACLs agree with their inodes;
 * - `usage`: directory totals match their subtrees (modulo 4 GiB);
 * - `policies`: path policies agree with their inodes and their counter;
 * - `operations`: tree operations and their pending directories;
 * - `mounts`, `lineages`, `counters`: those tables, counts and next ids;
 * - `lost`: file data that is neither on a live worker nor in a UFS;
 * - `orphan`: unreferenced replicas on workers, which only waste space.
 */
export const checkName = openWord(
  "row",
  "names",
  "links",
  "tree",
  "content",
  "holders",
  "leases",
  "holds",
  "garbage",
  "writeback",
  "attributes",
  "usage",
  "policies",
  "operations",
  "mounts",
  "lineages",
  "counters",
  "lost",
  "orphan",
);
export type CheckName = Infer<typeof checkName>;

export const finding = struct({
  check: checkName,
  /** The affected inode, if any. */
  inode: optional(unsigned<InodeId>()),
  /** A path to the inode, if it is reachable. */
  path: optional(name),
  /** Human-readable description of the affected item. */
  subject: text,
  is: text,
  wanted: text,
  hint: text,
});
export type Finding = Infer<typeof finding>;

/** An item of the fsck stream. `rows` counts row reads, including repeated ones. */
export const fsckItem = union({
  progress: { inodes: unsigned(), totalInodes: unsigned() },
  end: {
    /** The master that ran the check, and the log index of the checked state. */
    master: text,
    index: unsigned(),
    rows: unsigned(),
    inodes: unsigned(),
    /** Total number of findings; `findings` lists only the first ones. */
    found: unsigned(),
    findings: list(finding),
  },
});
export type FsckItem = Infer<typeof fsckItem>;
export type FsckEnd = Omit<Extract<FsckItem, { kind: "end" }>, "kind">;
export type FsckProgress = Omit<Extract<FsckItem, { kind: "progress" }>, "kind">;

/** Wire types of data sets, whose files are in an index instead of the masters' rows. */
import { fieldSince, variantSince } from "../../lib/codec/additions.ts";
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
  union,
  unsigned,
  word,
} from "../../lib/codec/schema.ts";
import { encodedAcls } from "./acls.ts";
import { inodeId, mountId } from "./ids.ts";

/** Sums over consecutive rows of an index. */
export const totalsFields = {
  rows: unsigned(),
  /** The rows that are not directories, and their total size. */
  files: unsigned(),
  bytes: unsigned(),
  /** The symbolic links with ".." in their targets. No other can lead to a file outside its directory. */
  upLinks: unsigned(),
  /** The sum of the rows' hashes, modulo 2^48. It does not depend on how the rows are divided. */
  digest: unsigned(),
};
const totals = struct(totalsFields);
export type Totals = Infer<typeof totals>;

export const spanFields = { firstKey: name, ...totalsFields };
const span = struct(spanFields);
export type Span = Infer<typeof span>;

/** A file of an index, in the root mount's UFS (data-sets/part.ts). */
export const indexPart = struct({
  ...spanFields,
  lastKey: name,
  path: name,
  fingerprint: text,
  size: unsigned(),
  /** See security/object-ids.ts. */
  id: text,
  footerOffset: unsigned(),
  /**
   * Where objects store their rights, the sum of their times modulo 2^48, and else 0. A chmod changes
   * nothing else that a listing shows. Absent if the build has not looked for links and private directories.
   */
  writtenSum: fieldSince(18, unsigned()),
});
export type IndexPart = Infer<typeof indexPart>;
export const indexParts = list(indexPart);

/** A file that tells which objects a data set has: a list of paths, or an S3 Inventory's manifest. */
export const indexSource = struct({ kind: word("list", "inventory"), uri: text });
export type IndexSource = Infer<typeof indexSource>;

/** A piece of a build that one task begins. */
export const indexWork = union({
  /** The keys in (after, upTo]. Both bounds are keys that exist, or else "" and absent. */
  range: { after: name, upTo: optional(name) },
  /** The rest of a list, which starts with this line. It must keep its `fingerprint`. */
  list: { offset: unsigned(), line: unsigned(), fingerprint: optional(text) },
  manifest: {},
  /** One file of an inventory, with the names of its columns. */
  report: { uri: text, columns: list(text) },
  /** The rest of a commit's files, from a cursor on. Without an `id`, that of the mount's revision. */
  commit: variantSince(18, { id: optional(text), after: optional(text) }),
});
export type IndexWork = Infer<typeof indexWork>;

/** Returns a text that no other unfinished work of the same build has. */
export function workKey(work: IndexWork): string {
  if (work.kind === "range") return `range ${work.after}`;
  if (work.kind === "commit") return `commit ${work.after ?? ""}`;
  return work.kind === "report" ? work.uri : `${work.kind} ${"line" in work ? work.line : ""}`;
}

/** The result of one task of a build. */
export const indexedFields = {
  /** For a range, at most one part of the index. Otherwise sorted runs, which may overlap. */
  parts: indexParts,
  /** What is left of the work. */
  rest: list(indexWork),
  /** The number of entries that were left out, because of their name, their kind or their mode. */
  skipped: unsigned(),
  /** Whether it includes an entry that not everyone may read in the UFS. */
  hasPrivate: boolean,
  /** The commit that it has listed. */
  commit: fieldSince(18, text),
};

/** A snapshot of a data set. The row at position `n` of its index has the inode id `first + n`. */
export const generation = struct({
  /** Counts the generations of a data set, from 1. */
  number: unsigned(),
  name: optional(text),
  first: inodeId,
  ...totalsFields,
  skipped: unsigned(),
  hasPrivate: boolean,
  source: optional(indexSource),
  /** The Unix time at which its build ended. */
  sealedAtMs: unsigned(),
  /** The log position at which its parts were recorded. A repair raises it. */
  revision: unsigned(),
  /** Why its index cannot be read. With `isFinal`, the UFS no longer has the same files. */
  damage: optional(struct({ reason: text, isFinal: boolean })),
  /** The commit whose files it has, if the UFS has commits. */
  commit: fieldSince(18, text),
  /** Only the data set's creator and administrators may read it. The current one is never closed. */
  isClosed: fieldSince(18, boolean),
});
export type Generation = Infer<typeof generation>;

/** The id after the last row is reserved too, so that an empty generation or range has one. */
export function hasInode({ first, rows }: Pick<Generation, "first" | "rows">, inode: number) {
  return first <= inode && inode <= first + rows;
}

/** The rows [from, to) of a generation, by their inode ids. */
export const indexRange = struct({
  from: inodeId,
  to: inodeId,
  /** The length of the keys' common prefix, to which a pattern does not apply. */
  baseLength: unsigned(),
  /** The total size of the files among them. */
  bytes: unsigned(),
});
export type IndexRange = Infer<typeof indexRange>;

/** The attributes that a UFS has stored for an entry. */
export const storedEntry = struct({
  mode: unsigned(),
  uid: unsigned(),
  gid: unsigned(),
  acls: appended(encodedAcls),
  mtime: optional(struct({ sec: signed, nsec: unsigned() })),
});
export type StoredEntry = Infer<typeof storedEntry>;

/** The most entries that one request may ask about. */
export const maxDescribed = 512;

/** The files of a data set that a job reads. */
export const indexedInput = struct({
  /** The generation's `first`. */
  first: inodeId,
  /** The key of the file or directory, or of the directory in which a glob starts. "" is the root. */
  key: name,
  /** See `digestOf` in data-sets/selection.ts. */
  digest: unsigned(),
});
export type IndexedInput = Infer<typeof indexedInput>;

/** What a worker must know about a data set whose objects it may cache. */
export const cachedDataSet = struct({
  id: mountId,
  /** The generations that a policy keeps cached, and on how many workers. */
  pins: list(
    struct({ first: inodeId, replicas: unsigned(), medium: optional(word("MEM", "SSD", "HDD")) }),
  ),
  /** Its objects are cached as public copies (security/public-copies.ts). */
  hasPublicCopies: fieldSince(18, boolean),
});
export type CachedDataSet = Infer<typeof cachedDataSet>;

/** A worker's report on a data set: its cached bytes, without second copies, and why a pin fails. */
export const dataSetShare = struct({ id: mountId, bytes: unsigned(), failure: optional(text) });
export type DataSetShare = Infer<typeof dataSetShare>;

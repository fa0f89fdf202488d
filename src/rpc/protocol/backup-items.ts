/**
 * The wire and file format of a metadata backup: a header, all rows in key order, and a trailer.
 *
 * Invariant: the rows are the state at exactly the header's index, despite concurrent writes.
 */
import { bytes, type Infer, optional, text, union, unsigned } from "../../lib/codec/schema.ts";

const header = {
  /** The cluster id that workers record with their data. */
  clusterId: text,
  clusterName: text,
  /** The log position at which the backup was taken. */
  index: unsigned(),
  term: unsigned(),
  /** Hash of the metastore at that index, used to verify the rows. */
  stateHash: text,
  /** Start time of the backup on the master, in milliseconds since 1970. */
  takenMs: unsigned(),
  /** Name and software version of the source master. */
  master: text,
  version: text,
  /** The format of the rows. Only a release that supports it can restore them. */
  clusterVersion: unsigned(),
};
const end = {
  chunks: unsigned(),
  rows: unsigned(),
  inodes: unsigned(),
  /** Hex digest of the backup file up to this trailer. Set only in the file, not in RPC streams. */
  sha256: optional(text),
};

/** One item of a backup. `rows` holds a snapshot chunk with its own CRC. */
export const backupItem = union({ header, rows: { chunk: bytes }, end });
export type BackupItem = Infer<typeof backupItem>;
export type BackupHeader = Extract<BackupItem, { kind: "header" }>;
export type BackupEnd = Extract<BackupItem, { kind: "end" }>;

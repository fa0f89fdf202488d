/**
 * `Inode.lineage`: the role of an inode as an output or an input of recorded jobs. A file can be
 * both, in the middle of a pipeline.
 *
 * Invariants
 * 1. The record is absent if none of its fields is set (`withPatch`).
 * 2. `part` is set only together with `producer`.
 * 3. `readers` is never 0.
 */
import {
  appended,
  boolean,
  type Infer,
  optional,
  struct,
  text,
  unsigned,
} from "../../../lib/codec/schema.ts";
import { inodeId, lineageId } from "../../../rpc/protocol/ids.ts";
import { bucketVersion } from "../../../rpc/protocol/lineage/bucket-versions.ts";

export const inodeLineage = struct({
  /** The job that can recompute the inode. Any other change of the content clears it. */
  producer: appended(lineageId),
  /**
   * Set if the inode belongs to a directory that a job produced. `root` is that directory. `index`
   * is the inode's position in the directory's manifest, and is absent for the root itself.
   */
  part: appended(struct({ root: inodeId, index: optional(unsigned()) })),
  /**
   * For a file that used to be a job's output: the version that the job wrote. A downstream job may
   * have been recorded while this file was still an empty placeholder, and so have stored the
   * placeholder's version number. This field tells which version that job really reads.
   */
  producedVersion: appended(unsigned()),
  /**
   * Number of recorded jobs that have this file as an input; absent means 0. The inode is not
   * deleted while there are any.
   */
  readers: appended(unsigned()),
  /**
   * The file was deleted and its data freed, but a recorded job still lists it as an input. Reading
   * it recomputes the data from lineage.
   */
  isHollow: appended(boolean),
  /** Hex BLAKE3 of one version of a file that jobs read (lineage/input-hashes.ts). */
  contentHash: appended(struct({ version: unsigned(), hash: text })),
  /** Where a bucket keeps one version of a file that jobs read (lineage/input-versions.ts). */
  bucketVersion: appended(
    struct({ version: unsigned(), foundAtMs: unsigned(), found: bucketVersion }),
  ),
});
export type InodeLineage = Infer<typeof inodeLineage>;

/** Wire types that say where a file's content is: extents, UFS objects, segments and layouts. */
import {
  appended,
  boolean,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import { inodeId, mountId, workerId, writeId } from "../ids.ts";
import { blockToken } from "../../../security/block-tokens.ts";
import { fileStatus } from "../namespace.ts";

/**
 * A range of a file that lies in one block: `length` bytes at `fileOffset` are at `offset` in block
 * `blockIndex` of the block file (inode, writeId). No extent crosses a block boundary: offset +
 * length ≤ the block size.
 */
export const extent = struct({
  fileOffset: unsigned(),
  length: unsigned(),
  writeId,
  blockIndex: unsigned(),
  offset: unsigned(),
});
export type Extent = Infer<typeof extent>;

/** A UFS object, at the version that was listed or written. */
export const ufsObject = struct({
  mountId,
  /** Path below the root of the mount, without a leading slash. */
  path: name,
  /** Identifies the version: an object's ETag, or a local file's size, mtime and inode. */
  fingerprint: text,
  /**
   * The write id of the block file that has the same bytes as this object, at the same offsets.
   * Blocks with other write ids are newer and must not be read from the object.
   */
  writeId,
});
export type UfsObject = Infer<typeof ufsObject>;

/**
 * A staging object: a hidden, temporary UFS object that holds a byte-for-byte copy of one
 * unpersisted block file.
 */
export const stagedObject = struct({ mountId, path: name, fingerprint: text });
export type StagedObject = Infer<typeof stagedObject>;

/** Whether a writer that is blocked by full workers can expect space to be freed. */
export const spaceOutlook = struct({
  /** `coming`: space is being freed now. `possible`: it may be later. `none`: waiting is futile. */
  space: word("coming", "possible", "none"),
  /** Used in the error message if the writer stops waiting. */
  reason: text,
});
export type SpaceOutlook = Infer<typeof spaceOutlook>;

/** A contiguous range of a file, and the workers that have it in order of preference. */
export const segment = struct({
  fileOffset: unsigned(),
  length: unsigned(),
  /** The block that stores this range. Absent for a hole, which reads as zeros. */
  block: optional(
    struct({
      writeId,
      blockIndex: unsigned(),
      /** Where the segment's first byte lies in the block. */
      offset: unsigned(),
      /** Length of the whole block in bytes. */
      length: unsigned(),
      /** The hidden UFS object that holds the block, if it was moved there to free worker space. */
      staged: appended(stagedObject),
    }),
  ),
  /**
   * The workers that have this range. For data in the UFS these are only its last holders, which
   * may have evicted it, unless the layout is `verified`.
   */
  locations: list(workerId),
  /** In a `verified` layout: the workers that cache about `bytes` of the range, the most first. */
  partial: appended(list(struct({ worker: workerId, bytes: unsigned() }))),
});
export type Segment = Infer<typeof segment>;

/** Maximum number of extents in one page of a layout. */
export const layoutPageExtents = 4096;

/** The blocks that make up one version of a file, and where they are stored. */
export const fileLayout = struct({
  status: fileStatus,
  blockSizeBytes: unsigned(),
  segments: list(segment),
  /**
   * The file's object in the UFS. Any worker can load an uncached block from it, provided that the
   * block has the same write id as the object.
   */
  ufs: optional(ufsObject),
  /** Whether to cache data read from the UFS. If absent, the client's setting applies. */
  cache: appended(boolean),
  /** The offset where a partial layout stops. Absent if it covers the requested range. */
  end: appended(unsigned()),
  /** Whether reads promote data to the fastest tier. If absent, the client's setting applies. */
  promote: appended(boolean),
  /**
   * Block tokens that together authorize reading all segments. Absent if security is off or the
   * caller is a worker, because no tokens are needed then.
   */
  tokens: appended(list(blockToken)),
  /**
   * Set in a layout of part of a file that is all of the object `ufs`: its last holders.
   * The other segments follow from the file's size, and the tokens cover them too.
   */
  objectHolders: appended(list(workerId)),
  /** Takes the place of the file's inode id in the names of its block files. Set in data sets. */
  blockInode: appended(inodeId),
});
export type FileLayout = Infer<typeof fileLayout>;

/**
 * Returns the fingerprint of the UFS object at `path` if persisting the file would overwrite that
 * object while also reading unchanged data from it. The old object must then be kept until the
 * persist is committed, because a retry has to read it again.
 */
export function replacedSource(layout: FileLayout, path: string): string | undefined {
  const { ufs, segments } = layout;
  if (ufs === undefined || ufs.path !== path) return undefined;
  // A partial layout does not list all segments, so assume that the others read from the object.
  const isRead =
    layout.end !== undefined || segments.some(({ block }) => block?.writeId === ufs.writeId);
  return isRead ? ufs.fingerprint : undefined;
}

/**
 * Returns the ranges [from, to) in which a layout has the same bytes as its UFS object, sorted and
 * joined.
 */
export function unchangedRanges(layout: FileLayout): { from: number; to: number }[] {
  const { ufs, segments, blockSizeBytes } = layout;
  const ranges: { from: number; to: number }[] = [];
  for (const { block, fileOffset, length } of segments) {
    if (block === undefined || block.writeId !== ufs?.writeId) continue;
    if (block.blockIndex * blockSizeBytes + block.offset !== fileOffset) continue;
    const last = ranges.at(-1);
    if (last?.to === fileOffset) last.to += length;
    else ranges.push({ from: fileOffset, to: fileOffset + length });
  }
  return ranges;
}

/** Bytes of a file whose layout a client fetches at once. */
export const layoutWindowBytes = 256 * 1024 ** 2;

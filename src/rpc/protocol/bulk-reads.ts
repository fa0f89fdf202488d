/** Limits for reading small files in batches. */

/** Largest file that is loaded or prefetched in a batch. */
export const maxBulkFileBytes = 256 * 1024;
/** Maximum number of files in one `loadObjects` task or `prefetch` call. */
export const maxBulkLoadFiles = 128;
/** Concurrent UFS reads of one `loadObjects` task. */
export const bulkLoadConcurrency = 24;
/** Limits of one `resolveFiles` call: the number of paths, and their total length. */
export const maxResolvedFiles = 128;
export const maxResolvedPathBytes = 128 * 1024;
/** Maximum number of files or ranges in one request to the gateway. */
export const maxBatchItems = 4096;
/** Maximum number of ranges in one `locatePages` or `touchPages` call. */
export const maxLocatedFiles = 1024;

/**
 * A load or pin keeps an object of up to this size in one file, which FUSE passthrough needs, and an
 * open waits while that much is copied or verified. Larger objects must be immutable.
 */
export const maxJoinedBytes = 64 * 1024 * 1024;
export const maxPassthroughBytes = 64 * 1024 ** 3;

/**
 * Files are prefetched once a client has read one in `filesPerRead` of a directory or data set, or
 * while its latest reads lie within `nearNames` names of each other.
 */
export const filesPerRead = 40;
export const nearNames = 32;

/** Up to this share of a data set, its reader may be taking only a sample. */
const sampleShare = 0.05;
/** The unread bytes that may be prefetched from a UFS per byte of such a sample. */
export const minCreditRatio = 2.5;

/**
 * Returns the unread bytes that may be prefetched per byte read, once `reads` of `files` files have
 * been read in no order. The whole data set is covered when about a tenth of it has been read.
 */
export function creditRatio({ reads, files }: { reads: number; files: number }): number {
  // Subtract a standard deviation, because a few reads can be close together by chance.
  const share = (reads - Math.sqrt(reads)) / Math.max(1, files);
  return minCreditRatio * Math.max(1, share / sampleShare) ** 3;
}

/** Largest file that is prefetched as a partition of a data set. */
export const maxPartitionBytes = 16 * 1024 * 1024;
/** Number of partitions that a client reads before it prefetches others. */
export const partitionSamples = 4;

export function isPartitionSize(size: number): boolean {
  return size > maxBulkFileBytes && size <= maxPartitionBytes;
}

/** Limits for reading small files in batches; see docs/internals/data.md. */

/** Largest file that is loaded or prefetched in a batch. */
export const maxBulkFileBytes = 256 * 1024;
/** Maximum number of files in one `loadObjects` task or `prefetch` call. */
export const maxBulkLoadFiles = 128;
/** Concurrent UFS reads of one `loadObjects` task. */
export const bulkLoadConcurrency = 16;
/** Maximum number of block files in one `locateBlockFiles` or `touchBlockFiles` call. */
export const maxLocatedFiles = 1024;

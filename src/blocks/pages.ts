/**
 * The units in which workers cache data from a UFS. Both are counted from the start of their block,
 * so the last page and the last stripe of a block can be shorter.
 */

/** The smallest range that is fetched and cached. */
export const pageBytes = 256 * 1024;
/** The pages that are stored, checksummed and evicted together. */
export const stripeBytes = 32 * pageBytes;
/**
 * An explicit load keeps an object of up to this size in one file, which FUSE passthrough needs. A
 * mount does not verify more than this when it opens a file.
 */
export const maxJoinedBytes = 8 * stripeBytes;

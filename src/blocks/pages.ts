/**
 * The units in which workers cache data from a UFS. Both are counted from the start of their block,
 * so the last page and the last stripe of a block can be shorter.
 */

/** The smallest range that is fetched and cached. */
export const pageBytes = 256 * 1024;
/** The pages that are stored, checksummed and evicted together. */
export const stripeBytes = 32 * pageBytes;

/**
 * A writer of this many bytes at a stretch is taken to be copying a file rather than keeping a log.
 * Writing back its intermediate versions would multiply the bytes that the UFS receives.
 */
export const bulkWriteBytes = 8 * 1024 ** 2;

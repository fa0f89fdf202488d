/** Limits on the directory outputs of a job. */

/** Maximum number of files, and of subdirectories, in one directory output. */
export const maxOutputFiles = 100_000;

/** Maximum number of entries in one `stageOutputs` or `fillOutputs`. */
export const maxOutputBatch = 256;

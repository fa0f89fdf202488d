/** Limits that the API's schemas mention. The dashboard compiles those, so this imports nothing. */

/** The longest time limit that a job may set: three weeks, which one timer can still measure. */
export const maxJobTimeoutMs = 21 * 86_400_000;

/** The longest id under which a client may watch the output of its jobs. */
export const maxWatchLength = 64;

/** A job runs on one machine. */
export const maxJobGpus = 64;

/** One Slurm partition. A comma would make sbatch read a list. */
export const partitionName = /^\w[\w.-]{0,127}$/;
export const imageName = /^[a-z0-9][\w.:/@-]{0,511}$/i;

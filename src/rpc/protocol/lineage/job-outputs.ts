/** Limits on the directory outputs of a job. */

/** Maximum number of files, and of subdirectories, in one directory output. */
export const maxOutputFiles = 100_000;

/** Maximum number of entries in one `stageOutputs` or `fillOutputs`. */
export const maxOutputBatch = 256;

/** Explains why a directory cannot become an output. `example` is the name of one of its entries. */
export function occupiedOutputReason(path: string, example?: string): string {
  const named = example === undefined ? "" : `, such as "${path}/${example}"`;
  const reason = `"${path}" contains files that this job did not produce${named}`;
  return `${Buffer.from(reason, "latin1").toString()}; move or remove them first`;
}

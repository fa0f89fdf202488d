import type { Inode } from "./core/model.ts";

/**
 * Returns the changes to a file that no job can recompute any more. A job's output is MUST_CACHE
 * only because it can be recomputed, so it gets the default write type back.
 */
export function withoutLineage(file: Inode): Pick<Inode, "lineageId" | "writeType"> {
  const writeType = file.lineageId === undefined ? file.writeType : undefined;
  return { lineageId: undefined, writeType };
}

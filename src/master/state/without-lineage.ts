import type { Inode } from "./core/model.ts";

/**
 * Returns the inode fields that detach a file from the job that produced it. Job outputs are
 * MUST_CACHE only because they can be recomputed, so the write type is reset to the default.
 */
export function withoutLineage(file: Inode): Pick<Inode, "lineageId" | "writeType"> {
  const writeType = file.lineageId === undefined ? file.writeType : undefined;
  return { lineageId: undefined, writeType };
}

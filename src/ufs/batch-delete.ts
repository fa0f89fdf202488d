/** Removing many files of a store, each as if it were removed by itself. */
import { type ErrorCode, toWeirError } from "../lib/errors.ts";
import { inParallel } from "./in-parallel.ts";
import { cannot } from "./paths.ts";
import type { FileEnd, FileToRemove, Going, UnderFileSystem } from "./types.ts";

/** What is said of the way to the store, or of who asks: the file has nothing to do with it. */
const ofNoFile: ReadonlySet<ErrorCode> = new Set<ErrorCode>([
  "Unavailable",
  "DeadlineExceeded",
  "Cancelled",
]);

/** Where a store has no step for many files. */
export async function deleteEach(
  ufs: Pick<UnderFileSystem, "uri" | "delete">,
  files: readonly FileToRemove[],
  going: Going,
): Promise<readonly FileEnd[]> {
  const ends = await inParallel(files, ({ path, ...what }) =>
    endOf(ufs.delete(path, { of: "file", ...what, ...going }), cannot(ufs, "delete", path)),
  );
  return needAnswers(ends);
}

export async function endOf(removal: Promise<FileEnd>, operation: string): Promise<FileEnd> {
  try {
    return await removal;
  } catch (thrown) {
    return { aside: false, error: toWeirError(thrown, operation) };
  }
}

/** Called when nothing goes on any more. @throws WeirError the first one that is of no file */
export function needAnswers(ends: readonly FileEnd[]): readonly FileEnd[] {
  for (const { error } of ends) if (error !== undefined && ofNoFile.has(error.code)) throw error;
  return ends;
}

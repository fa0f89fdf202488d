/** Deletes many UFS files at once, with a separate result for each file. */
import pMap from "p-map";
import { toWeirError, hasCode } from "../lib/errors.ts";
import { requestConcurrency } from "./resilience/retries.ts";
import { cannot } from "./paths.ts";
import type { FileDeleteResult, FileToRemove, OperationControl, UnderFileSystem } from "./types.ts";

/** Errors that concern the connection or the caller, and therefore fail the whole batch. */
const batchErrorCodes = ["Unavailable", "DeadlineExceeded", "Cancelled"] as const;

/** Deletes the files individually, for a UFS that has no batch delete. */
export async function deleteEach(
  ufs: Pick<UnderFileSystem, "uri" | "delete">,
  files: readonly FileToRemove[],
  control: OperationControl,
): Promise<readonly FileDeleteResult[]> {
  const results = await pMap(
    files,
    async ({ path, ...what }) => {
      await control.pace?.();
      return deleteResultOf(
        ufs.delete(path, { of: "file", ...what, ...control }),
        cannot(ufs, "delete", path),
      );
    },
    requestConcurrency,
  );
  return requireNoBatchError(results);
}

export async function deleteResultOf(
  removal: Promise<FileDeleteResult>,
  operation: string,
): Promise<FileDeleteResult> {
  try {
    return await removal;
  } catch (thrown) {
    return { aside: false, error: toWeirError(thrown, operation) };
  }
}

/** Returns the results of a finished batch. @throws WeirError the first batch-wide error */
export function requireNoBatchError(
  results: readonly FileDeleteResult[],
): readonly FileDeleteResult[] {
  for (const { error } of results) if (hasCode(error, ...batchErrorCodes)) throw error;
  return results;
}

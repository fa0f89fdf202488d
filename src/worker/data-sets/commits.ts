/** Reads the list of a commit's files, which is not sorted, for the runs of a build (runs.ts). */
import { nothingSelected } from "../../lib/commit-files.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { IndexWork } from "../../rpc/protocol/data-sets.ts";
import type { UnderFileSystem } from "../../ufs/types.ts";
import type { SourceContext } from "./source-files.ts";

/** Reads about `maxRows` files. Returns the work for the rest, and how many it has left out. */
export async function readCommit(
  work: Extract<IndexWork, { kind: "commit" }>,
  ufs: UnderFileSystem,
  { mount, add, maxRows, signal }: SourceContext,
): Promise<{ commit: string; rest: IndexWork[]; skipped: number }> {
  let { id: commit, after } = work;
  let [rows, skipped] = [0, 0];
  do {
    try {
      const page = await ufs.listCommit!("", { commit, after, signal });
      const shown = page.keys.filter(({ key, shown }) => key === shown);
      await add(shown);
      ({ commit, after } = page);
      rows += shown.length;
      skipped += page.keys.length - shown.length;
    } catch (error) {
      // Keep the pages so far. A listing that needs more than a rate limit's quota would never end.
      if (after === work.after || !hasCode(error, "Busy")) throw error;
      break;
    }
  } while (after !== undefined && rows < maxRows);
  if (rows === 0 && (work.after ?? after) === undefined)
    throw new WeirError("InvalidArgument", `Cannot use ${mount.uri}: ${nothingSelected}`);
  const rest: IndexWork[] = after === undefined ? [] : [{ kind: "commit", id: commit, after }];
  return { commit: commit!, rest, skipped };
}

/** Waits for a tree removal that the masters perform in steps. */
import { knownCode, WeirError } from "../../lib/errors.ts";
import type { TreeOpId } from "../../lib/ids.ts";
import { systemClock } from "../../lib/clock.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { TreeOpInfo } from "../../rpc/protocol/types/tree-ops.ts";
import type { InodeMetadata } from "./inode-metadata.ts";

/**
 * Waits for a recursive removal to finish. Returns a Raft log index at which it is complete, or
 * undefined if the masters no longer have its record. `operation` is the prefix of error messages.
 * @throws WeirError with the code of the first entry that could not be removed; `Cancelled`
 */
export async function untilRemoved(
  id: TreeOpId,
  operation: string,
  metadata: Pick<InodeMetadata, "read">,
  clock = systemClock,
): Promise<number | undefined> {
  for (const retry = new Retry(policies.busy, { clock }); ;) {
    const { treeOps, appliedIndex } = await metadata.read(masterApi.treeOps, {});
    const treeOp = treeOps.find((each) => each.id === id);
    if (treeOp === undefined) return undefined;
    if (treeOp.state === "cancelled")
      throw new WeirError("Cancelled", `${operation}: it was cancelled`);
    if (treeOp.failed > 0 && treeOp.state === "done") throw remains(treeOp, operation);
    if (treeOp.state === "done") return appliedIndex;
    await retry.pause();
  }
}

function remains({ failed, failures }: TreeOpInfo, operation: string): WeirError {
  const details = failures.map(({ path, detail }) => `"${path}": ${detail}`);
  if (failed > details.length) details.push(`and ${failed - details.length} more`);
  const summary = failed === 1 ? "one entry was not removed" : `${failed} entries were not removed`;
  const code = knownCode(failures[0]?.code ?? "PermissionDenied");
  return new WeirError(code, `${operation}: ${summary}: ${details.join("; ")}`);
}

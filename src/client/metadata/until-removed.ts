/** Waiting for the masters to take a tree apart that its user may not remove as a whole. */
import { setTimeout as sleep } from "node:timers/promises";
import { knownCode, WeirError } from "../../lib/errors.ts";
import type { TreeOpId } from "../../lib/ids.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { TreeOpInfo } from "../../rpc/protocol/namespace.ts";
import type { InodeMetadata } from "./inode-metadata.ts";

const firstPauseMs = 5;
const longestPauseMs = 250;

/**
 * Resolves when all is gone, with a log index that reflects it; undefined when it is over, and not remembered any more what it came
 * to. `operation` opens the message of what is not.
 * @throws WeirError with the code of the first name that stays, and how many there are; `Cancelled`
 */
export async function untilRemoved(
  id: TreeOpId,
  operation: string,
  metadata: Pick<InodeMetadata, "read">,
): Promise<number | undefined> {
  for (let pauseMs = firstPauseMs; ; pauseMs = Math.min(2 * pauseMs, longestPauseMs)) {
    const { treeOps, appliedIndex } = await metadata.read(masterApi.treeOps, {});
    const treeOp = treeOps.find((each) => each.id === id);
    if (treeOp === undefined) return undefined;
    if (treeOp.state === "cancelled")
      throw new WeirError("Cancelled", `${operation}: it was cancelled`);
    if (treeOp.failed > 0 && treeOp.state === "done") throw remains(treeOp, operation);
    if (treeOp.state === "done") return appliedIndex;
    await sleep(pauseMs);
  }
}

function remains({ failed, failures }: TreeOpInfo, operation: string): WeirError {
  const told = failures.map(({ path, detail }) => `"${path}": ${detail}`);
  if (failed > told.length) told.push(`and ${String(failed - told.length)} more`);
  const stay = failed === 1 ? "one name below stays" : `${String(failed)} names below stay`;
  const code = knownCode(failures[0]?.code ?? "PermissionDenied");
  return new WeirError(code, `${operation}: ${stay}: ${told.join("; ")}`);
}

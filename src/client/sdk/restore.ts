/** The SDK's form of a restore, which waits for the job. */
import { knownCode, WeirError } from "../../lib/errors.ts";
import { policies } from "../../lib/retry/policies.ts";
import { pollUntil } from "../../lib/retry/retry.ts";
import type { RestoreOptions } from "../admin/restores.ts";
import type { WeirClient } from "../client.ts";
import { fromText, toText } from "../path-names.ts";

export interface Restored {
  /** The files and symbolic links that were restored, or would be, and their size. */
  readonly files: number;
  readonly bytes: number;
  /** Files that already equalled their old version. */
  readonly unchanged: number;
  /** Files and directories that were left as they are. `skips` has the first of them. */
  readonly skipped: number;
  readonly skips: readonly { readonly path: string; readonly reason: string }[];
}

export async function restoreAsOf(
  { treeOps }: WeirClient,
  path: string,
  options: RestoreOptions,
): Promise<Restored> {
  const to = options.to === undefined ? undefined : fromText(options.to);
  let job = await treeOps.startRestore(fromText(path), { ...options, to });
  await pollUntil(policies.poll, {}, async () => {
    job = await treeOps.get(job.id);
    return job.openDirectories + job.pendingFiles === 0;
  });
  const operation = `Cannot restore "${path}"`;
  const [failure] = job.failures;
  if (failure !== undefined) {
    const others = job.failed > 1 ? `; ${job.failed - 1} more failed in data job ${job.id}` : "";
    const message = `Cannot restore "${toText(failure.path)}": ${failure.detail}${others}`;
    throw new WeirError(knownCode(failure.code), message);
  }
  if (job.state === "cancelled")
    throw new WeirError("Cancelled", `${operation}: data job ${job.id} was cancelled`);
  const { unchanged = 0, skipped = 0, skips = [] } = job.restored ?? {};
  const shown = skips.map((each) => ({ ...each, path: toText(each.path) }));
  return { files: job.matched, bytes: job.matchedBytes, unchanged, skipped, skips: shown };
}

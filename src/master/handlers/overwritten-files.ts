/** Describes files that are being overwritten to readers of objects (`asObject`). */
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { beforeOverwrite } from "../state/extents/previous-content.ts";
import { inodeOf, statusOf } from "../state/core/queries.ts";
import type { MasterParts } from "./context.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { draftOf } from "../state/core/file-states.ts";

const closeWaitMs = 2000;

/**
 * Waits briefly for overwrites that have just been flushed. The kernel reports the last close to a
 * mount only after close(2) has returned, and the program then expects its new content to be read.
 */
export async function untilClosed(
  { metastore, clock }: MasterParts,
  files: readonly FileStatus[],
  signal: AbortSignal,
): Promise<void> {
  const mayBeClosed = ({ inode }: FileStatus) => {
    const file = inodeOf(metastore, inode);
    const at = file?.lease === undefined ? draftOf(file)?.previous?.flushedAt : undefined;
    return at !== undefined && clock.wallMs() < at.sec * 1000 + at.nsec / 1e6 + closeWaitMs;
  };
  const drafts = files.filter(({ draft }) => draft !== undefined);
  if (drafts.length === 0) return;
  const retry = new Retry(policies.localPoll, { clock, signal, timeoutMs: closeWaitMs });
  while (drafts.some(mayBeClosed) && (await retry.again()));
}

/** Gives the entries of a listing the status of their last complete version. */
export async function asObjects(
  parts: MasterParts,
  entries: readonly { name: string; status: FileStatus }[],
  signal: AbortSignal,
): Promise<{ name: string; status: FileStatus }[]> {
  await untilClosed(
    parts,
    entries.map(({ status }) => status),
    signal,
  );
  return entries.map((entry) => {
    const file = entry.status.draft && inodeOf(parts.metastore, entry.status.inode);
    return file === undefined ? entry : { ...entry, status: statusOf(beforeOverwrite(file)) };
  });
}

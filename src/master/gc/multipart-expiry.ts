/** Aborts idle multipart uploads, and releases the parts of those that have ended. */
import { decode } from "../../lib/codec/schema.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { StateReader } from "../metastore/types.ts";
import { partsPage } from "../reads/multipart.ts";
import { type LeaderContext, repeatWhileLeading } from "../runtime/leader-loop.ts";
import { inodeKey, uploadIdleKey } from "../state/core/keys.ts";
import { storedId } from "../state/core/model.ts";
import { uploadOf } from "../state/multipart/rows.ts";

/** Uploads and parts per log entry. */
const batchSize = 64;

/**
 * Runs for one leader term.
 * @param cutoffMs Returns the cluster time before which an idle upload has expired.
 */
export function startMultipartExpiry(context: LeaderContext, cutoffMs: () => number): void {
  const { reader, propose, leaderTerm } = context;
  void repeatWhileLeading(context, {
    operation: "Cannot remove old multipart uploads",
    pauseMs: 1000,
    step: async () => {
      for (;;) {
        const steps = await nextExpirySteps(reader, cutoffMs());
        const results = steps.length === 0 ? [] : await propose(steps, leaderTerm.signal);
        if (!results.some(({ ok }) => ok)) return;
      }
    },
  });
}

async function nextExpirySteps(reader: StateReader, cutoffMs: number): Promise<Command[]> {
  const beforeMs = Math.max(1, Math.floor(cutoffMs));
  const due = { from: uploadIdleKey(0, 0), to: uploadIdleKey(beforeMs, 0) };
  const steps: Command[] = [];
  let limit = batchSize;
  for (const [key, value] of await reader.iterate(due, batchSize)) {
    const upload = decode(storedId, value, key);
    const idleSinceMs = uploadOf(reader, upload, "superuser")?.idleSinceMs;
    // Check the idle time again, because a part may have been uploaded since the scan.
    if (idleSinceMs === undefined || idleSinceMs >= beforeMs) continue;
    const parts = await partsPage(reader, { upload, after: 0, limit });
    await reader.readAhead(parts.map(({ inode }) => inodeKey(inode)));
    const numbers = parts.map(({ number }) => number);
    steps.push({ kind: "reapUpload", upload, idleSinceMs, numbers });
    limit -= parts.length;
    if (limit === 0) break;
  }
  return steps;
}

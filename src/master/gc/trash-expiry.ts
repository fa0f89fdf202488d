/** Deletes the items of the trash whose retention time has ended. */
import { sleepOn } from "../../lib/clock.ts";
import { maxEmptiedItems } from "../../rpc/protocol/trash.ts";
import { type LeaderContext, repeatWhileLeading } from "../runtime/leader-loop.ts";
import {
  inodeKey,
  itemOfTrashExpiry,
  trashedFileKey,
  trashExpiryRange,
  trashKey,
} from "../state/core/keys.ts";
import { trashRecordOf } from "../state/retention/trash-items.ts";

/** Runs for one leader term. */
export function startTrashExpiry(context: LeaderContext, clusterTimeMs: () => number): void {
  const { reader, propose, clock, leaderTerm } = context;
  void repeatWhileLeading(context, {
    operation: "Cannot empty the trash",
    pauseMs: 1000,
    step: async () => {
      for (;;) {
        const beginMs = clock.monotonicMs();
        const due = trashExpiryRange(Math.floor(clusterTimeMs()));
        const rows = await reader.iterate(due, maxEmptiedItems);
        if (rows.length === 0) return;
        const items = rows.map(([key]) => itemOfTrashExpiry(key));
        await reader.readAhead(items.map(trashKey));
        const records = items.flatMap((item) => trashRecordOf(reader, item) ?? []);
        await reader.readAhead(
          records.flatMap(({ inode, file }) => [inodeKey(inode), trashedFileKey(file)]),
        );
        await propose([{ kind: "expireTrash", items }], leaderTerm.signal);
        if (rows.length < maxEmptiedItems || reader.get(rows[0]![0]) !== undefined) return;
        // Leave half of the leader's time to clients.
        await sleepOn(clock, clock.monotonicMs() - beginMs, leaderTerm.signal);
      }
    },
  });
}

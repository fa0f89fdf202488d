/** Waiting until the under storage holds what was written. */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import type { masterApi } from "../../rpc/protocol/master-api.ts";

const firstPauseMs = 20;
const longestPauseMs = 250;
/** Nobody waits for a store that takes less than that. */
const slowestBytesPerMs = 1000;

/** As the leader has come with it. */
export type PersistProgress = Omit<
  Infer<typeof masterApi.persistProgress.response>,
  "appliedIndex"
>;

/**
 * Resolves when the under storage holds a version of the file (absent: that which it has now), or a later one, however long that
 * takes. It ends when the store has refused the file, goes on failing, or ends nothing, for `attemptTimeoutMs` and what the file's size
 * takes.
 * @throws WeirError `Unavailable` with what the store said, `DeadlineExceeded`
 */
export async function untilPersisted(
  inode: InodeId,
  options: {
    readonly clock: Clock;
    readonly version?: number | undefined;
    readonly attemptTimeoutMs: number;
    progress(inode: InodeId): Promise<PersistProgress>;
  },
): Promise<void> {
  const { clock, attemptTimeoutMs } = options;
  const never = new AbortController().signal;
  const beganMs = clock.monotonicMs();
  let wanted = options.version;
  for (let pauseMs = firstPauseMs; ; pauseMs = Math.min(pauseMs * 2, longestPauseMs)) {
    const now = await options.progress(inode).catch(ifGone);
    if (now === undefined || now.status.nlink === 0) return;
    const { status, storedVersion, error, quietMs } = now;
    wanted ??= status.version;
    if (status.persistence === "persisted" || storedVersion >= wanted) return;
    const operation = `Cannot persist inode ${String(inode)}`;
    const said = error === undefined ? "" : `: ${error}`;
    if (status.draft === "new" && status.size === 0) return;
    if (status.draft === "overwrite") {
      if (clock.monotonicMs() - beganMs >= attemptTimeoutMs) {
        throw new WeirError(
          "Busy",
          `${operation}: it is being overwritten; close or fsync it first`,
        );
      }
      await sleepOn(clock, pauseMs, never);
      continue;
    }
    // A later version is queued when its writer is done.
    if (status.persistence === "none" && status.version === wanted) {
      const is = `its store refuses it, see \`weir writeback ls\`${said}`;
      throw new WeirError("Unavailable", `${operation}: ${is}`, { outcome: "unknown" });
    }
    const waitedMs = clock.monotonicMs() - beganMs;
    const isStuck =
      error !== undefined ||
      status.persistence === "none" ||
      quietMs > attemptTimeoutMs + status.size / slowestBytesPerMs;
    if (isStuck && waitedMs + pauseMs >= attemptTimeoutMs) {
      const is = `it is still queued after ${String(Math.round(waitedMs / 1000))} s${said}`;
      throw new WeirError("DeadlineExceeded", `${operation}: ${is}`, { outcome: "unknown" });
    }
    await sleepOn(clock, pauseMs, never);
  }
}

/** What was removed meanwhile needs no store. */
function ifGone(error: unknown): undefined {
  if (!hasCode(error, "NotFound")) throw error;
}

/**
 * Remembers this worker's failed attempts of write-back operations, for `weir status`. The leader
 * cannot count them alone: it starts from zero in each term, never hears of the attempts that an
 * election cancels, and does not see whether an attempt advances.
 */
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { MountId, WritebackOpId } from "../../lib/ids.ts";
import { shortened } from "../../lib/truncate-text.ts";
import type { RetriedOp } from "../../rpc/protocol/problems.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";

const maxRemembered = 1024;
/** Keeps heartbeats small. */
const maxReported = 32;
/**
 * The progress of a first attempt is reported only after this time. It may be repeating the work of
 * a process that crashed.
 */
const firstAttemptMs = 60_000;
/** Another worker may have finished an operation, so an idle entry is dropped after this time. */
const forgetAfterMs = 600_000;

interface Entry {
  readonly mount: MountId;
  /** Failures since the last progress. */
  attempts: number;
  error: string;
  /** The furthest position that any attempt has reached. */
  position: number;
  advancedMs: number | undefined;
  activeMs: number;
}

export class RetryHistory {
  readonly #clock: Clock;
  readonly #entries = lru<WritebackOpId, Entry>(maxRemembered);

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Runs and records one attempt. See `OperationControl` for the meaning of `onProgress`. */
  async record(
    { op, mount }: { readonly op: WritebackOpId; readonly mount: { readonly id: MountId } },
    run: (onProgress: (position?: number) => void) => Promise<TaskResult>,
  ): Promise<TaskResult> {
    const beganMs = this.#clock.monotonicMs();
    const known = this.#entries.get(op);
    const entry: Entry = known ?? {
      mount: mount.id,
      attempts: 0,
      error: "",
      position: 0,
      advancedMs: undefined,
      activeMs: 0,
    };
    const result = await run((position) => {
      if (position !== undefined && position <= entry.position) return;
      entry.position = position ?? entry.position;
      entry.attempts = 0;
      entry.advancedMs = entry.activeMs = this.#clock.monotonicMs();
      if (known !== undefined || entry.activeMs - beganMs >= firstAttemptMs)
        this.#entries.set(op, entry);
    });
    if (result.kind !== "failed") {
      this.#entries.delete(op);
      return result;
    }
    entry.attempts++;
    // Shortening can split a surrogate pair, which a heartbeat cannot encode.
    entry.error = Buffer.from(shortened(result.message)).toString();
    entry.activeMs = this.#clock.monotonicMs();
    this.#entries.set(op, entry);
    return result;
  }

  /** Returns the most recently active operations that have failed or are taking long. */
  report(): RetriedOp[] {
    const nowMs = this.#clock.monotonicMs();
    const found: RetriedOp[] = [];
    for (const [op, { mount, attempts, error, advancedMs, activeMs }] of this.#entries.entries()) {
      const idleMs = Math.round(nowMs - activeMs);
      if (idleMs > forgetAfterMs) continue;
      const advancedAgoMs = advancedMs === undefined ? undefined : Math.round(nowMs - advancedMs);
      if (found.push({ mount, op, attempts, error, idleMs, advancedAgoMs }) === maxReported) break;
    }
    return found;
  }
}

/** Reports on a queue's operations that failed permanently or keep failing. */
import { maxExamples } from "../../../rpc/protocol/problems.ts";
import type { WritebackOp } from "../../state/core/records/writeback.ts";
import { isRefusedByStore, type PendingWriteback } from "../pending-op.ts";
import { pathsOf } from "./op-paths.ts";

/** Consecutive failures after which an operation counts as stuck. */
export const stuckAttempts = 3;
/** A search checks at most this many operations. */
const sampleSize = 4096;

export interface StuckOps {
  readonly count: number;
  readonly examples: readonly {
    readonly op: WritebackOp;
    readonly attempts: number;
    readonly error: string;
  }[];
}

export function summaryOf(stuck: ReadonlySet<PendingWriteback>): StuckOps {
  const examples: StuckOps["examples"][number][] = [];
  for (const pending of stuck) {
    const { attempts, error = "" } = pending.op.failed ?? pending;
    if (examples.push({ op: pending.op, attempts, error }) === maxExamples) break;
  }
  return { count: stuck.size, examples };
}

export function firstRefusedOf(
  stuck: ReadonlySet<PendingWriteback>,
  all: Iterable<PendingWriteback>,
): PendingWriteback | undefined {
  let left = sampleSize;
  for (const pending of stuck) {
    if (left-- === 0) break;
    if (isRefusedByStore(pending)) return pending;
  }
  // A throttled attempt lasts 40 s, and few run at a time. In a long queue, many minutes pass
  // before any operation counts as stuck.
  left = sampleSize;
  for (const pending of all) {
    if (left-- === 0) break;
    if (pending.errorCode === "Busy") return pending;
  }
  return undefined;
}

export function hasDenialBelow(stuck: ReadonlySet<PendingWriteback>, directory: string): boolean {
  let left = sampleSize;
  for (const { op, refusal } of stuck) {
    if (left-- === 0) break;
    const isBelow = pathsOf(op).some((path) => path.startsWith(`${directory}/`));
    if (isBelow && refusal === "PermissionDenied") return true;
  }
  return false;
}

import assert from "node:assert/strict";
import type { InodeId, WritebackOpId } from "../../../src/lib/ids.ts";
import type { WritebackOp } from "../../../src/master/state/core/records/writeback.ts";
import { MountQueue } from "../../../src/master/writeback/mount-queue.ts";
import type { Lane, Pause } from "../../../src/master/writeback/pending-op.ts";
import {
  decideStart,
  type StartFacts,
  type StartLane,
} from "../../../src/master/writeback/start-decision.ts";
import { idleMount, mergeable, opOf } from "../support/start-facts.ts";

interface Case extends Partial<StartFacts> {
  readonly lane?: StartLane;
  readonly op?: Partial<WritebackOp>;
  readonly pause?: Pause;
}

const id = 5 as WritebackOpId;
const yes = () => true;
const failed = { error: "no", attempts: 5, sinceMs: 0, code: undefined };
const blocked = { blockerOf: () => 3 as WritebackOpId };
const holdFrom = (from: number) => ({ from: from as WritebackOpId, untilMs: 1600 });
const running = (counts: Partial<Record<Lane, number>>) => ({
  inFlight: (lane: Lane) => counts[lane] ?? 0,
});
const everyDelay = {
  busyProgram: holdFrom(1),
  moreChanges: holdFrom(1),
  isGatheringDeletes: yes,
  inFlight: () => 64,
};
const readers = (untilMs: number) => ({ pause: { reason: "openReaders", untilMs } }) as const;
const unreachable = { isUfsUnreachable: true };

/** Decides about operation 5 at the time 1000. Returns "now", or the reason and its end, if any. */
function decide({ lane = "single", op, pause, ...facts }: Case): string {
  const queue = new MountQueue();
  const action = { kind: "delete", path: "f", of: "file", inode: 7 as InodeId } as const;
  queue.put({ ...opOf(id, action), ...op }, pause);
  const start = decideStart(queue.get(id)!, lane, { ...idleMount, nowMs: 1000, ...facts });
  if (start === "now") return start;
  const reason = start.reason === "earlierOp" ? `earlierOp ${start.op}` : start.reason;
  return start.untilMs === Infinity ? reason : `${reason} until ${start.untilMs}`;
}

const claims: readonly (readonly [claim: string, given: Case, expected: string])[] = [
  ["starts on an idle mount", {}, "now"],
  ["keeps a failed operation", { op: { failed } }, "failed"],
  [
    "drops a superseded failure at once",
    { op: { failed }, isSuperseded: yes, ...blocked, ...everyDelay },
    "now",
  ],

  ["names the earlier operation", { ...blocked, ...readers(1001) }, "earlierOp 3"],
  ["waits for a pause", readers(1001), "openReaders until 1001"],
  ["starts when the pause ends", readers(1000), "now"],
  ["polls until workers have reported", { fenced: undefined }, "unreportedWorkers until 1050"],
  ["polls for an earlier leader's attempt", { fenced: new Set([id]) }, "earlierLeader until 1050"],
  ["ignores other fenced operations", { fenced: new Set([4 as WritebackOpId]) }, "now"],

  ["gathers deletes", { lane: "deletes", ...everyDelay }, "deleteBatch until 1100"],
  ["gathers nothing else", { lane: "small", isGatheringDeletes: yes }, "now"],
  ["yields a batch to a program", { lane: "small", ...everyDelay }, "busyProgram until 1600"],
  [
    "holds deletes in a burst",
    { lane: "deletes", moreChanges: holdFrom(5) },
    "moreChanges until 1600",
  ],
  ["holds nothing that precedes the burst", { lane: "small", moreChanges: holdFrom(6) }, "now"],
  [
    "holds a mergeable operation",
    { op: { mergeable }, moreChanges: holdFrom(5) },
    "moreChanges until 1600",
  ],
  ["holds no sealed operation that runs alone", { ...everyDelay, ...running({}) }, "now"],
  ["holds no retry", { lane: "retry", op: { mergeable }, ...everyDelay, ...running({}) }, "now"],

  ["starts a 64th operation", running({ single: 63, retry: 32 }), "now"],
  ["starts no 65th", running({ single: 64 }), "noSlot"],
  ["starts a 4th in an outage", { ...unreachable, ...running({ single: 3 }) }, "now"],
  ["starts no 5th in an outage", { ...unreachable, ...running({ single: 4 }) }, "noSlot"],
  ["starts a 32nd retry", { lane: "retry", ...running({ single: 31, retry: 31 }) }, "now"],
  ["starts no 33rd retry", { lane: "retry", ...running({ single: 32, retry: 32 }) }, "noSlot"],
  ["starts an 8th batch", { lane: "small", ...running({ single: 64, small: 7 }) }, "now"],
  ["starts no 9th batch", { lane: "small", ...running({ small: 8 }) }, "noSlot"],
  ["starts a 4th batch of deletes", { lane: "deletes", ...running({ deletes: 3 }) }, "now"],
  ["starts no 5th batch of deletes", { lane: "deletes", ...running({ deletes: 4 }) }, "noSlot"],

  ["delays a changing file", { isCoalescing: yes }, "coalescing until 1500"],
  ["keeps a job's input", { replacesJobInput: yes }, "jobInput until 1500"],
  ["keeps the last save", { awaitsNextSave: yes }, "nextSave until 1500"],
  ["does not delay a superseded upload", { isCoalescing: yes, isSuperseded: yes }, "now"],
  [
    "holds no input for an upload that waits anyway",
    { ...everyDelay, replacesJobInput: () => assert.fail() },
    "noSlot",
  ],

  [
    "expedites past batching and limits",
    { lane: "expedited", op: { mergeable }, ...everyDelay },
    "now",
  ],
  ["expedites nothing past its order", { lane: "expedited", ...blocked }, "earlierOp 3"],
  [
    "expedites nothing past readers",
    { lane: "expedited", ...readers(2000) },
    "openReaders until 2000",
  ],
  [
    "expedites nothing past the fence",
    { lane: "expedited", fenced: new Set([id]) },
    "earlierLeader until 1050",
  ],
  [
    "expedites nothing past a job",
    { lane: "expedited", replacesJobInput: yes },
    "jobInput until 1500",
  ],
  ["expedites nothing in an outage", { lane: "expedited", ...unreachable }, "noSlot"],
];

describe("the start decision of write-back", () => {
  for (const [claim, given, expected] of claims)
    it(claim, () => assert.equal(decide(given), expected));
});

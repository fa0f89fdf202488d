/** Builds the inputs of the write-back scheduler's start decision. */
import type { MountId, WritebackOpId } from "../../../src/lib/ids.ts";
import type {
  WritebackOp,
  WritebackOpAction,
} from "../../../src/master/state/core/records/writeback.ts";
import type { StartFacts } from "../../../src/master/writeback/start-decision.ts";

/** A mount on which nothing runs and nothing must wait. */
export const idleMount: StartFacts = {
  nowMs: 0,
  fenced: new Set(),
  isUfsUnreachable: false,
  busyProgram: undefined,
  moreChanges: undefined,
  blockerOf: () => undefined,
  predecessorOf: () => undefined,
  inFlight: () => 0,
  isGatheringDeletes: () => false,
  isSuperseded: () => false,
  isCoalescing: () => false,
  replacesJobInput: () => false,
  awaitsNextSave: () => false,
};

export function opOf(id: number, action: WritebackOpAction): WritebackOp {
  const none = { tombstone: undefined, arrival: undefined, tombstoneChain: undefined };
  return {
    id: id as WritebackOpId,
    mountId: 1 as MountId,
    action,
    directories: [],
    moves: false,
    ...none,
    queuedMs: 0,
    failed: undefined,
    arrivalChain: undefined,
  };
}

/** `WritebackOp.mergeable` of an operation that is not sealed yet. */
export const mergeable = { requeues: 0, linkUploads: [] };

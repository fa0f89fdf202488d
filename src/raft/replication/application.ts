/** Passes committed entries to the state machine and tracks its progress, including snapshots. */
import { assert } from "../../lib/assert.ts";
import { becomeFollower } from "../election/roles.ts";
import type { State } from "../state.ts";
import type { Configuration, Entry, Index, NodeId, Term } from "../types.ts";

/** Describes a durably installed snapshot. See the `installed` input in core.ts. */
export interface Installed {
  readonly index: Index;
  readonly term: Term;
  readonly from: NodeId | undefined;
  readonly configuration?: Configuration | undefined;
  readonly configurationIndex?: Index | undefined;
}

/** Returns the entries that are ready to apply and have not been returned before. */
export function takeApply(state: State): readonly Entry[] {
  // Apply only locally durable entries, or a crash could leave the state machine ahead of the log.
  const end = Math.min(state.commitIndex, state.durableIndex);
  if (end <= state.applyCursor) return [];
  const entries = state.log.slice(state.applyCursor + 1, end + 1);
  for (const entry of entries) state.applyingBytes += entry.payload.length;
  state.applyCursor = end as Index;
  return entries;
}

/** Records that the state machine has applied all entries up to `index`. */
export function applied(state: State, index: Index): void {
  assert(index <= state.applyCursor, "the state machine applied what it was not given");
  raiseApplied(state, index);
}

function raiseApplied(state: State, index: Index): void {
  if (index <= state.appliedIndex) return;
  let bytes = 0;
  const from = Math.max(state.appliedIndex, state.log.baseIndex) + 1;
  for (const entry of state.log.slice(from, index + 1)) bytes += entry.payload.length;
  if (state.role === "leader") state.unappliedBytes -= bytes;
  // Reset the count once nothing is pending. Subtracting could make it negative, because entries
  // skipped by a snapshot were never added to `applyingBytes`.
  state.applyingBytes = index >= state.applyCursor ? 0 : state.applyingBytes - bytes;
  state.appliedIndex = index;
}

/** Advances past an installed snapshot, discarding the log unless it matches the snapshot. */
export function installed(state: State, input: Installed): void {
  const { index, term, from } = input;
  if (index > state.commitIndex) {
    // Keep the log if it contains the snapshot's last entry, because this node may have
    // acknowledged later entries to the leader. Otherwise the log is too short or conflicts with
    // committed entries, so discard it.
    if (state.log.termAt(index) !== term) {
      if (state.role !== "follower") becomeFollower(state, state.term, undefined);
      state.resetLog(index, term);
      const { configuration, configurationIndex = index } = input;
      state.configurations.reset(
        state.commitIndex,
        configuration && { configuration, index: configurationIndex },
      );
    }
    state.commitTo(index);
  }
  if (index > state.applyCursor) state.applyCursor = index;
  raiseApplied(state, index);
  if (from === undefined) return;
  state.sendWhenDurable(from, { kind: "snapshotDone", ok: true, index: state.commitIndex });
}

/**
 * Log replication (section 5.3 of the Raft paper): appends, heartbeats, their replies and the
 * commit index. Appends are built only when the driver collects the outgoing messages, so that
 * pending proposals are batched.
 */
import { WeirError } from "../../lib/errors.ts";
import { assert } from "../../lib/assert.ts";
import { quorumValue } from "../membership/configuration.ts";
import type { Progress } from "./progress.ts";
import { confirmReads } from "../reads/reads.ts";
import { becomeFollower } from "../election/roles.ts";
import type { State } from "../state.ts";
import { handOver } from "../election/transfer.ts";
import type { Entry, Index, Message, NodeId } from "../types.ts";

type Append = Extract<Message, { kind: "append" }>;
type AppendReply = Extract<Message, { kind: "appendReply" }>;
type Heartbeat = Extract<Message, { kind: "heartbeat" }>;
type CommitNotice = Extract<Message, { kind: "commitNotice" }>;
type HeartbeatReply = Extract<Message, { kind: "heartbeatReply" }>;

// Message handling on followers

/** Handles AppendEntries. A successful reply is sent only once the entries are durable. */
export function onAppend(state: State, message: Append): void {
  followLeader(state, message.from);
  // Drop new entries while the state machine lags. The leader resends them after a heartbeat.
  if (message.entries.length > 0 && state.isBehindWithApplying) return;
  const { log } = state;
  let { prevIndex, prevTerm } = message as { prevIndex: number; prevTerm: number };
  let { entries } = message;
  const lastIndex = prevIndex + entries.length;
  if (prevIndex < state.commitIndex) {
    // Skip committed entries, which are known to match and may have been compacted.
    entries = entries.slice(state.commitIndex - prevIndex);
    prevIndex = state.commitIndex;
    prevTerm = log.termAt(prevIndex)!;
  }
  if (log.termAt(prevIndex) !== prevTerm) {
    const hint = log.lastAtOrBelow(prevIndex, prevTerm);
    state.sendWhenTermDurable(message.from, {
      kind: "appendReply",
      ok: false,
      index: message.prevIndex,
      hintIndex: hint.index,
      hintTerm: hint.term,
    });
    return;
  }
  if (entries[0] !== undefined && entries[0].term < prevTerm)
    throw diverged(message.from, "its append lowers the term after a committed entry");
  takeEntries(state, entries);
  const index = Math.max(lastIndex, state.commitIndex) as Index;
  state.commitTo(Math.min(message.commit, index));
  state.sendWhenDurable(message.from, {
    kind: "appendReply",
    ok: true,
    index,
    hintIndex: index,
    hintTerm: state.log.termAt(index)!,
  });
}

function takeEntries(state: State, entries: readonly Entry[]): void {
  for (const entry of entries) {
    const known = state.log.termAt(entry.index);
    if (known === entry.term) continue;
    if (known !== undefined) {
      assert(entry.index > state.commitIndex, "a leader overwrites a committed entry");
      state.truncateLog(entry.index);
    }
    state.appendToLog(entry);
  }
}

export function onHeartbeat(state: State, message: Heartbeat): void {
  takeCommit(state, message);
  state.sendWhenTermDurable(message.from, {
    kind: "heartbeatReply",
    readToken: message.readToken,
  });
}

export function takeCommit(state: State, { from, commit }: Heartbeat | CommitNotice): void {
  followLeader(state, from);
  if (commit > state.log.lastIndex)
    throw diverged(from, "this master has lost entries that it acknowledged");
  state.commitTo(commit);
}

/** Recognizes the sender as the current leader and resets the election timer. */
function followLeader(state: State, leader: NodeId): void {
  if (state.role === "leader") throw diverged(leader, "this master leads the same term");
  state.unansweredPreVote = undefined;
  if (state.role === "follower" && state.leader === leader) state.electionElapsed = 0;
  else becomeFollower(state, state.term, leader);
  state.grace.heard();
}

/** Stops a master that has evidence of a lost write, because its vote could undo a commit. */
function diverged(leader: NodeId, reason: string): WeirError {
  const hint = "Replace the master whose data directory was restored, copied or damaged";
  return new WeirError("Corrupt", `Cannot follow node ${leader}: ${reason}. Hint: ${hint}`);
}

// Message handling on the leader

export function onAppendReply(state: State, message: AppendReply): void {
  const progress = state.progress.get(message.from);
  if (progress === undefined || message.index > state.log.lastIndex) return;
  progress.heard();
  if (message.ok) acknowledged(state, progress, message.index);
  else refused(state, progress, message);
}

function acknowledged(state: State, progress: Progress, index: Index): void {
  const isNew = progress.acknowledge(index);
  if (progress.state === "probe") progress.becomeReplicate();
  else if (progress.state === "snapshot" && progress.match >= state.log.baseIndex) {
    // The follower caught up without the snapshot, or its `snapshotDone` message was lost.
    progress.becomeReplicate();
  }
  if (isNew) advanceCommit(state);
  if (state.transferTarget === progress.id) handOver(state, progress);
}

function refused(state: State, progress: Progress, message: AppendReply): void {
  if (progress.state === "snapshot") return;
  if (progress.state === "replicate") {
    // If the rejected index is past the follower's last acknowledged entry, an earlier append was
    // lost, so search again for the point where the logs match. Ignore other rejections as stale.
    if (message.index > progress.match) progress.becomeProbe();
    return;
  }
  if (message.index !== progress.next - 1) return;
  const agreed = state.log.lastAtOrBelow(message.hintIndex, message.hintTerm);
  progress.becomeProbe(Math.min(message.index, agreed.index + 1) as Index);
}

export function onHeartbeatReply(state: State, message: HeartbeatReply): void {
  const progress = state.progress.get(message.from);
  if (progress === undefined) return;
  progress.heard();
  progress.probeSent = false;
  if (message.readToken > progress.readToken) {
    progress.readToken = message.readToken;
    confirmReads(state);
  }
  // Send an empty append to a follower that is behind. If the appends in flight were all lost, the
  // follower rejects this one, which makes the leader resend them.
  if (progress.state === "replicate" && progress.match < state.log.lastIndex) {
    sendAppend(state, progress, []);
  }
  if (state.transferTarget === progress.id) handOver(state, progress);
}

/** Sends heartbeats to confirm leadership for waiting reads, unless a confirmation is in flight. */
export function startReads(state: State): void {
  const { reads, commitIndex, termStart } = state;
  if (reads.isWaiting && !reads.isInFlight && commitIndex >= termStart) broadcastHeartbeat(state);
}

/**
 * Sends heartbeats to all followers. Once this term has a committed entry, their replies also
 * confirm leadership for waiting reads.
 */
export function broadcastHeartbeat(state: State): void {
  state.heartbeatElapsed = 0;
  if (state.commitIndex >= state.termStart) state.reads.startRound(state.commitIndex);
  // Appends and their replies do the work of heartbeats for a follower that keeps up with a stream.
  const isOptional = state.stream.mayWithhold && !state.reads.isInFlight;
  flushStream(state, isOptional ? "half" : "all");
  for (const progress of state.progress.values()) {
    const keepsUp = progress.state === "replicate" && progress.match > progress.matchAtHeartbeat;
    progress.matchAtHeartbeat = progress.match;
    if (!isOptional || !keepsUp) sendHeartbeat(state, progress);
  }
  confirmReads(state);
}

function sendHeartbeat(state: State, progress: Progress): void {
  const commit = commitFor(state, progress);
  progress.commitSent = commit;
  state.sendNow(progress.id, { kind: "heartbeat", commit, readToken: state.reads.token });
}

/**
 * Sends a new commit index ahead of the next heartbeat, because follower reads wait for it. Notices
 * get no reply.
 */
function sendCommitNotice(state: State, progress: Progress): void {
  const commit = commitFor(state, progress);
  if (commit <= progress.commitSent) return;
  progress.commitSent = commit;
  state.sendNow(progress.id, { kind: "commitNotice", commit });
}

/**
 * Returns the commit index to send to a follower. It is capped at `match`, because the follower's
 * later entries may differ from the leader's and must not be committed.
 */
function commitFor(state: State, progress: Progress): Index {
  return Math.min(progress.match, progress.commitReleased) as Index;
}

/**
 * Releases the withheld entries to all followers, and the commit index to all or half of them (see
 * entry-stream.ts).
 */
export function flushStream(
  { stream, log, commitIndex, progress }: State,
  applying: "all" | "half",
): void {
  let turn = stream.flush({ lastIndex: log.lastIndex, commitIndex });
  for (const follower of progress.values()) {
    follower.isStandby = false;
    if (applying === "all" || turn++ % 2 === 0) follower.commitReleased = commitIndex;
  }
}

/** Fills each follower's send window and notifies idle followers of a new commit index. */
export function sendAppends(state: State): void {
  const { stream, configurations, transferTarget } = state;
  const isUrgent =
    transferTarget !== undefined || configurations.activeIndex > stream.flushedCommit;
  if (isUrgent || !stream.mayWithhold) flushStream(state, "all");
  for (const progress of state.progress.values()) {
    if (progress.state === "snapshot") continue;
    if (progress.state === "probe") {
      if (!progress.probeSent) sendNext(state, progress);
      progress.probeSent = true;
      continue;
    }
    while (
      progress.next <= (progress.isStandby ? stream.flushedIndex : state.log.lastIndex) &&
      progress.inflight.length < state.maxInflight &&
      progress.inflightBytes < state.maxInflightBytes
    ) {
      if (!sendNext(state, progress)) break;
    }
    sendCommitNotice(state, progress);
  }
}

/** Sends the next entries. If they were compacted, requests a snapshot and returns false. */
function sendNext(state: State, progress: Progress): boolean {
  if (progress.next <= state.log.baseIndex) {
    // Do not send a snapshot to an unresponsive or removed follower.
    const isWorthIt = progress.isActive(state.electionTicks) && progress.leavingTicks === undefined;
    if (isWorthIt && progress.retryTicks === 0) {
      progress.becomeSnapshot();
      state.snapshotsWanted.push(progress.id);
    }
    return false;
  }
  const entries = state.log.slice(progress.next, state.log.lastIndex + 1, state.maxAppendBytes);
  sendAppend(state, progress, entries);
  if (progress.state === "replicate" && entries.length > 0) {
    let bytes = 0;
    for (const entry of entries) bytes += entry.payload.length;
    progress.sent((progress.next + entries.length - 1) as Index, bytes);
  }
  return true;
}

function sendAppend(state: State, progress: Progress, entries: readonly Entry[]): void {
  const prevIndex = (progress.next - 1) as Index;
  const prevTerm = state.log.termAt(prevIndex);
  if (prevTerm === undefined) {
    // The previous entry was compacted. Fall back to probing, which leads to a snapshot.
    progress.becomeProbe();
    return;
  }
  const commit = progress.commitReleased;
  progress.commitSent = Math.min(prevIndex + entries.length, commit);
  state.sendNow(progress.id, {
    kind: "append",
    prevIndex,
    prevTerm,
    entries,
    commit,
  });
}

/**
 * Commits the entries that are durable on a quorum. Only entries of the current term commit by
 * counting replicas; earlier ones commit with them (section 5.4.2, Figure 8).
 */
export function advanceCommit(state: State): void {
  const index = quorumValue(state.configuration, (id) =>
    id === state.id ? state.durableIndex : (state.progress.get(id)?.match ?? 0),
  );
  if (index > state.commitIndex && state.log.termAt(index) === state.term) {
    state.commitTo(index);
    markStandbys(state);
  }
}

/** Keeps the first followers that form a quorum with the leader, and marks the others as spare. */
function markStandbys(state: State): void {
  const { voters } = state.configuration;
  let needed = Math.floor(voters.length / 2);
  for (const progress of state.progress.values()) {
    progress.isStandby =
      needed === 0 || progress.match < state.commitIndex || !voters.includes(progress.id);
    if (!progress.isStandby) needed--;
  }
}

// Snapshots

/** Handles the result of a snapshot transfer. */
export function onSnapshotDone(
  state: State,
  from: NodeId,
  result: { ok: boolean; index: Index },
): void {
  const progress = state.progress.get(from);
  if (progress === undefined) return;
  if (result.ok) {
    progress.heard();
    if (result.index > state.log.lastIndex) return;
    if (progress.acknowledge(result.index)) advanceCommit(state);
    if (progress.state === "snapshot") progress.becomeProbe();
  } else if (progress.state === "snapshot") {
    progress.becomeProbe();
    // Back off, because an immediate retry would probably fail too.
    progress.retryTicks = state.electionTicks;
  }
}

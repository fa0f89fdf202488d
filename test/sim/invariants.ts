/**
 * Safety invariants, checked incrementally across all nodes at every step. They include figure 3 of
 * the Raft paper and the invariants of etcd's TLA+ model.
 *
 * 1. Election safety: one leader per term.
 * 2. One vote per node and term, across restarts. A node's term never decreases.
 * 3. Log matching: an (index, term) identifies one payload and one predecessor.
 * 4. Leader completeness: a new leader holds all entries committed in earlier terms, and only
 *    appends.
 * 5. State machine safety: an index is committed and applied with the same term and payload
 *    everywhere.
 * 6. Quorum log: a committed entry is durable on a quorum of the deciding configuration (both
 *    halves if joint), and later on at least one node of every quorum that could elect a leader.
 * 7. Committed is durable: a node's commit index and configuration stay within its log, and it
 *    applies only entries on its own disk.
 * 8. Nodes that have applied the same index hold the same state.
 * 9. A read index covers every entry committed before the read was requested.
 */
import { hasQuorum } from "../../src/raft/membership/configuration.ts";
import type { RaftCore } from "../../src/raft/core.ts";
import type { Configuration, Entry, Message, NodeId, Term } from "../../src/raft/types.ts";
import { require } from "./violation.ts";

interface Committed {
  readonly term: Term;
  /** Term of the first node seen to commit the entry. */
  readonly byTerm: Term;
}

/** The consecutive entries created by one leader. */
interface LeaderTerm {
  readonly first: number;
  readonly prevTerm: Term | undefined;
  readonly payloads: Uint8Array[];
}

/** A node's state at its last check. */
interface Seen {
  core: RaftCore;
  term: number;
  commitIndex: number;
  lastIndex: number;
  isLeader: boolean;
  configuration: Configuration;
}

export class Invariants {
  readonly leaders = new Map<Term, NodeId>();
  /** By index; 0 is not used. */
  readonly committed: Committed[] = [{ term: 0 as Term, byTerm: 0 as Term }];
  readonly #holds: (id: NodeId, index: number, term: Term) => boolean;
  readonly #votes = new Map<string, NodeId>();
  readonly #leaderTerms = new Map<Term, LeaderTerm>();
  readonly #seen = new Map<NodeId, Seen>();
  /** Hash of the state at an applied index. */
  readonly #hashes: (number | string | undefined)[] = [];

  /** `holds`: whether a node's disk has this version of an entry. */
  constructor(holds: (id: NodeId, index: number, term: Term) => boolean) {
    this.#holds = holds;
  }

  get lastCommitted(): number {
    return this.committed.length - 1;
  }

  /** Checks a node. Call after each of its event loop iterations. */
  checkNode(core: RaftCore): void {
    const { id, term, role, commitIndex, lastIndex, configuration } = core;
    const seen = this.#seen.get(id);
    const isSame = seen?.core === core;
    require(commitIndex <= lastIndex, () =>
      `${id} commits ${commitIndex}, its log ends at ${lastIndex}`);
    require(core.configurationIndex <= lastIndex, () =>
      `${id} goes by a configuration of entry ${core.configurationIndex}, its log ends at ${lastIndex}`);
    if (role === "leader") this.#checkLeader(core, isSame ? seen : undefined);
    if (isSame) {
      // The term across restarts is checked by the journal wrapper instead.
      require(term >= seen.term, () => `the term of ${id} falls from ${seen.term} to ${term}`);
      require(commitIndex >= seen.commitIndex, () =>
        `the commit index of ${id} falls from ${seen.commitIndex} to ${commitIndex}`);
      if (commitIndex > seen.commitIndex) {
        this.#checkCommitted(core, seen.commitIndex, seen.configuration);
      }
      seen.configuration = configuration;
      seen.term = term;
      seen.commitIndex = commitIndex;
      seen.lastIndex = lastIndex;
      seen.isLeader = role === "leader";
    } else {
      this.#checkCommitted(core, core.baseIndex, configuration);
      const isLeader = role === "leader";
      this.#seen.set(id, { core, term, commitIndex, lastIndex, isLeader, configuration });
    }
  }

  /** Checks a node's initial entries, or new entries before they are persisted. */
  checkEntries(core: RaftCore, entries: readonly Entry[]): void {
    for (const { index, term, payload } of entries) {
      const prevTerm = core.termAt(index - 1);
      let leaderTerm = this.#leaderTerms.get(term);
      if (leaderTerm === undefined) {
        leaderTerm = { first: index, prevTerm, payloads: [] };
        this.#leaderTerms.set(term, leaderTerm);
      }
      const place = index - leaderTerm.first;
      require(place >= 0 && place <= leaderTerm.payloads.length, () =>
        `${core.id} has entry ${index} of term ${term}, which began at ${leaderTerm.first}`);
      const known = leaderTerm.payloads[place];
      const expectedPrev = place === 0 ? leaderTerm.prevTerm : term;
      require(prevTerm === undefined || prevTerm === expectedPrev, () =>
        `${core.id} has entry ${index} of term ${term} behind one of term ${prevTerm ?? "?"}`);
      if (known === undefined) leaderTerm.payloads.push(payload);
      else {
        require(known === payload || Buffer.compare(known, payload) === 0, () =>
          `${core.id} has another entry ${index} of term ${term}`);
      }
    }
  }

  checkMessage(message: Message): void {
    if (message.kind === "requestVote" && !message.preVote) {
      this.checkVote(message.from, message.term, message.from);
    } else if (message.kind === "voteReply" && !message.preVote && message.granted) {
      this.checkVote(message.from, message.term, message.to);
    }
  }

  checkVote(voter: NodeId, term: Term, candidate: NodeId): void {
    const key = `${voter} ${term}`;
    const known = this.#votes.get(key) ?? candidate;
    require(known === candidate, () =>
      `${voter} votes for ${known} and ${candidate} in term ${term}`);
    this.#votes.set(key, candidate);
  }

  checkApplied(id: NodeId, { index, term }: Entry, hash: number | string): void {
    require(this.committed[index]?.term === term, () => `${id} applies ${index} of term ${term}`);
    require(this.#holds(id, index, term), () =>
      `${id} applies ${index}, which its disk does not hold`);
    const known = this.#hashes[index];
    if (known === undefined) this.#hashes[index] = hash;
    else require(known === hash, () => `${id} holds another state at ${index}`);
  }

  /** Checks a state loaded from a snapshot or from disk. */
  checkState(id: NodeId, index: number, hash: number | string): void {
    require((this.#hashes[index] ?? hash) === hash, () => `${id} holds another state at ${index}`);
  }

  checkRead(id: NodeId, index: number, floor: number): void {
    require(index >= floor, () => `${id} reads at ${index} what was asked for at ${floor}`);
  }

  /**
   * Checks invariant 6 fully: every quorum of `configuration` must include a node with the
   * committed entries. Call periodically with the current leader's configuration.
   */
  checkQuorumLog(configuration: Configuration): void {
    const index = this.lastCommitted;
    const { term } = this.committed[index]!;
    const couldForget = hasQuorum(configuration, (id) => !this.#holds(id, index, term));
    require(!couldForget, () =>
      `a quorum does not hold the committed entry ${index} of term ${term}`);
  }

  /** `previous` is the node's configuration at its last check. */
  #checkCommitted(core: RaftCore, above: number, previous: Configuration): void {
    const { id, commitIndex } = core;
    // Entries before the base are unknown after a snapshot.
    for (let index = Math.max(above + 1, core.baseIndex); index <= commitIndex; index++) {
      const term = core.termAt(index)!;
      const known = this.committed[index];
      if (known !== undefined) {
        require(known.term === term, () =>
          `${id} commits ${index} of term ${term}, not ${known.term}`);
        continue;
      }
      require(index === this.committed.length, () =>
        `${id} commits ${index}, which nobody had before`);
      this.committed.push({ term, byTerm: core.term });
    }
    if (commitIndex !== this.lastCommitted || core.role !== "leader") return;
    const term = core.termAt(commitIndex)!;
    // Within one iteration, a leader can commit an entry and then append a configuration. The
    // previous configuration decided that commit, and the new voters need not hold the entry yet.
    const deciding = [core.configuration];
    if (core.configurationIndex > commitIndex) deciding.push(previous);
    const holds = (each: NodeId) => this.#holds(each, commitIndex, term);
    require(deciding.some((configuration) => hasQuorum(configuration, holds)), () =>
      `${id} commits ${commitIndex} of term ${term}, which is not on the disks of a quorum`);
  }

  #checkLeader(core: RaftCore, seen: Seen | undefined): void {
    const { id, term, lastIndex } = core;
    const known = this.leaders.get(term);
    if (known !== undefined) {
      require(known === id, () => `${known} and ${id} both lead term ${term}`);
      if (seen?.isLeader === true && seen.term === term) {
        require(lastIndex >= seen.lastIndex, () =>
          `leader ${id} drops entries behind ${lastIndex}`);
      }
      return;
    }
    this.leaders.set(term, id);
    for (let index = this.lastCommitted; index > core.baseIndex; index--) {
      const committed = this.committed[index]!;
      if (committed.byTerm >= term) continue;
      require(core.termAt(index) === committed.term, () =>
        `${id} leads term ${term} without the committed entry ${index} of term ${committed.term}`);
      break;
    }
  }
}

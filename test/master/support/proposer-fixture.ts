/** A proposer on a fake Raft log. The test decides which entries are applied. */
import { formatVersion } from "../../../src/lib/codec/format-version.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { decode } from "../../../src/lib/codec/schema.ts";
import { Leadership } from "../../../src/master/runtime/leadership.ts";
import { Proposer } from "../../../src/master/runtime/proposer.ts";
import { type EntryPayload, entryPayload } from "../../../src/rpc/protocol/commands.ts";
import { ManualClock } from "../../support/manual-clock.ts";

export class ProposerFixture {
  readonly clock = new ManualClock();
  /** Proposed entries, in order. */
  readonly log: { index: number; term: number; payload: EntryPayload }[] = [];
  /** If set, Raft rejects proposals with this error. */
  refusal: Error | undefined;
  isMetastoreFull = false;
  isHandingOver = false;
  /** Each function ends the wait of a request for directory leases. */
  readonly blocked: (() => void)[] = [];
  /** Last index of the Raft log. */
  lastIndex = 0;
  readonly leadership: Leadership;
  readonly proposer: Proposer;
  clusterVersion = formatVersion;

  /** Starts as leader of term 2, with the term's first entry applied. */
  constructor() {
    this.leadership = new Leadership({
      clock: this.clock,
      logger: silentLogger,
      lastClusterTimeMs: () => 5000,
      hasBegun: () => true,
      proposeBeginning: () => true,
      onLeaderTerm: (leaderTerm) =>
        leaderTerm.signal.addEventListener("abort", () => this.proposer.leadershipLost()),
    });
    this.proposer = new Proposer({
      clock: this.clock,
      leadership: this.leadership,
      propose: (encoded) => {
        if (this.refusal !== undefined) throw this.refusal;
        const place = { index: ++this.lastIndex, term: this.leadership.status!.term };
        this.log.push({ ...place, payload: decode(entryPayload, encoded, "entry") });
        return place;
      },
      contentOf: (command) => (command.kind === "truncate" ? command.inode : undefined),
      isMetastoreFull: () => this.isMetastoreFull,
      untilAnswered: () => new Promise((resolve) => this.blocked.push(resolve)),
      clusterVersion: () => this.clusterVersion,
      isHandingOver: () => this.isHandingOver,
      beforeTurn: (callback) => setImmediate(callback),
    });
    this.lead(2);
  }

  /** Becomes leader and applies the term's first entry. */
  lead(term: number): void {
    this.become("leader", term);
    this.leadership.applied(term);
  }

  become(role: "leader" | "follower", term: number): void {
    this.leadership.update({
      nodeId: "n",
      role,
      term,
      leaderName: role === "leader" ? "master-1" : "master-2",
      leaderRpcAddress: role === "leader" ? "10.0.0.1:19998" : "10.0.0.2:19998",
      commitIndex: 0,
      lastIndex: 0,
      appliedIndex: 0,
    } as Parameters<Leadership["update"]>[0]);
  }
}

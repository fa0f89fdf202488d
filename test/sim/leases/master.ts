/**
 * A simulated master, assembled like master/server.ts from the production Raft core, state machine,
 * proposer, change feed, revocation service and RPC handlers. It has no disk, workers or UFS.
 */
import type { Random } from "../../../src/lib/clock.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { hasCode, WeirError } from "../../../src/lib/errors.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import type { MasterParts, MasterServer } from "../../../src/master/handlers/context.ts";
import { serveDirectoryLeases } from "../../../src/master/handlers/directory-leases.ts";
import { serveNamespace } from "../../../src/master/handlers/namespace/lookups.ts";
import { serveSessions } from "../../../src/master/handlers/sessions.ts";
import { RecallTimers } from "../../../src/master/directory-leases/recall-timers.ts";
import { LeaseRecalls } from "../../../src/master/directory-leases/recalls.ts";
import { ChangeFeed } from "../../../src/master/reads/change-feed.ts";
import { Leadership } from "../../../src/master/runtime/leadership.ts";
import { MachineHost } from "../../../src/master/runtime/machine-host.ts";
import { Proposer } from "../../../src/master/runtime/proposer.ts";
import { clockOf } from "../../../src/master/state/core/queries.ts";
import { Freshness } from "../../../src/master/ufs-sync/freshness.ts";
import type { Input, RaftCore } from "../../../src/raft/core.ts";
import type { RpcServer } from "../../../src/rpc/tcp/server.ts";
import { insecurePrincipal, type Principal } from "../../../src/security/principal.ts";
import { makeCore } from "../../raft/support/core-cluster.ts";
import { NamespaceMachine } from "../namespace-machine.ts";
import type { Host } from "./host.ts";
import { serveFeed } from "../../../src/master/handlers/feed.ts";
import { contentOf } from "../../../src/master/state/command-table.ts";

export const config = loadConfig({ environment: { WEIR_MASTER_SYNC_INTERVAL_MS: "-1" } });
export const voters = ["0", "1", "2"];
const tickMs = 80;

const caller = { uid: 0, gid: 0, groups: [] };
const user: Principal = {
  kind: "token",
  role: "user",
  name: "user",
  tokenId: "user-1",
  expiresAtMs: Number.MAX_SAFE_INTEGER,
  ...caller,
};

type Handler = (request: unknown, call: object) => unknown;

export class Master {
  readonly host: Host;
  readonly metastore = new NamespaceMachine().metastore;
  readonly feed = new ChangeFeed(this.metastore, 0);
  readonly leadership: Leadership;
  readonly proposer: Proposer;
  /** The revocation service of each term in which this master has led. */
  readonly terms: LeaseRecalls[] = [];
  /** Errors of handlers from which a client would not recover by itself. */
  readonly unexpected: unknown[] = [];
  /** Whether the clients are those of one ordinary user, whose uid of 0 passes every check. */
  servesUser = false;
  readonly #peers: readonly Master[];
  readonly #core: RaftCore;
  readonly #machine: MachineHost;
  readonly #handlers = new Map<string, Handler>();
  readonly #reads: ((index: number | undefined) => void)[] = [];
  #applying = Promise.resolve();

  /** `peers` will hold all masters, in the order of `voters`. */
  constructor(id: string, clock: Host, random: Random, peers: readonly Master[]) {
    const { metastore } = this;
    this.host = clock;
    this.#peers = peers;
    this.#core = makeCore({ id, voters, random, electionTicks: 6 });
    const timers = new RecallTimers(metastore, clock);
    this.#machine = new MachineHost({
      metastore,
      onInstalled: () => undefined,
      onApplied: (event) => {
        this.leadership.applied(event.term);
        if (event.applied !== undefined) this.feed.publish(event.index, event.applied.changes);
        // Lose the history now and then, as an overflow or a snapshot does.
        if (random.below(10) === 0) this.feed.reset(event.index);
        timers.seen(event.applied?.changes.leaseRecalls);
        this.proposer.applied(event);
        this.#leases?.applied(event.applied?.changes.leaseRecalls);
      },
    });
    this.leadership = new Leadership({
      clock,
      logger,
      hasBegun: () => true,
      proposeBeginning: () => false,
      lastClusterTimeMs: () => clockOf(metastore).clusterTimeMs,
      onLeaderTerm: (leaderTerm) => {
        const propose = this.proposer.propose.bind(this.proposer);
        this.terms.push(
          new LeaseRecalls({ reader: metastore, propose, leaderTerm, clock, logger }, timers),
        );
        leaderTerm.signal.addEventListener("abort", () => this.proposer.leadershipLost());
      },
    });
    this.proposer = new Proposer({
      clock,
      leadership: this.leadership,
      propose: (payload) => {
        const proposed = this.#core.propose(payload);
        if (!proposed.ok) throw new WeirError(proposed.code, "Cannot propose");
        queueMicrotask(() => this.#takeOutput());
        queueMicrotask(() => this.#machine.speculate({ ...proposed, payload }));
        return proposed;
      },
      contentOf: (command) => contentOf(command, metastore),
      untilAnswered: (recalls) => this.#leases?.untilAnswered(recalls),
      isMetastoreFull: () => false,
      isHandingOver: () => false,
      beforeTurn: (callback) => clock.after(random.below(10), callback),
    });
    this.#serve();
    this.#tick();
  }

  async handle(method: string, request: object, { signal } = new AbortController()) {
    const call = {
      signal,
      aborted: false,
      principal: this.servesUser ? user : insecurePrincipal,
      charge: () => undefined,
      connection: { id: 0 },
    };
    try {
      const admitted = this.servesUser
        ? { ...request, caller, isUntrusted: true }
        : { ...request, caller: "superuser" };
      return await this.#handlers.get(method)!(admitted, call);
    } catch (error) {
      const isMissing = ["confirmFeed", "lookup"].includes(method) && hasCode(error, "NotFound");
      if (!isMissing && !hasCode(error, "NotLeader", "Unavailable", "Busy", "SessionExpired"))
        this.unexpected.push(error);
      throw error;
    }
  }

  step(input: Input): void {
    this.#core.step(input);
    this.#takeOutput();
  }

  get #leases(): LeaseRecalls | undefined {
    return this.leadership.leaderTerm && this.terms.at(-1);
  }

  #serve(): void {
    const { metastore, leadership, proposer, feed, host: clock } = this;
    const layouts = { layoutOf: () => Promise.resolve(undefined) };
    const withoutUfs = {
      dispatcher: { stalls: { totalMs: 0 } },
      layouts,
      observer: {
        freshness: new Freshness(() => leadership.clusterTimeMs()),
        writeChecks: { namesToCheck: () => [] },
        loadAttributes: () => undefined,
        cached: { stateOf: () => "loaded" },
      },
    };
    const leading = () =>
      this.#leases && { ...withoutUfs, leases: this.#leases, leaderTerm: leadership.leaderTerm };
    const parts = {
      config,
      metastore,
      leadership,
      proposer,
      feed,
      clock,
      logger,
      leading,
      machine: this.#machine,
      follower: {
        layouts: () => layouts,
        freshness: { clusterTimeMs: () => Infinity, fetch: () => Promise.resolve() },
      },
      raft: { readIndex: () => this.#readIndex() },
      leader: (signal: AbortSignal) => leadership.whenLeading(signal).then(leading),
    } as unknown as MasterParts;
    const handle = ({ name }: { name: string }, handler: Handler) =>
      this.#handlers.set(name, handler);
    const server = { handle, handleStream: handle } as unknown as RpcServer & MasterServer;
    for (const serve of [serveSessions, serveNamespace, serveDirectoryLeases, serveFeed])
      serve(server, parts);
  }

  async #readIndex(): Promise<number> {
    const index = await new Promise<number | undefined>((resolve) => {
      this.step({ kind: "read", id: this.#reads.push(resolve) - 1 });
    });
    if (index === undefined) throw this.leadership.error();
    return index;
  }

  #tick(): void {
    this.step({ kind: "tick" });
    this.host.after(tickMs, () => this.#tick());
  }

  #takeOutput(): void {
    const { persist, send, sendAfterPersist, apply, reads } = this.#core.take();
    const { id: nodeId, role, term, leader, commitIndex, lastIndex, appliedIndex } = this.#core;
    this.leadership.update({
      nodeId,
      role,
      term,
      commitIndex,
      lastIndex,
      appliedIndex,
      stage: "member",
      leaderName: leader,
      leaderRpcAddress: leader,
    });
    for (const message of [...send, ...sendAfterPersist]) {
      const to = this.#peers[Number(message.to)]!;
      void this.host.send(to.host).then(() => to.step({ kind: "receive", message }));
    }
    for (const { id, index } of reads) this.#reads[id]!(index);
    if (apply.length > 0) {
      this.#applying = this.#applying
        .then(() => this.#machine.apply(apply))
        .then(() => this.step({ kind: "applied", index: apply.at(-1)!.index }));
    }
    if (persist !== undefined) this.step({ kind: "persisted", sequence: persist.sequence });
  }
}

/**
 * Bootstraps a new cluster, or joins an existing one.
 *
 * An empty master cannot tell a new cluster from one whose disks were lost, so it waits until an
 * operator initializes the cluster or adds it to an existing one. On `initialize`, the first master
 * by name assigns each a random node id. Each master journals that list (stage `forming`) and
 * becomes a `member` after all have done so.
 *
 * Invariants
 * 1. A master that lost its journal never reuses its node id, because it has forgotten votes and
 *    entries. An id may be offered again only while no node has reached stage `member`.
 * 2. A node takes part in consensus only in stage `member`, recorded as a term above 0.
 * 3. Bootstrap does not start while a configured master is unreachable or has data.
 * 4. Only `initialize` starts a bootstrap, and a call that fails is not remembered.
 */
import { randomUUID } from "node:crypto";
import { assert } from "../../lib/assert.ts";
import { addToGroup } from "../../lib/collections/groups.ts";
import { WeirError } from "../../lib/errors.ts";
import { partlyInitialized, uninitializedHint } from "../../lib/uninitialized.ts";
import type { Logger } from "../../lib/logger.ts";
import { decode, encode } from "../../lib/codec/schema.ts";
import { Retry } from "../../lib/retry/retry.ts";
import type { Journal } from "../journal.ts";
import type { Peer, Transport } from "./network/transport.ts";
import type { Term } from "../types.ts";
import type { FramedSocket } from "./network/framed-socket.ts";
import {
  type Accepted,
  admitted,
  type Binding,
  bootstrap,
  type Bootstrap,
  type Identity,
  Refusal,
} from "./network/handshake.ts";

const replyTimeoutMs = 5000;
const written = Buffer.from("written");

/**
 * The result of polling another master. `away` is a temporary failure, `refused` a permanent one.
 */
type PollResult =
  Accepted | { readonly kind: "away" } | { readonly kind: "refused"; reason: string };

/** Whether an empty master waits for a new cluster, or to be added to an existing one. */
export type StartupMode = "forming" | "joining";

export interface BootstrapperOptions {
  readonly name: string;
  readonly clusterName: string;
  readonly peers: readonly Peer[];
  readonly journal: Journal;
  readonly logger: Logger;
  /** Called after each poll of the other masters, until this node is a member. */
  readonly onStartupMode: (mode: StartupMode) => void;
  /** Returns whether this node id is or was a member. Undefined until the log has been read. */
  readonly wasMember: () => boolean | undefined;
}

export class Bootstrapper {
  readonly #options: BootstrapperOptions;
  #identity: Identity;
  #isWriting = false;
  /**
   * True if this node joined the cluster after the process started, so its id is newly generated.
   */
  #isNew = false;
  /** Messages already logged, to avoid repeating them. */
  readonly #logged = new Set<string>();

  /** @throws WeirError `ConfigInvalid` when the journal belongs to a master of another name */
  constructor(options: BootstrapperOptions) {
    this.#options = options;
    const { name, clusterName, journal } = options;
    const { nodeId, clusterId, members, hardState } = journal.state;
    if (nodeId !== undefined) checkOwn(name, members ?? [], nodeId);
    const stage = nodeId === undefined ? "empty" : hardState.term > 0 ? "member" : "forming";
    this.#identity = { name, clusterName, stage, nodeId, clusterId, members };
  }

  get identity(): Identity {
    return this.#identity;
  }

  /** Handles a bootstrap connection from another master. */
  async serve(socket: FramedSocket): Promise<void> {
    try {
      for (;;) {
        const request = await socket.next(replyTimeoutMs);
        await this.#adopt(decode(bootstrap, request, "bootstrap"));
        socket.write([written]);
      }
    } catch {
      socket.close();
    }
  }

  /**
   * Handles the leader's request that this master join the cluster. Responds with this master's
   * node id, generating it if needed.
   */
  async serveAdmission(socket: FramedSocket): Promise<void> {
    try {
      const request = await socket.next(replyTimeoutMs);
      const nodeId = await this.#join(decode(bootstrap, request, "admission"));
      const wasMember = this.#options.wasMember() ?? (this.#isNew ? false : undefined);
      if (wasMember === undefined) throw new WeirError("Unavailable", "The log is still loading");
      socket.write([encode(admitted, { nodeId, wasMember })]);
      // Wait for the leader to close the connection, because closing it here could discard the
      // response.
      await socket.next(replyTimeoutMs);
    } catch (error) {
      this.#options.logger.debug({ error: String(error) }, "an admission ended");
    } finally {
      socket.close();
    }
  }

  /**
   * Resolves once this node may take part in consensus.
   * @throws WeirError `ConfigInvalid` if the configured masters cannot form a cluster
   */
  async run(transport: Transport, signal: AbortSignal): Promise<void> {
    // The masters start at about the same time, and the cluster waits for the last one to look.
    const retry = new Retry({ firstMs: 100, maxMs: 100 }, { signal });
    while (this.#identity.stage !== "member") {
      signal.throwIfAborted();
      const views = await this.#pollOthers(transport);
      signal.throwIfAborted();
      if (await this.#act(transport, views)) return;
      if (retry.failures % 600 === 10) this.#logWaiting(views);
      await retry.pause();
    }
  }

  /** The first master by name assigns the node ids, so that there is only one coordinator. */
  get coordinator(): Peer {
    return this.#options.peers.reduce((first, peer) => (peer.name < first.name ? peer : first));
  }

  /**
   * Starts a new cluster, which `run` then completes. Only the coordinator may call it. Returns
   * false, and changes nothing, if this master is not empty.
   * @throws WeirError `AlreadyExists` if another master has data; `Unavailable` if one does not
   *   respond; `ConfigInvalid` if one refuses this master, or their number is even
   */
  async initialize(transport: Transport): Promise<boolean> {
    assert(this.#isFirst, "Only the coordinator initializes a cluster");
    const views = await this.#pollOthers(transport);
    if (this.#identity.stage !== "empty" || this.#isWriting) return false;
    const withData = namesOf(views, (view) => view.kind === "accepted" && view.stage !== "empty");
    if (withData.length > 0) throw partlyInitialized(withData, [this.#options.name]);
    this.#checkCount();
    for (const view of views.values()) {
      if (view.kind === "refused") throw new WeirError("ConfigInvalid", view.reason);
    }
    const away = namesOf(views, (view) => view.kind === "away");
    if (away.length > 0) {
      throw new WeirError(
        "Unavailable",
        `"${this.#options.name}" cannot connect to the Raft port of ${away.join(", ")}; see its log`,
      );
    }
    await this.#adopt(this.#assignIds());
    return true;
  }

  /** Advances bootstrap using the poll results. Returns true once this node is a member. */
  async #act(transport: Transport, views: ReadonlyMap<Peer, PollResult>): Promise<boolean> {
    const all = [...views.values()];
    this.#checkNotRefused(all);
    if (this.#identity.stage === "empty") {
      const isFormed = this.#reportExistingCluster(views);
      this.#options.onStartupMode(isFormed ? "joining" : "forming");
      return false;
    }
    this.#options.onStartupMode("forming");
    const { clusterId } = this.#identity;
    const isBound = (view: PollResult) => view.kind === "accepted" && view.clusterId === clusterId;
    // If any peer is already a member, this node can start too, because that peer has confirmed
    // that all masters saved the member list.
    const isBegun = all.some(
      (view) => isBound(view) && view.kind === "accepted" && view.stage === "member",
    );
    if (isBegun || all.every(isBound)) {
      await this.#begin();
      return true;
    }
    // Hand out node ids only if every peer is reachable and none has started voting. Otherwise a
    // master that lost its journal could regain its old id and vote twice.
    const mayOffer = all.every(
      (view) => view.kind === "accepted" && (view.stage === "empty" || isBound(view)),
    );
    if (!this.#isFirst || !mayOffer) return false;
    for (const [peer, view] of views) {
      if (view.kind === "accepted" && view.stage === "empty") await this.#offer(transport, peer);
    }
    return false;
  }

  get #isFirst(): boolean {
    return this.coordinator.name === this.#options.name;
  }

  #assignIds(): Bootstrap {
    const names = this.#options.peers.map((peer) => peer.name).sort();
    return {
      clusterId: randomUUID(),
      members: names.map((name) => ({ name, nodeId: randomUUID() })),
      lastIndex: undefined,
    };
  }

  async #adopt(agreed: Bootstrap): Promise<void> {
    const { name, clusterName, journal, logger } = this.#options;
    const { clusterId, members } = agreed;
    if (this.#identity.clusterId === clusterId) return;
    const nodeId = members.find((member) => member.name === name)?.nodeId;
    if (this.#identity.stage !== "empty" || this.#isWriting || nodeId === undefined) {
      throw new WeirError(
        "Stale",
        "Cannot form the cluster: this master already belongs to a cluster, is joining one, or is not a proposed member",
      );
    }
    this.#checkListed(members);
    this.#isWriting = true;
    try {
      await journal.initialize({ nodeId, clusterId, members });
    } finally {
      this.#isWriting = false;
    }
    this.#identity = { name, clusterName, stage: "forming", nodeId, clusterId, members };
    logger.info({ clusterId, nodeId }, "saved the member list of the new cluster");
  }

  /** Joins an existing cluster and returns this node's id. */
  async #join({ clusterId, members, lastIndex: admittedAt }: Bootstrap): Promise<string> {
    const { name, clusterName, journal, logger } = this.#options;
    // This node has already joined, so return the same id. The leader retries if the response was
    // lost, or if leadership changed before the new member was logged.
    if (this.#identity.clusterId === clusterId && this.#identity.stage === "member") {
      return this.#identity.nodeId!;
    }
    if (this.#identity.stage !== "empty" || this.#isWriting) {
      throw new WeirError(
        "Stale",
        "Cannot join a cluster: this master already belongs to one, or is forming or joining one",
      );
    }
    const nodeId = randomUUID();
    // Save `members` without adding this node. It must not count itself as a member until a
    // configuration entry in the log adds it.
    this.#isWriting = true;
    try {
      await journal.initialize({ nodeId, clusterId, members, admittedAt });
      await this.#writeFirstTerm();
    } finally {
      this.#isWriting = false;
    }
    this.#isNew = true;
    this.#identity = { name, clusterName, stage: "member", nodeId, clusterId, members };
    logger.info({ clusterId, nodeId }, "admitted to the cluster");
    return nodeId;
  }

  async #begin(): Promise<void> {
    await this.#writeFirstTerm();
    this.#identity = { ...this.#identity, stage: "member" };
    this.#options.logger.info({ clusterId: this.#identity.clusterId }, "the cluster is formed");
  }

  #writeFirstTerm(): Promise<void> {
    const hardState = { term: 1 as Term, vote: undefined };
    return this.#options.journal.append({ hardState, entries: [] });
  }

  async #pollOthers(transport: Transport): Promise<ReadonlyMap<Peer, PollResult>> {
    const others = this.#options.peers.filter((peer) => peer.name !== this.#options.name);
    const poll = async (peer: Peer) => [peer, await this.#poll(transport, peer)] as const;
    return new Map(await Promise.all(others.map(poll)));
  }

  async #poll(transport: Transport, peer: Peer): Promise<PollResult> {
    try {
      const { socket, accepted } = await transport.connect(peer, "bootstrap");
      socket.close();
      return accepted;
    } catch (error) {
      if (!(error instanceof Refusal)) return { kind: "away" };
      transport.logPeerProblem(peer.name, error.message);
      return error.permanent ? { kind: "refused", reason: error.message } : { kind: "away" };
    }
  }

  async #offer(transport: Transport, peer: Peer): Promise<void> {
    const { clusterId, members } = this.#identity;
    try {
      const { socket } = await transport.connect(peer, "bootstrap");
      socket.write([
        encode(bootstrap, { clusterId: clusterId!, members: members!, lastIndex: undefined }),
      ]);
      await socket.next(replyTimeoutMs);
      socket.close();
    } catch (error) {
      this.#options.logger.warn(
        { peer: peer.name, error: String(error) },
        "cannot send the bootstrap member list",
      );
    }
  }

  #checkNotRefused(all: readonly PollResult[]): void {
    const reasons = all.flatMap((view) => (view.kind === "refused" ? [view.reason] : []));
    if (reasons.length > 0 && reasons.length === all.length) {
      throw new WeirError("ConfigInvalid", reasons.join("; "));
    }
  }

  /** Rejects an even number of masters. Four, for example, tolerate no more failures than three. */
  #checkCount(): void {
    const names = this.#options.peers.map((peer) => peer.name);
    if (names.length % 2 === 1) return;
    throw new WeirError(
      "ConfigInvalid",
      `Cannot form a cluster of ${names.length} masters (${names.join(", ")}): expected an odd number (1, 3, 5 or 7)`,
    );
  }

  /** Rejects a member list that differs from the configuration file. */
  #checkListed(members: readonly Binding[]): void {
    const { name, peers } = this.#options;
    const offered = members.map((member) => member.name).sort();
    const configured = peers.map((peer) => peer.name).sort();
    if (offered.join() === configured.join()) return;
    throw new WeirError(
      "ConfigInvalid",
      `Cannot form a cluster of ${offered.join(", ")}: the configuration of "${name}" lists ${configured.join(", ")}`,
    );
  }

  /** Returns whether a cluster already exists, and logs instructions for joining it. */
  #reportExistingCluster(views: ReadonlyMap<Peer, PollResult>): boolean {
    const { name, clusterName, peers } = this.#options;
    const own = peers.find((peer) => peer.name === name);
    const options =
      own === undefined
        ? ""
        : ` --host ${own.host} --raft-port ${own.port} --rpc-port ${own.rpcPort ?? 0}`;
    const clusters = new Map<string, string[]>();
    for (const [peer, view] of views) {
      if (view.kind !== "accepted" || view.clusterId === undefined || view.stage !== "member")
        continue;
      addToGroup(clusters, view.clusterId, peer.name);
      const advice =
        view.boundTo === undefined
          ? `"${peer.name}" belongs to cluster ${view.clusterId}, which does not have a member of that ` +
            `name; run "weir cluster add ${name}${options}", or start with empty masters only`
          : `"${peer.name}" has that name registered to node ${view.boundTo}, whose data is missing here; restore the data ` +
            `directory, or run "weir cluster replace ${name}${options}"`;
      this.#logOnce(`Cannot join cluster "${clusterName}" as "${name}" yet: ${advice}`);
    }
    if (clusters.size > 1) {
      const held = [...clusters].map(([id, holders]) => `${id} (${holders.join(", ")})`);
      this.#logOnce(
        `Cannot tell which cluster "${name}" should join: the configuration lists masters of ${held.join(" and ")}`,
      );
    }
    return clusters.size > 0;
  }

  #logOnce(message: string): void {
    if (this.#logged.has(message)) return;
    this.#logged.add(message);
    this.#options.logger.error({ stage: this.#identity.stage }, message);
  }

  #logWaiting(views: ReadonlyMap<Peer, PollResult>): void {
    const waitsFor = namesOf(views, (view) => view.kind !== "accepted");
    const withData = namesOf(views, (view) => view.kind === "accepted" && view.stage === "member");
    if (withData.length > 0) {
      this.#options.logger.warn(
        { stage: this.#identity.stage, withData },
        "this master is empty and is waiting to be added to the existing cluster",
      );
      return;
    }
    this.#options.logger.warn(
      { stage: this.#identity.stage, waitsFor },
      this.#identity.stage === "empty"
        ? `this master is uninitialized. ${uninitializedHint}`
        : "the cluster is not formed yet: every listed master must be reachable",
    );
  }
}

function namesOf(
  views: ReadonlyMap<Peer, PollResult>,
  matches: (view: PollResult) => boolean,
): string[] {
  return [...views].filter(([, view]) => matches(view)).map(([peer]) => peer.name);
}

/**
 * Throws if the journal belongs to a master with another name. This cannot be checked for a master
 * that joined after bootstrap, because `members` does not include it.
 */
function checkOwn(name: string, members: readonly Binding[], nodeId: string): void {
  const owner = members.find((member) => member.nodeId === nodeId)?.name;
  if (owner === undefined || owner === name) return;
  throw new WeirError(
    "ConfigInvalid",
    `Cannot use the journal of "${name}": it belongs to "${owner}" in a cluster with the masters ` +
      members.map((member) => member.name).join(", "),
  );
}

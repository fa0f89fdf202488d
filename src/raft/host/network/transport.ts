/**
 * TLS transport between masters: one connection per peer and direction, plus one per snapshot.
 *
 * Invariants
 * 1. A valid handshake precedes all messages. Until then, connections are limited in frame size,
 *    duration and number.
 * 2. Messages to an unreachable or slow peer are dropped to bound memory. The core retransmits.
 * 3. Silent connections are closed, so recovery from a partition does not wait for TCP backoff.
 * 4. If there is no outgoing connection to a peer, replies go back over its incoming connection.
 * 5. A member is tried at its logged address and then at its configured address, because all
 *    members may have moved at once. The handshake confirms its identity.
 * 6. Both ends present a master's certificate. Nothing from any other peer is decoded.
 * 7. While a member is connected, the same node id is refused from any other address.
 */
import { once } from "node:events";
import type { AddressInfo, Socket } from "node:net";
import type { Clock } from "../../../lib/clock.ts";
import { addToGroup } from "../../../lib/collections/groups.ts";
import { hasCode, WeirError } from "../../../lib/errors.ts";
import type { Logger } from "../../../lib/logger.ts";
import { decode, encode } from "../../../lib/codec/schema.ts";
import { shortened } from "../../../lib/truncate-text.ts";
import type { Credentials } from "../../../security/tls/credentials.ts";
import { hasRole, type Principal } from "../../../security/principal.ts";
import { Listener } from "../../../security/tls/listener.ts";
import { connectTo, handshakeProblem } from "../../../security/tls/tls.ts";
import { FramedSocket } from "./framed-socket.ts";
import {
  type Accepted,
  answerHello,
  type Hello,
  hello,
  helloOf,
  helloReply,
  type Identity,
  type Roster,
  type Refused,
  reasonOf,
  versionRefusal,
  Refusal,
} from "./handshake.ts";
import { beat, beatMs, Link, type Peer, takesMessages, watchSilence } from "./link.ts";
import type { MemberAddress } from "../../membership/member-change.ts";
import { decodeMessage, encodeMessage, haveSameBytes } from "../../messages.ts";
import type { Message, NodeId } from "../../types.ts";

export type { Peer } from "./link.ts";
import type { AuditEvent } from "../../../security/audit-log.ts";
import type { Build } from "../../../lib/codec/format-version.ts";

/** Long enough for a TLS handshake between two processes that are short of CPU time. */
const handshakeTimeoutMs = 6000;
/** Limit on connections awaiting a handshake, and separately on non-member connections. */
const maxUntrusted = 64;
/** Limit on log messages remembered for deduplication, so that peers cannot exhaust memory. */
const maxComplaints = 1000;
/** Maximum length of a logged reason, in characters. */
const longestReason = 1000;
const certificateHint = "Hint: compare the output of weir cert ls on both hosts";

export interface TransportOptions {
  readonly listen: { readonly host: string; readonly port: number };
  /** All masters of the configuration file, this one included. */
  readonly peers: readonly Peer[];
  /** The master's certificate for mutual TLS. Undefined with `security.insecure`. */
  readonly credentials?: Credentials | undefined;
  /** Called, for the audit log, when a peer connects without a valid master certificate. */
  readonly onDenied?: ((event: AuditEvent) => void) | undefined;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly identity: () => Identity;
  readonly roster: () => Roster;
  readonly clusterVersion?: () => number | undefined;
  readonly onMessage: (message: Message) => void;
  /** Called when a peer connects to send a snapshot. The callback owns the socket. */
  readonly onSnapshot: (socket: FramedSocket, from: NodeId) => void;
  /** Called for an incoming bootstrap connection. The callback owns the socket. */
  readonly onBootstrap: (socket: FramedSocket) => void;
  /** Called when a leader connects to admit this master. The callback owns the socket. */
  readonly onAdmission: (socket: FramedSocket) => void;
  /**
   * Called when a member's process appears to have exited: its connection closed, and reconnecting
   * was refused.
   */
  readonly onGone: (nodeId: NodeId) => void;
  /** Called when a member permanently rejects this node. See `refusals`. */
  readonly onRefused: (peer: string, refusal: Refusal) => void;
}

/** An incoming connection. */
interface Inbound {
  readonly socket: FramedSocket;
  /**
   * Log index of the latest committed membership that, according to the peer, includes the peer.
   * Used to tell whether it has been removed since.
   */
  readonly knownAt: number | undefined;
  /** The caller's advertised address. */
  readonly place: MemberAddress | undefined;
  /** Called for each frame. */
  readonly listeners: Set<() => void>;
}

export class Transport {
  readonly #options: TransportOptions;
  readonly #server: Listener;
  readonly #logger: Logger;
  readonly #sockets = new Set<Socket>();
  readonly #links = new Map<NodeId, Link>();
  /** Each peer's newest open connection. */
  readonly #inbound = new Map<NodeId, Inbound>();
  /** All open incoming connections with their peers, oldest first. */
  readonly #allInbound = new Map<Inbound, NodeId>();
  /** Members last reached at the address in the configuration file, not the one in the Raft log. */
  readonly #moved = new Map<NodeId, Peer>();
  /**
   * Peers that do not recognize this node: they know its name under another node id, or not at all.
   */
  readonly #disowning = new Set<NodeId>();
  readonly #complaints = new Set<string>();
  /** Connections that have not completed the handshake, oldest first. */
  readonly #handshaking = new Set<FramedSocket>();
  /**
   * Connections without a master's certificate, which are about to be refused. They have their own
   * limit, so that a flood of them cannot push out connections from real masters.
   */
  readonly #refusing = new Set<FramedSocket>();
  /**
   * Connections from peers that need not be members, oldest first. They are used to form a cluster,
   * add a master or check an address.
   */
  readonly #nonMembers = new Set<FramedSocket>();
  #isClosed = false;

  private constructor(options: TransportOptions) {
    this.#options = options;
    this.#logger = options.logger;
    this.#server = new Listener(options.credentials, (socket, peer) => {
      this.#track(socket);
      const stranger = new FramedSocket(socket, Number.POSITIVE_INFINITY);
      const from = socket.remoteAddress ?? "?";
      if (peer instanceof WeirError || !hasRole(peer, "master")) {
        this.#bound(this.#refusing, stranger, "have no master's certificate");
      } else {
        this.#server.admit(socket);
        this.#bound(this.#handshaking, stranger, "have not completed the handshake");
      }
      void this.#accept(stranger, peer, from).catch((error: unknown) => {
        this.#noteFailed(from, error);
        stranger.close();
      });
    });
  }

  /** @throws WeirError `Unavailable` when the address cannot be listened on */
  static async listen(options: TransportOptions): Promise<Transport> {
    const transport = new Transport(options);
    const { host, port } = options.listen;
    transport.#server.listen(port, host);
    try {
      await once(transport.#server, "listening");
    } catch (cause) {
      throw new WeirError(
        "Unavailable",
        `Cannot listen on "${host}:${port}" for other masters: ${(cause as Error).message}`,
        { cause },
      );
    }
    transport.#server.on("error", ({ message: error }) =>
      transport.#logger.error({ error }, "cannot accept a connection"),
    );
    return transport;
  }

  get port(): number {
    return (this.#server.address() as AddressInfo).port;
  }

  /** Maintains outgoing connections to exactly these peers. */
  setLinks(targets: ReadonlyMap<NodeId, Peer>): void {
    for (const [id, link] of this.#links) {
      const peer = targets.get(id);
      if (peer !== undefined && isSameAddress(peer, link.peer)) continue;
      link.close();
      this.#links.delete(id);
    }
    if (this.#isClosed) return;
    const { identity, peers } = this.#options;
    const own = peers.find(({ name }) => name === identity().name);
    for (const [id, peer] of targets) {
      // Skip a member that has this node's own name and address. It is the old master that this
      // node replaces, and connecting to it would reach this node itself.
      if (own !== undefined && isSameAddress(peer, own)) continue;
      if (!this.#links.has(id)) this.#links.set(id, this.#makeLink(id, peer));
    }
  }

  /** The peers to which this node maintains an outgoing connection. */
  get targets(): ReadonlyMap<NodeId, Peer> {
    return new Map([...this.#links].map(([id, { peer }]) => [id, peer]));
  }

  /** Disconnects removed members. They learn of their removal when they reconnect. */
  disconnectRemoved(): void {
    const roster = this.#options.roster();
    for (const [id, { socket, knownAt }] of this.#inbound) {
      if (roster.wasRemoved(id, knownAt)) socket.close();
    }
  }

  /**
   * The members that currently reject this node permanently, with their errors. Rejections by
   * masters that have no data are ignored.
   */
  get refusals(): ReadonlyMap<NodeId, Error> {
    const refusals = new Map<NodeId, Error>();
    for (const [id, { refusal }] of this.#links) {
      if (refusal !== undefined) refusals.set(id, refusal);
    }
    return refusals;
  }

  /** Sends each peer's messages in order in one write. Drops messages for unavailable peers. */
  send(messages: readonly Message[]): void {
    if (messages.length === 0) return;
    const payloads = new Map<NodeId, Uint8Array[]>();
    let last: { readonly message: Message; readonly encoded: Uint8Array } | undefined;
    for (const message of messages) {
      if (!this.#takesMessages(message.to)) continue;
      if (last === undefined || !haveSameBytes(last.message, message)) {
        last = { message, encoded: encodeMessage(message) };
      }
      addToGroup(payloads, message.to, last.encoded);
    }
    for (const [to, queued] of payloads) {
      const link = this.#links.get(to);
      if (link?.takesMessages === true) link.write(queued);
      else this.#inbound.get(to)!.socket.write(queued);
    }
  }

  /** Names of connected peers that do not recognize this node as a member. */
  get disowning(): readonly string[] {
    const links = [...this.#links].filter(([id, { isOpen }]) => isOpen && this.#disowning.has(id));
    return links.map(([, { peer }]) => peer.name).sort();
  }

  /** Forgets which peers did not recognize this node. Called once it has become a member. */
  forgetDisowning(): void {
    this.#disowning.clear();
  }

  #noteBinding(peer: NodeId, { boundTo }: Accepted): void {
    if (boundTo === this.#options.identity().nodeId) this.#disowning.delete(peer);
    else this.#disowning.add(peer);
  }

  /** This node's address according to its configuration file. */
  get place(): MemberAddress | undefined {
    const { name } = this.#options.identity();
    const own = this.#options.peers.find((peer) => peer.name === name);
    if (own?.rpcPort === undefined) return undefined;
    return { host: own.host, raftPort: own.port, rpcPort: own.rpcPort };
  }

  /** The addresses advertised by connected peers. */
  get advertisedAddresses(): ReadonlyMap<NodeId, MemberAddress> {
    const claims = new Map<NodeId, MemberAddress>();
    for (const [id, { place }] of this.#inbound) if (place !== undefined) claims.set(id, place);
    return claims;
  }

  /**
   * Returns the best known address of a member, or undefined if this node does not connect to it.
   */
  peerOf(id: NodeId): Peer | undefined {
    const link = this.#links.get(id);
    return link === undefined ? undefined : (this.#moved.get(id) ?? link.peer);
  }

  /** Returns a member's build while this node's connection to it is open. */
  buildOf(id: NodeId): Build | undefined {
    return this.#links.get(id)?.build;
  }

  /** Whether a connection with a member is open, in either direction. */
  hasConnection(id: NodeId): boolean {
    return this.#links.get(id)?.isOpen === true || this.#inbound.has(id);
  }

  /**
   * Connects to `peer` and completes the handshake.
   * @throws Refusal if the peer rejects this node
   * @throws WeirError `Unavailable` if the peer is unreachable
   */
  async connect(
    peer: Peer,
    purpose: Hello["purpose"],
  ): Promise<{ socket: FramedSocket; accepted: Accepted }> {
    if (this.#isClosed)
      throw new WeirError("Unavailable", "Cannot connect: this master is stopping");
    const { credentials } = this.#options;
    const raw = connectTo(peer, credentials, "master", () => undefined);
    this.#track(raw);
    const timer = setTimeout(() => raw.destroy(), handshakeTimeoutMs);
    try {
      await new Promise<void>((resolve, reject) => {
        raw.once(credentials === undefined ? "connect" : "secureConnect", resolve);
        raw.once("error", reject);
        raw.once("close", () =>
          reject(new Error("no answer. Hint: open that port in the firewalls between the masters")),
        );
      });
    } catch (cause) {
      raw.destroy();
      const problem = handshakeProblem(raw, cause);
      if (problem !== undefined) this.logPeerProblem(peer.name, problem);
      throw new WeirError(
        "Unavailable",
        `Cannot connect to "${peer.name}" at "${peer.host}:${peer.port}": ${(cause as Error).message}`,
        { cause },
      );
    } finally {
      clearTimeout(timer);
    }
    const socket = new FramedSocket(raw, 1);
    try {
      const { identity, roster } = this.#options;
      const clusterVersion = this.#options.clusterVersion?.();
      const rest = { knownAt: roster().knownAt, place: this.place, clusterVersion };
      socket.write([encode(hello, helloOf(identity(), purpose, peer.name, rest))]);
      const reply = decode(helloReply, await socket.next(handshakeTimeoutMs), "helloReply");
      if (reply.kind === "refused") {
        const reason = reasonOf(reply, { own: identity().name, peer: peer.name });
        throw new Refusal(peer.name, { ...reply, reason });
      }
      return { socket, accepted: reply };
    } catch (error) {
      socket.close();
      throw error;
    }
  }

  /** Logs an error about an incompatible peer, once per distinct reason. */
  logPeerProblem(peer: string, reason: string): void {
    const who = shortened(peer);
    const why = shortened(reason, longestReason);
    if (!this.#isFirstOccurrence(`${who}: ${why}`)) return;
    this.#logger.error({ peer: who, reason: why }, `Cannot work with master "${who}": ${why}`);
  }

  /** Returns true the first time that a message is seen. */
  #isFirstOccurrence(complaint: string): boolean {
    if (this.#complaints.has(complaint)) return false;
    if (this.#complaints.size >= maxComplaints) this.#complaints.clear();
    this.#complaints.add(complaint);
    return true;
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    for (const link of this.#links.values()) link.close();
    for (const socket of this.#sockets) socket.destroy();
    if (!this.#server.listening) return;
    this.#server.close();
    await once(this.#server, "close");
  }

  #track(socket: Socket): void {
    this.#sockets.add(socket);
    socket.on("close", () => this.#sockets.delete(socket));
  }

  /** Adds a connection to a set, and closes the oldest if the set exceeds `maxUntrusted`. */
  #bound(kind: Set<FramedSocket>, caller: FramedSocket, what: string): void {
    kind.add(caller);
    caller.onClose(() => kind.delete(caller));
    if (kind.size <= maxUntrusted) return;
    const [oldest] = kind;
    oldest!.close();
    const reason = `more than ${maxUntrusted} connections ${what}`;
    if (this.#isFirstOccurrence(reason))
      this.#options.logger.warn({ reason }, "closed a connection");
  }

  #noteFailed(from: string, thrown: unknown): void {
    const logger = this.#logger;
    const isDamage = thrown instanceof Error && hasCode(thrown.cause, "ProtocolError");
    const error = isDamage ? thrown.cause : thrown;
    const message = error instanceof Error ? error.message : String(error);
    const known = { peer: from, error: shortened(message, longestReason) };
    const isProtocolError =
      hasCode(error, "ProtocolError") && this.#isFirstOccurrence(`${from}: ${known.error}`);
    if (isProtocolError) logger.warn(known, "closed a connection: the peer is not a Weir master");
    else logger.debug(known, "a peer's connection failed");
  }

  async #refuse(socket: FramedSocket, name: string, reply: Refused): Promise<void> {
    socket.write([encode(helloReply, reply)]);
    if (reply.permanent) this.logPeerProblem(name, reply.reason);
    // Let the peer close the connection. Closing it here could lose the refusal that was just sent.
    await socket.next(handshakeTimeoutMs).catch(() => undefined);
    socket.close();
  }

  async #accept(
    socket: FramedSocket,
    principal: Principal | WeirError,
    from: string,
  ): Promise<void> {
    const { identity, roster, peers } = this.#options;
    const { onSnapshot, onBootstrap, onAdmission } = this.#options;
    const known = principal instanceof WeirError ? undefined : principal;
    const isMaster = known !== undefined && hasRole(known, "master");
    if (!isMaster) {
      const result = known === undefined ? "Unauthenticated" : "NotPermitted";
      this.#options.onDenied?.({ principal: known, peer: from, operation: "raft", result });
    }
    const encoded = await socket.next(handshakeTimeoutMs);
    if (!isMaster) {
      const reason = `it has no valid master certificate. ${certificateHint}`;
      this.logPeerProblem(from, reason);
      // Mark the refusal as temporary. Permanent refusals can make the caller exit, but it should
      // keep retrying until its certificate is replaced.
      const details = { permanent: false, removed: undefined, nodeId: undefined };
      return this.#refuse(socket, from, { kind: "refused", reason, ...details });
    }
    const refusal = versionRefusal(encoded, identity(), this.#options.clusterVersion?.());
    if (refusal !== undefined) {
      this.logPeerProblem(refusal.name, refusal.reply.reason);
      return this.#refuse(socket, refusal.name, refusal.reply);
    }
    const caller = decode(hello, encoded, "hello");
    const names = peers.map((peer) => peer.name);
    const reply = answerHello(identity(), { names, roster: roster() }, caller);
    if (reply.kind === "refused") return this.#refuse(socket, caller.name, reply);
    const original = caller.purpose === "messages" ? this.#inbound.get(caller.nodeId!) : undefined;
    if (original !== undefined && (await this.#isCopy(caller, original))) {
      const { host, raftPort } = original.place!;
      const reason = `"${caller.name}" is running at ${host}:${raftPort}, and this data directory is a copy of its own. Hint: start a new master with an empty directory, and run weir cluster add`;
      const details = { permanent: true, removed: undefined, nodeId: identity().nodeId };
      return this.#refuse(socket, caller.name, { kind: "refused", reason, ...details });
    }
    socket.write([encode(helloReply, reply)]);
    this.#handshaking.delete(socket);
    if (caller.purpose === "messages" || caller.purpose === "snapshot") socket.trust();
    else this.#bound(this.#nonMembers, socket, "are from non-members");
    switch (caller.purpose) {
      case "bootstrap":
        if (caller.nodeId === undefined && reply.boundTo !== undefined) {
          this.logPeerProblem(
            caller.name,
            `it has no data, but its name is bound to node ${reply.boundTo}: ` +
              `restore its data directory, or run "weir cluster replace ${caller.name}"`,
          );
        }
        onBootstrap(socket);
        return;
      case "admission":
        onAdmission(socket);
        return;
      case "address":
        await socket.next(handshakeTimeoutMs).catch(() => undefined);
        socket.close();
        return;
      case "snapshot":
        onSnapshot(socket, caller.nodeId!);
        return;
      case "messages": {
        const { knownAt, place } = caller;
        this.#receive(caller.nodeId!, { socket, knownAt, place, listeners: new Set() });
      }
    }
  }

  /**
   * Returns whether `caller` runs beside another process with its node id. Both would vote and
   * acknowledge entries, each for another leader. A member that has moved looks the same at first,
   * but its old connection falls silent. Frames that were already on their way prove nothing.
   */
  async #isCopy({ place }: Hello, original: Inbound): Promise<boolean> {
    if (place === undefined || original.place === undefined) return false;
    if (place.host === original.place.host && place.raftPort === original.place.raftPort)
      return false;
    const { clock } = this.#options;
    const provenMs = clock.monotonicMs() + beatMs;
    const { listeners, socket } = original;
    let onFrame = () => {};
    const isRunning = await new Promise<boolean>((resolve) => {
      onFrame = () => {
        if (clock.monotonicMs() > provenMs) resolve(true);
      };
      listeners.add(onFrame);
      socket.onClose(() => resolve(false));
    });
    listeners.delete(onFrame);
    return isRunning;
  }

  #receive(from: NodeId, inbound: Inbound): void {
    const { identity, onMessage, clock } = this.#options;
    const { socket } = inbound;
    const self = identity().nodeId!;
    this.#inbound.set(from, inbound);
    this.#allInbound.set(inbound, from);
    socket.onClose(() => {
      this.#allInbound.delete(inbound);
      this.#inbound.delete(from);
      // A peer that still looks for this master's predecessor connects a second time, and hangs up.
      for (const [other, id] of this.#allInbound) if (id === from) this.#inbound.set(from, other);
    });
    // The peer is up again, so skip the reconnect backoff.
    this.#links.get(from)?.reconnectNow();
    const heard = watchSilence(socket, clock, () => undefined);
    socket.onFrame((payload) => {
      heard();
      for (const listener of inbound.listeners) listener();
      if (payload.length === 0) socket.write([beat]);
      else onMessage(decodeMessage(payload, from, self));
    });
  }

  #makeLink(nodeId: NodeId, peer: Peer): Link {
    const { clock, logger, identity, onMessage, onRefused } = this.#options;
    return new Link({
      peer,
      nodeId,
      clock,
      connect: async () => {
        const reached = await this.#reach(nodeId, peer);
        if (reached.accepted.nodeId === nodeId) this.#noteBinding(nodeId, reached.accepted);
        return reached;
      },
      onFrame: (payload) => onMessage(decodeMessage(payload, nodeId, identity().nodeId!)),
      isRefusal: (error) => error instanceof Refusal && error.permanent && error.hasData,
      onFailure: (error) => {
        if (!(error instanceof Refusal)) {
          logger.warn({ peer: peer.name, error: String(error) }, "invalid response from a peer");
        } else if (error.permanent) {
          this.logPeerProblem(peer.name, error.message);
          onRefused(peer.name, error);
        }
      },
      onGone: () => this.#options.onGone(nodeId),
      onWrongNode: (accepted) => {
        this.logPeerProblem(
          peer.name,
          accepted.nodeId === undefined
            ? `it has no data, but its name is bound to node ${nodeId}: restore its data directory, or ` +
                `run "weir cluster replace ${peer.name}"`
            : `it is node ${accepted.nodeId}, but its name is bound to node ${nodeId} here`,
        );
      },
    });
  }

  /**
   * Connects to a member, trying its address from the Raft log and the one from the configuration
   * file. Throws the first error if both fail.
   */
  async #reach(
    nodeId: NodeId,
    logged: Peer,
  ): Promise<{ socket: FramedSocket; accepted: Accepted }> {
    const configured = this.#options.peers.find(({ name }) => name === logged.name);
    if (configured === undefined || isSameAddress(configured, logged)) {
      this.#moved.delete(nodeId);
      return this.connect(logged, "messages");
    }
    const candidates = this.#moved.has(nodeId) ? [configured, logged] : [logged, configured];
    let failure: { readonly error: unknown } | undefined;
    let stranger: Awaited<ReturnType<Transport["connect"]>> | undefined;
    for (const candidate of candidates) {
      try {
        const reached = await this.connect(candidate, "messages");
        if (reached.accepted.nodeId === nodeId) {
          if (candidate === configured) this.#moved.set(nodeId, configured);
          else this.#moved.delete(nodeId);
          return reached;
        }
        reached.socket.close();
        stranger = reached;
      } catch (error) {
        failure ??= { error };
      }
    }
    if (failure === undefined && stranger !== undefined) return stranger;
    throw failure?.error;
  }

  #takesMessages(id: NodeId): boolean {
    if (this.#links.get(id)?.takesMessages === true) return true;
    return takesMessages(this.#inbound.get(id)?.socket);
  }
}

function isSameAddress(a: Peer, b: Peer): boolean {
  return a.name === b.name && a.host === b.host && a.port === b.port;
}

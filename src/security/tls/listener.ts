/**
 * The TCP server behind the RPC and Raft ports.
 *
 * Invariants
 * 1. A connection is pending until its peer has authenticated and `admit` is called. Pending
 *    connections are limited in number and age, and `close` does not wait for them.
 * 2. Age is counted in timer ticks, so a pause of this process does not time out its peers.
 */
import { constants } from "node:crypto";
import { Server, type Socket } from "node:net";
import { createServer, type TLSSocket } from "node:tls";
import { WeirError } from "../../lib/errors.ts";
import { watchCertificate } from "./certificate-watch.ts";
import type { Credentials } from "./credentials.ts";
import { insecurePrincipal, type Principal } from "../principal.ts";
import { identityIn, peerId } from "./certificates.ts";

const maxConnections = 32_768;
export const maxPending = 1024;
const tickMs = 1000;
const timeoutTicks = 10;
const graceTicks = 2;
/** The first byte of a TLS connection (RFC 8446, section 5.1). No valid frame starts with it. */
const handshakeRecord = 0x16;

/**
 * Called for each new connection with the peer's identity or an `Unauthenticated` error. A missing
 * or bad certificate does not end the connection, so that the peer can present a token or be told
 * the reason.
 */
type OnConnection = (socket: Socket, peer: Principal | WeirError) => void;

interface Pending {
  readonly socket: Socket;
  readonly host: string;
  ticks: number;
  /** The trusted CAs at the start of the handshake. */
  ca?: string;
}

export class Listener extends Server {
  /** Connections that have not authenticated yet, oldest first, keyed by `endpointsOf`. */
  readonly #pending = new Map<string, Pending>();
  #ticker: NodeJS.Timeout | undefined;

  /** Uses TLS if there are credentials. Otherwise every peer is admitted at once. */
  constructor(credentials: Credentials | undefined, onConnection: OnConnection) {
    super({ noDelay: true });
    this.maxConnections = maxConnections;
    if (credentials !== undefined) this.#serveTls(credentials, onConnection);
    else {
      this.on("connection", (socket) => {
        // This server runs without TLS. If a client starts a TLS handshake, reply in plain text, so
        // that the client reports a TLS mismatch rather than a network failure.
        socket.once("data", ([first]) => first === handshakeRecord && socket.write("no TLS\n"));
        onConnection(socket, insecurePrincipal);
      });
    }
  }

  /**
   * Marks a connection as authenticated, so that it is no longer subject to the handshake timeout
   * or to the limit on unauthenticated connections.
   */
  admit(socket: Socket): void {
    this.#pending.delete(endpointsOf(socket));
  }

  override close(callback?: (error?: Error) => void): this {
    clearInterval(this.#ticker);
    for (const key of this.#pending.keys()) this.#drop(key);
    return super.close(callback);
  }

  #serveTls(credentials: Credentials, onConnection: OnConnection): void {
    let settings: ReturnType<Credentials["tls"]> | undefined;
    const secure = createServer({ requestCert: true, rejectUnauthorized: false }, (socket) => {
      const ca = this.#pending.get(endpointsOf(socket))?.ca;
      if (ca === undefined) socket.destroy();
      else onConnection(socket, identify(socket, credentials, ca));
    });
    secure.on("tlsClientError", (_error, socket) => socket.destroy());
    this.on("connection", (socket) => {
      const pending = this.#add(socket);
      socket.once("data", (first: Buffer) => {
        socket.pause().unshift(first);
        if (first[0] !== handshakeRecord) {
          const reason = "the server requires TLS. Hint: turn off security.insecure on the client";
          onConnection(socket.resume(), refusal(reason));
          return;
        }
        const current = credentials.tls();
        if (current !== settings) {
          // Disable session tickets, because a resumed TLS session would skip the verification of
          // the client's certificate.
          secure.setSecureContext({
            ...current.options,
            secureOptions: constants.SSL_OP_NO_TICKET,
          });
        }
        settings = current;
        pending.ca = current.options.ca;
        secure.emit("connection", socket);
      });
    });
  }

  #add(socket: Socket): Pending {
    const key = endpointsOf(socket);
    const pending = { socket, host: socket.remoteAddress ?? "", ticks: 0 };
    this.#drop(key);
    this.#pending.set(key, pending);
    socket.on("error", () => undefined);
    socket.on("close", () => this.#pending.get(key) === pending && this.#pending.delete(key));
    if (this.#pending.size > maxPending) this.#drop(this.#victim());
    this.#ticker ??= setInterval(() => {
      for (const [each, waiting] of this.#pending) {
        if (++waiting.ticks > timeoutTicks) this.#drop(each);
      }
    }, tickMs).unref();
    return pending;
  }

  /**
   * Chooses the unauthenticated connection to drop when there are too many: the oldest one from the
   * host that has the most. If even that one is recent, chooses the host's newest instead, so that
   * earlier handshakes can finish when many clients reconnect at once.
   */
  #victim(): string {
    const byHost = new Map<string, string[]>();
    let most: string[] = [];
    for (const [key, { host }] of this.#pending) {
      const keys = byHost.get(host) ?? [];
      byHost.set(host, keys);
      if (keys.push(key) > most.length) most = keys;
    }
    return most.at(this.#pending.get(most[0]!)!.ticks >= graceTicks ? 0 : -1)!;
  }

  #drop(key: string): void {
    this.#pending.get(key)?.socket.destroy();
    this.#pending.delete(key);
  }
}

/**
 * Returns a key that is the same for a TLS socket and its underlying TCP socket. Node has no public
 * way to get from one to the other, so they are matched by address.
 */
function endpointsOf(socket: Socket): string {
  return [socket.remoteAddress, socket.remotePort, socket.localAddress].join();
}

function refusal(reason: string): WeirError {
  return new WeirError("Unauthenticated", `Cannot authenticate: ${reason}`);
}

function identify(socket: TLSSocket, credentials: Credentials, ca: string): Principal | WeirError {
  const { clusterName } = credentials;
  const certificate = socket.getPeerCertificate();
  if (Object.keys(certificate).length === 0) {
    return refusal(
      "no certificate or token was sent. Hint: set WEIR_TOKEN (see weir token create)",
    );
  }
  const hint = "Hint: get a new one with weir cert issue, or for a joined host with weir join";
  if (!socket.authorized) {
    const code = String(socket.authorizationError);
    const reason = code === "CERT_HAS_EXPIRED" ? "has expired" : `is not trusted (${code})`;
    return refusal(`the client's certificate ${reason}. ${hint}`);
  }
  if (credentials.revocations.has(peerId(certificate))) {
    return refusal(`the client's certificate ${peerId(certificate)} was revoked. ${hint}`);
  }
  watchCertificate(credentials, socket, certificate, ca);
  return (
    identityIn(certificate, clusterName) ??
    refusal(`the client's certificate has no role in cluster "${clusterName}". ${hint}`)
  );
}

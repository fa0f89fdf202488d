/**
 * A NATS transport that reads each large message into a buffer of its exact size, sends without
 * copying, and insists on TLS or on a verified local listener. It extends the library's internal
 * transport; see docs/internals/private-apis.md.
 */
import { once } from "node:events";
import { createConnection, type Socket } from "node:net";
import {
  type ConnectionOptions,
  errors,
  type NatsConnection,
  NatsConnectionImpl,
  type ServerInfo,
  setTransportFactory,
} from "nats";
import { NodeTransport, nodeResolveHost } from "nats/lib/node_transport.js";
import { WeirError } from "../../lib/errors.ts";
import { isStillHeld, type LoopbackListener } from "../../lib/os/loopback-listener.ts";
import { setOnRead } from "../../lib/os/onread.ts";
import { coalesce } from "./coalescing.ts";
import { frameHeader, FrameReader, upgradeRequest } from "./websocket.ts";
import { WholeMessages } from "./whole-messages.ts";
import type { ConnectionOptions as TlsOptions, TLSSocket } from "node:tls";

/** TLS options with a callback for the socket, which the library does not expose. */
export interface WatchedTls extends TlsOptions {
  readonly onSecure?: (socket: TLSSocket) => void;
}

export interface BulkOptions extends ConnectionOptions {
  /** Connects to this WebSocket listener without TLS, if its process still holds it. */
  readonly loopback?: LoopbackListener | undefined;
  /** Called when the server's INFO greeting arrives, before the handshake. */
  readonly onGreeting?: () => void;
}

/** Returns whether an error of `connectInBulk` means that the server has refused the login. */
export function isLoginRefused(error: unknown): boolean {
  return error instanceof errors.AuthorizationError;
}

/** Like the NATS library's `connect`, using this transport. */
export function connectInBulk(options: BulkOptions): Promise<NatsConnection> {
  // The transport factory is global. That is safe, because this transport and the library's default
  // are interchangeable.
  setTransportFactory({ factory: () => new BulkTransport(), dnsResolveFn: nodeResolveHost });
  return NatsConnectionImpl.connect(options);
}

/**
 * Forgets the unanswered pings, because a message has shown that the server is alive. On a slow
 * link, pings and their answers queue behind data for longer than the library waits.
 */
export function forgetPings(nats: NatsConnection): void {
  (nats as NatsConnectionImpl).protocol.heartbeats.pendings.length = 0;
}

const lineEnd = Buffer.from("\r\n");

/**
 * Publishes `pieces` as one message. The library's `publish` would copy them into new
 * memory. Resolves once the socket has taken the bytes, or has failed.
 */
export function publishPieces(
  nats: NatsConnection,
  { subject, reply = "" }: { readonly subject: string; readonly reply: string | undefined },
  pieces: readonly Uint8Array[],
): Promise<void> {
  const { protocol } = nats as NatsConnectionImpl;
  // Earlier messages may still be in the library's buffer.
  (protocol as unknown as { flushPending(): void }).flushPending();
  const line = Buffer.from(`PUB ${subject} ${reply} ${lengthOf(pieces)}\r\n`);
  const transport = protocol.transport as BulkTransport;
  return new Promise((resolve) => transport.sendPieces([line, ...pieces, lineEnd], resolve));
}

/** Lets the next messages share a write with those that follow soon; see coalescing.ts. */
export function coalesceWrites(nats: NatsConnection): void {
  const socket = socketOf(nats);
  if (socket !== undefined) coalesce(socket);
}

/** Returns the number of bytes that the socket has not taken yet. */
export function unsentBytes(nats: NatsConnection): number {
  return socketOf(nats)?.writableLength ?? 0;
}

function socketOf(nats: NatsConnection): Socket | undefined {
  return ((nats as NatsConnectionImpl).protocol.transport as BulkTransport).socket;
}

function lengthOf(pieces: readonly Uint8Array[]): number {
  return pieces.reduce((sum, each) => sum + each.length, 0);
}

class BulkTransport extends NodeTransport {
  #dialed: Socket | undefined;

  get #loopback(): LoopbackListener | undefined {
    return (this.options as BulkOptions).loopback;
  }

  override send(bytes: Uint8Array): void {
    if (this.#loopback === undefined) super.send(bytes);
    else this.sendPieces([bytes], () => undefined);
  }

  /** Writes `pieces` with one system call. A failure ends the connection, and is reported that way. */
  sendPieces(pieces: readonly Uint8Array[], onDone: () => void): void {
    const socket = this.socket as Socket | undefined;
    if (this.isClosed || socket?.writable !== true) {
      onDone();
      return;
    }
    socket.cork();
    if (this.#loopback !== undefined) socket.write(frameHeader(lengthOf(pieces)));
    for (const piece of pieces.slice(0, -1)) socket.write(piece);
    socket.write(pieces.at(-1)!, () => onDone());
    socket.uncork();
  }

  /**
   * Opens the TCP socket, with `onread` set to receive directly into our buffers. That has no
   * effect once TLS starts; `setupHandlers` covers that case.
   */
  override async dial({ hostname, port }: { hostname: string; port: number }): Promise<Socket> {
    const messages = new WholeMessages((piece) => socket.emit("data", piece));
    const loopback = this.#loopback;
    const frames = loopback && new FrameReader();
    const callback = (count: number) => {
      const length = frames ? frames.unwrap(messages.space.subarray(0, count)) : count;
      if (length === undefined) socket.destroy();
      else messages.filled(length);
      return true;
    };
    const onread = { buffer: () => messages.space, callback };
    const socket = createConnection({ host: hostname, port, noDelay: true, onread });
    this.#dialed = socket;
    await once(socket, "connect");
    if (loopback === undefined) return socket;
    if (!isStillHeld(loopback)) {
      socket.destroy();
      throw new WeirError("Unavailable", `port ${port} no longer belongs to the worker's server`);
    }
    socket.write(upgradeRequest());
    return socket;
  }

  /**
   * Validates the server's INFO greeting, which is sent before TLS starts and so can be forged. It
   * must require TLS, and no data may follow it. Otherwise an attacker could keep the NATS library
   * in plaintext (with `"tls_available":1`) or inject bytes that seem to come over TLS.
   */
  override async peekInfo(): Promise<ServerInfo> {
    const info = await super.peekInfo();
    (this.options as BulkOptions).onGreeting?.();
    // Some versions describe the public port here.
    if (this.#loopback !== undefined) return { ...info, tls_required: false };
    if (!this.options.tls) return info;
    const greeting = Buffer.concat(this.yields);
    if (info.tls_required !== true || greeting.indexOf("\n") !== greeting.length - 1) {
      throw new WeirError(
        "ProtocolError",
        "the server does not start TLS. Hint: configure it with weir cert nats-config",
      );
    }
    return info;
  }

  /** Joins TLS records, which hold at most 16 KiB, into whole messages. */
  override setupHandlers(): void {
    super.setupHandlers();
    if (!this.isEncrypted()) return;
    (this.options.tls as WatchedTls | undefined)?.onSecure?.(this.socket as TLSSocket);
    const [deliver] = this.socket.listeners("data") as [(piece: Uint8Array) => void];
    const messages = new WholeMessages(deliver);
    this.socket.on("data", (record: Buffer) => messages.push(record)).off("data", deliver);
    setOnRead(this.socket, { buffer: () => messages.space, callback: (n) => messages.filled(n) });
  }

  /**
   * Also destroys a socket that is still waiting for the server's INFO greeting, which the
   * library's `close` would leak.
   */
  override close(error?: Error): Promise<void> {
    if (!this.connected) this.#dialed?.destroy();
    return super.close(error);
  }

  /** Destroys the socket. The library would wait for an unresponsive server to drain it. */
  override disconnect(): void {
    super.disconnect();
    // The socket is undefined after close, despite its type.
    (this.socket as Socket | undefined)?.destroy();
  }
}

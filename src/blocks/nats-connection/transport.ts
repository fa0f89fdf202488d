/**
 * A NATS transport that reads each large message into a buffer of its exact size, sends without
 * copying, and insists on TLS or on a verified local listener. It takes the place of the library's
 * own, which is not exported, and with which remote reads take 25 to 55 % more CPU.
 */
import { lookup } from "node:dns/promises";
import { once } from "node:events";
import { createConnection, isIP, type Socket } from "node:net";
import { connect as connectTls, type ConnectionOptions as TlsOptions, TLSSocket } from "node:tls";
import {
  type ConnectionOptions,
  errors,
  type NatsConnection,
  NatsConnectionImpl,
  type ServerInfo,
  setTransportFactory,
  type Transport,
} from "nats";
import { WeirError } from "../../lib/errors.ts";
import { isStillHeld, type LoopbackListener } from "../../lib/os/loopback-listener.ts";
import { setOnRead } from "../../lib/os/onread.ts";
import { coalesce } from "./coalescing.ts";
import { frameHeader, FrameReader, upgradeRequest } from "./websocket.ts";
import { WholeMessages } from "./whole-messages.ts";
import { lengthOf } from "../types.ts";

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
  setTransportFactory({ factory: () => new BulkTransport(), dnsResolveFn: addressesOf });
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

async function addressesOf(host: string): Promise<string[]> {
  return (await lookup(host, { all: true })).map(({ address }) => address);
}

function socketOf(nats: NatsConnection): Socket | undefined {
  return ((nats as NatsConnectionImpl).protocol.transport as BulkTransport).socket;
}

/** A greeting has a few hundred bytes, and the server is not verified yet. */
const maxGreetingBytes = 64 * 1024;

/** One connection attempt. The library makes a new transport for each. */
class BulkTransport implements Transport {
  readonly lang = "nats.js";
  readonly version = "weir";
  isClosed = false;
  closeError?: Error;
  /** Set by the library if the server has stopped answering its pings. */
  stale?: boolean;
  /** Set once the handshake is complete, until the connection ends. */
  socket: Socket | undefined;
  #options: BulkOptions = {};
  /** Ends a handshake that is abandoned. */
  readonly #abandoned = new AbortController();
  /** The newest socket, also during the handshake. */
  #dialed: Socket | undefined;
  /** Bytes that the library has not parsed yet. It expects the greeting first. */
  #received: Uint8Array[] = [];
  #wake: (() => void) | undefined;
  readonly #closed = Promise.withResolvers<Error | undefined>();

  async connect(server: Parameters<Transport["connect"]>[0], options: BulkOptions): Promise<void> {
    this.#options = options;
    try {
      const plain = await this.#dial(server);
      await this.#readGreeting(plain);
      const socket = options.tls
        ? await this.#secure(plain, server.tlsName || server.hostname)
        : plain;
      this.#abandoned.signal.throwIfAborted();
      this.#listen(socket);
    } catch (cause) {
      this.#dialed?.destroy();
      const isRefused = (cause as NodeJS.ErrnoException).code === "ECONNREFUSED";
      throw isRefused ? new errors.ConnectionError("connection refused", { cause }) : cause;
    }
  }

  async *[Symbol.asyncIterator](): AsyncIterableIterator<Uint8Array> {
    for (;;) {
      for (const bytes of this.#received.splice(0)) yield bytes;
      if (this.#received.length > 0) continue;
      if (this.isClosed) return;
      await new Promise<void>((resolve) => (this.#wake = resolve));
    }
  }

  isEncrypted(): boolean {
    return this.socket instanceof TLSSocket;
  }

  send(bytes: Uint8Array): void {
    this.sendPieces([bytes], () => undefined);
  }

  /** Writes `pieces` with one system call. A failure ends the connection, and is reported that way. */
  sendPieces(pieces: readonly Uint8Array[], onDone: () => void): void {
    const { socket } = this;
    if (socket?.writable !== true) {
      onDone();
      return;
    }
    socket.cork();
    if (this.#options.loopback !== undefined) socket.write(frameHeader(lengthOf(pieces)));
    for (const piece of pieces.slice(0, -1)) socket.write(piece);
    socket.write(pieces.at(-1)!, () => onDone());
    socket.uncork();
  }

  /** Sends what has been written first, unless the connection has failed. */
  async close(error?: Error): Promise<void> {
    const { socket } = this;
    if (socket?.writable === true && error === undefined && this.stale !== true)
      await new Promise((resolve) => socket.write("", resolve));
    this.#end(error);
  }

  disconnect(): void {
    this.#end(undefined);
  }

  /** Ends a transport that the library has replaced, and must hear no more of. */
  discard(): void {
    this.socket = undefined;
    this.#end(undefined);
  }

  closed(): Promise<Error | undefined> {
    return this.#closed.promise;
  }

  #end(error: Error | undefined): void {
    if (this.isClosed) return;
    this.isClosed = true;
    if (error !== undefined) this.closeError = error;
    this.#abandoned.abort();
    this.#dialed?.destroy();
    this.#wake?.();
    // The library learns of a failed handshake from `connect`.
    if (this.socket !== undefined) this.#closed.resolve(error);
    this.socket = undefined;
  }

  /**
   * Opens the TCP socket, with `onread` set to receive directly into our buffers. That has no
   * effect once TLS starts; `#listen` covers that case.
   */
  async #dial({ hostname, port }: { hostname: string; port: number }): Promise<Socket> {
    const messages = new WholeMessages((piece) => socket.emit("data", piece));
    const { loopback } = this.#options;
    const frames = loopback && new FrameReader();
    const callback = (count: number) => {
      const length = frames ? frames.unwrap(messages.space.subarray(0, count)) : count;
      if (length === undefined) socket.destroy();
      else messages.filled(length);
      return true;
    };
    const onread = { buffer: () => messages.space, callback };
    const socket = createConnection({ host: hostname, port, noDelay: true, onread });
    await this.#until(socket, "connect");
    if (loopback === undefined) return socket;
    if (!isStillHeld(loopback))
      throw new WeirError("Unavailable", `port ${port} no longer belongs to the worker's server`);
    socket.write(upgradeRequest());
    return socket;
  }

  /** Makes `socket` the one that `#end` destroys, and waits for a step of its handshake. */
  async #until(socket: Socket, event: string): Promise<void> {
    // An error between two steps also closes the socket, which the next one notices.
    this.#dialed = socket.on("error", () => undefined);
    await once(socket, event, { signal: this.#abandoned.signal });
  }

  /**
   * Reads and validates the server's INFO greeting, which is sent before TLS starts and so can be
   * forged. It must require TLS, and no data may follow it. Otherwise an attacker could inject bytes that
   * seem to come over TLS.
   */
  async #readGreeting(socket: Socket): Promise<void> {
    const { promise, resolve, reject } = Promise.withResolvers<undefined>();
    const onData = (piece: Uint8Array) => {
      this.#received.push(piece);
      if (piece.includes(0x0a) || lengthOf(this.#received) > maxGreetingBytes) resolve(undefined);
    };
    const onClose = () => reject(socket.errored ?? new errors.ConnectionError("connection closed"));
    socket.on("data", onData).on("close", onClose);
    await promise.finally(() => socket.off("data", onData).off("close", onClose));
    const greeting = Buffer.concat(this.#received).toString();
    const [line, json] = /^INFO\s+([^\r\n]+)\r\n/i.exec(greeting) ?? [];
    if (json === undefined) throw new errors.ConnectionError("unexpected response from server");
    const requiresTls = (JSON.parse(json) as ServerInfo).tls_required === true;
    const { tls, loopback, onGreeting } = this.#options;
    onGreeting?.();
    if (tls && (!requiresTls || line !== greeting)) {
      throw new WeirError(
        "ProtocolError",
        "the server does not start TLS. Hint: configure it with weir cert nats-config",
      );
    }
    // At the loopback listener, some versions describe the public port.
    if (!tls && requiresTls && loopback === undefined)
      throw new WeirError("ProtocolError", "the server requires TLS, but security is off");
  }

  async #secure(plain: Socket, host: string): Promise<TLSSocket> {
    // SNI cannot carry an IP address.
    const name = isIP(host) === 0 ? { servername: host } : {};
    const socket = connectTls({
      host,
      ...name,
      ...(this.#options.tls as WatchedTls),
      socket: plain,
    });
    await this.#until(socket, "secureConnect");
    return socket;
  }

  #listen(socket: Socket): void {
    if (socket.destroyed) throw socket.errored ?? new errors.ConnectionError("connection closed");
    this.socket = socket.on("close", () => this.#end(socket.errored ?? undefined));
    const deliver = (piece: Uint8Array) => {
      this.#received.push(piece);
      this.#wake?.();
    };
    if (!(socket instanceof TLSSocket)) {
      socket.on("data", deliver);
      return;
    }
    (this.#options.tls as WatchedTls).onSecure?.(socket);
    // TLS records hold at most 16 KiB, and are joined into whole messages.
    const messages = new WholeMessages(deliver);
    socket.on("data", (record: Buffer) => messages.push(record));
    setOnRead(socket, { buffer: () => messages.space, callback: (n) => messages.filled(n) });
  }
}

/** An outgoing connection for Raft messages that reconnects with exponential backoff. */
import type { Clock } from "../../../lib/clock.ts";
import { hasCode } from "../../../lib/errors.ts";
import { policies } from "../../../lib/retry/policies.ts";
import { Retry } from "../../../lib/retry/retry.ts";
import type { NodeId } from "../../types.ts";
import type { FramedSocket } from "./framed-socket.ts";
import type { Accepted } from "./handshake.ts";
import type { Build } from "../../../lib/codec/format-version.ts";

/** A connection that lasted less than this is reopened only after a backoff. */
const settledMs = 1000;
/** Keep-alive interval. The connection closes after `maxSilentBeats` intervals without traffic. */
export const beatMs = 500;
const maxSilentBeats = 6;
/** Messages to a peer are dropped while this many bytes are unsent. */
const maxUnsentBytes = 16 * 1024 * 1024;
/** The keep-alive frame. */
export const beat = new Uint8Array(0);

/** A master's name and Raft address. */
export interface Peer {
  readonly name: string;
  readonly host: string;
  readonly port: number;
  /** The client RPC port, or 0 if unknown. */
  readonly rpcPort?: number;
}

export interface LinkOptions {
  readonly peer: Peer;
  readonly nodeId: NodeId;
  readonly clock: Clock;
  /** Connects and completes the handshake. */
  readonly connect: () => Promise<{
    readonly socket: FramedSocket;
    readonly accepted: Accepted;
  }>;
  /** Called for each received frame except keep-alives. */
  readonly onFrame: (payload: Buffer) => void;
  /** Called when connecting fails for a reason other than an unreachable peer. */
  readonly onFailure: (error: unknown) => void;
  /** Returns whether an error is a permanent rejection by the peer. */
  readonly isRefusal: (error: unknown) => boolean;
  /** Called when a previously connected peer refuses connections, so its process has exited. */
  readonly onGone: () => void;
  /** Called when the master at the address has an unexpected node id. */
  readonly onWrongNode: (accepted: Accepted) => void;
}

export class Link {
  readonly peer: Peer;
  readonly #options: LinkOptions;
  #socket: FramedSocket | undefined;
  #build: Build | undefined;
  #wasOpen = false;
  #refusal: Error | undefined;
  readonly #backoff = new Retry(policies.transient);
  #cancelRetry: (() => void) | undefined;
  #isClosed = false;

  constructor(options: LinkOptions) {
    this.peer = options.peer;
    this.#options = options;
    void this.#open();
  }

  get takesMessages(): boolean {
    return takesMessages(this.#socket);
  }
  get isOpen(): boolean {
    return this.#socket !== undefined;
  }

  /** The peer's build while the connection is open. It may change with the peer's next start. */
  get build(): Build | undefined {
    return this.isOpen ? this.#build : undefined;
  }

  /**
   * The error with which the peer permanently rejected the last connection attempt, if it did.
   * Cleared when the peer connects to this node.
   */
  get refusal(): Error | undefined {
    return this.#refusal;
  }

  write(payloads: readonly Uint8Array[]): void {
    this.#socket?.write(payloads);
  }

  /** Reconnects without waiting for the backoff, because the peer is known to be up. */
  reconnectNow(): void {
    this.#refusal = undefined;
    this.#backoff.reset();
    if (this.#cancelRetry === undefined) return;
    this.#cancelRetry();
    this.#cancelRetry = undefined;
    void this.#open();
  }

  close(): void {
    this.#isClosed = true;
    this.#cancelRetry?.();
    this.#socket?.close();
  }

  async #open(): Promise<void> {
    const { nodeId, connect, onFailure, onWrongNode, onGone, isRefusal } = this.#options;
    try {
      const { socket, accepted } = await connect();
      this.#refusal = undefined;
      if (this.#isClosed) {
        socket.close();
      } else if (accepted.nodeId === nodeId) {
        this.#build = accepted.build;
        this.#use(socket);
      } else {
        // A different node responded at this address. Retry later, because either side may have a
        // stale configuration.
        socket.close();
        onWrongNode(accepted);
        this.#retry();
      }
    } catch (error) {
      this.#refusal = isRefusal(error) ? (error as Error) : undefined;
      if (!hasCode(error, "Unavailable")) onFailure(error);
      else if (this.#wasOpen && !this.#isClosed && isRefused(error.cause)) onGone();
      this.#retry();
    }
  }

  #use(socket: FramedSocket): void {
    const { clock, onFrame } = this.#options;
    this.#socket = socket;
    this.#wasOpen = true;
    this.#backoff.reset();
    const heard = watchSilence(socket, clock, () => socket.write([beat]));
    socket.onFrame((payload) => {
      heard();
      if (payload.length > 0) onFrame(payload);
    });
    const openedMs = clock.monotonicMs();
    socket.onClose(() => {
      this.#socket = undefined;
      if (this.#isClosed) return;
      if (clock.monotonicMs() - openedMs < settledMs) this.#retry();
      else void this.#open();
    });
  }

  #retry(): void {
    if (this.#isClosed) return;
    this.#cancelRetry = this.#options.clock.after(this.#backoff.nextPauseMs(), () => {
      this.#cancelRetry = undefined;
      void this.#open();
    });
  }
}

/** ECONNREFUSED means that the machine is up but no process is listening. */
function isRefused(cause: unknown): boolean {
  return (cause as NodeJS.ErrnoException | undefined)?.code === "ECONNREFUSED";
}

/** Returns whether the socket is open and its send buffer is below the limit. */
export function takesMessages(socket: FramedSocket | undefined): boolean {
  return socket !== undefined && !socket.isClosed && socket.unsentBytes < maxUnsentBytes;
}

/**
 * Closes the socket if the peer goes silent. Call the returned function whenever data arrives.
 * Counts timer firings rather than elapsed time, so a pause of this process causes no timeout.
 */
export function watchSilence(socket: FramedSocket, clock: Clock, onBeat: () => void): () => void {
  let silentBeats = 0;
  const check = () => {
    onBeat();
    if (++silentBeats > maxSilentBeats) socket.close();
    else cancel = clock.after(beatMs, check);
  };
  let cancel = clock.after(beatMs, check);
  socket.onClose(() => cancel());
  return () => {
    silentBeats = 0;
  };
}

/**
 * Reads requests from /dev/fuse on the main thread, and writes replies to it. For other threads that
 * read it, see intake/readers.ts.
 *
 * The descriptor is non-blocking and polled by the event loop. No read or reply blocks on the device,
 * so the process can exit at once. The supervisor then replaces it, or the kernel fails all
 * calls. For the same reason FUSE_NOTIFY_INVAL_… is never sent for a name or a file's pages: it waits
 * uninterruptibly for requests in flight while holding the device open. Killing the process at that
 * moment would hang every program on the mount forever. No request holds a directory's pages, so
 * `notify` may drop those. It is the one call that can block; see "When the FUSE process ends" in
 * docs/reference/corner-cases.md.
 *
 * Invariant: nothing is written after the descriptor is closed, since its number may be reused.
 */
import { closeSync, constants, openSync, write, writeSync, writevSync } from "node:fs";
import { Socket, type SocketConstructorOpts } from "node:net";
import type { Delivery, ReadPlan } from "../../client/executor/read-plan.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { sharedBuffer } from "../../lib/memory/buffer-pool.ts";
import type { Channel } from "../../lib/threads/channel.ts";
import { type ReplyFunctions, sendPieces } from "../threads/reply.ts";
import { inHeader, opcode } from "./protocol/structures.ts";
import type { Splicer } from "./splicer.ts";

/** Maximum payload of one request or reply. */
export const maxBytes = 1024 * 1024;
/** The size of a buffer that takes any request, with its headers. */
export const messageBytes = maxBytes + 4096;

/** A libuv stream on a descriptor. Node's public API only offers it for pipes and sockets. */
interface StreamHandle {
  /** Attaches the stream to a descriptor. Returns 0 or a negative errno. */
  open(descriptor: number): number;
}

interface StreamBinding {
  readonly Pipe: new (type: number) => StreamHandle;
  readonly constants: { readonly SOCKET: number };
}

export interface DeviceListener {
  /**
   * Handles a request. A WRITE is in a `sharedBuffer`, which the listener must recycle. Any other message
   * is overwritten after the call.
   */
  onRequest(message: Buffer): void;
  /** Called before the descriptor is closed. Resolves once no other thread reads it. */
  onClosing?(): Promise<void>;
  /** Called when the kernel has closed the connection, as after an unmount. */
  onGone(): void;
}

export function isWrite(message: Buffer): boolean {
  return message.length >= inHeader.bytes && message.readUInt32LE(inHeader.opcode) === opcode.write;
}

export class Device {
  /** The open descriptor of /dev/fuse. mount(8) inherits it; see also fusermount.ts. */
  readonly descriptor: number;
  /** Whether the client's data threads can send replies. */
  usesThreads = false;
  readonly #splicer: Splicer | undefined;
  #stream: DeviceStream | undefined;
  #message = sharedBuffer(messageBytes);
  #target = asUnshared(this.#message);
  #isOpen = true;
  /** The end of the last notification. */
  #notified = Promise.resolve();
  /** The replies that other threads are sending. */
  readonly #sending = new Set<Promise<unknown>>();

  /** @throws WeirError `NotFound`, `PermissionDenied`, or another error from open(2) */
  constructor(splicer: Splicer | undefined, inherited?: number) {
    this.#splicer = splicer;
    try {
      this.descriptor = inherited ?? openSync("/dev/fuse", constants.O_RDWR | constants.O_NONBLOCK);
    } catch (cause) {
      throw toWeirError(cause, 'Cannot open "/dev/fuse"');
    }
  }

  /**
   * Returns the `max_read` mount option. It is halved if a full-size reply would not fit in the
   * splice pipe, because two spliced replies are cheaper than one copied reply. With data threads, it
   * matters more that each request costs the main thread the same, whatever its size.
   */
  maxReadBytes(): number {
    const fromFiles = this.usesThreads ? 0 : (this.#splicer?.prepare() ?? 0);
    return fromFiles < maxBytes && fromFiles >= maxBytes / 2 ? maxBytes / 2 : maxBytes;
  }

  /** Starts reading requests. Call once, after mounting. @throws WeirError `NotSupported` */
  listen(listener: DeviceListener): void {
    const handle = openStream(this.descriptor);
    const onClosing = () => {
      this.#isOpen = false;
      return Promise.allSettled([this.#notified, listener.onClosing?.(), ...this.#sending]).then(
        () => undefined,
      );
    };
    const stream = new DeviceStream(handle, onClosing, {
      buffer: () => this.#target,
      callback: (length) => {
        const message = this.#message.subarray(0, length);
        if (isWrite(message)) {
          this.#message = sharedBuffer(messageBytes);
          this.#target = asUnshared(this.#message);
        }
        listener.onRequest(message);
        return true;
      },
    });
    this.#stream = stream;
    // Ignore read errors. ENODEV (unmounted) and ECONNABORTED (connection aborted) are both
    // followed by the "close" event, which is handled below.
    stream.on("error", () => undefined);
    stream.on("close", () => {
      listener.onGone();
    });
  }

  /** Leaves further requests queued in the kernel. Replies can still be sent. */
  pause(): void {
    this.#stream?.pause();
  }

  resume(): void {
    this.#stream?.resume();
  }

  /**
   * Sends a reply. Returns false if the request is no longer pending.
   * @throws WeirError `InvalidArgument` if the kernel rejects the reply
   */
  send(reply: Buffer | Uint8Array[]): boolean {
    if (!this.#isOpen) return false;
    try {
      if (Array.isArray(reply)) writevSync(this.descriptor, reply);
      else writeSync(this.descriptor, reply);
      return true;
    } catch (thrown) {
      if ((thrown as NodeJS.ErrnoException).code !== "EINVAL") return false;
      throw toWeirError(thrown, "Cannot reply to the kernel");
    }
  }

  /** Answers a READ if its plan can `runAtOnce`. */
  sendAtOnce(unique: number, plan: ReadPlan): boolean {
    const to = { device: this.descriptor, unique };
    try {
      return this.#isOpen && plan.runAtOnce((pieces) => sendPieces(to, pieces, this.#splicer));
    } catch {
      // `sendPlan` finds the error again.
      return false;
    }
  }

  /**
   * Answers a READ. Returns false if the plan has failed, and nothing was sent.
   * @throws WeirError `InvalidArgument` if the kernel rejects the reply
   */
  sendPlan(unique: number, plan: ReadPlan): Promise<boolean> {
    const to = { device: this.descriptor, unique };
    const there: Delivery["there"] = (thread, pieces) => {
      if (!this.#isOpen) return undefined;
      const sending = (thread as unknown as Channel<ReplyFunctions>).call("reply", to, pieces);
      this.#sending.add(sending);
      return sending.finally(() => this.#sending.delete(sending));
    };
    return plan.run({
      here: (pieces) => (this.#isOpen ? sendPieces(to, pieces, this.#splicer) : undefined),
      there: this.usesThreads ? there : undefined,
    });
  }

  /**
   * Sends a notification, and ignores its errors. It waits for any program that is copying from the
   * pages concerned, whose page fault may need this thread. It therefore uses one of the thread pool.
   */
  notify(message: Buffer): Promise<void> {
    const send = (done: () => void) =>
      this.#isOpen ? write(this.descriptor, message, () => done()) : done();
    return (this.#notified = this.#notified.then(() => new Promise<void>(send)));
  }

  /** Closes the connection, which fails all pending requests. */
  close(): void {
    this.#splicer?.close();
    if (this.#stream !== undefined) this.#stream.destroy();
    else if (this.#isOpen) {
      this.#isOpen = false;
      closeSync(this.descriptor);
    }
  }
}

const unshared = { value: new ArrayBuffer(0) };

/** After each read, Node asks whether the target's `buffer` is detached, which throws for a shared one. */
function asUnshared(memory: Buffer): Buffer {
  return Object.defineProperty(memory.subarray(), "buffer", unshared);
}

/** Wraps /dev/fuse as a socket that reads one request at a time into a supplied buffer. */
class DeviceStream extends Socket {
  readonly #onClosing: () => Promise<void>;

  constructor(
    handle: StreamHandle,
    onClosing: () => Promise<void>,
    onread: { buffer: () => Buffer; callback: (length: number) => boolean },
  ) {
    // `handle` may be any of Node's internal streams, although it is declared for bound sockets.
    const options = { handle, onread, readable: true, writable: false, allowHalfOpen: true };
    super(options as unknown as SocketConstructorOpts);
    this.#onClosing = onClosing;
  }

  override _destroy(error: Error | null, callback: (error?: Error | null) => void): void {
    void this.#onClosing().then(() => super._destroy(error, callback));
  }
}

/** Returns Node's internal pipe binding. @throws WeirError `NotSupported` if it is missing */
export function streamBinding(): StreamBinding {
  try {
    const node = process as unknown as { binding(name: string): StreamBinding };
    return node.binding("pipe_wrap");
  } catch (cause) {
    const text = `Cannot poll "/dev/fuse": Node ${process.version} does not expose pipe_wrap`;
    throw new WeirError("NotSupported", text, { cause });
  }
}

function openStream(descriptor: number): StreamHandle {
  const { Pipe, constants: types } = streamBinding();
  const handle = new Pipe(types.SOCKET);
  const status = handle.open(descriptor);
  if (status === 0) return handle;
  throw new WeirError("NotSupported", `Cannot poll "/dev/fuse": errno ${-status}`);
}

/**
 * The connection with the kernel through /dev/fuse: requests come one at a time, answers go back.
 *
 * The descriptor does not block, and the event loop waits for it as for a socket. No thread ever stands in a call that only the
 * kernel's next request, or our next answer, would end: so a process that ends, by whatever way, exits at once. Then the
 * supervisor replaces it, or the kernel ends the connection and fails all calls. That is also why no notices are sent
 * that invalidate names or pages (FUSE_NOTIFY_INVAL_…): they wait in the kernel for requests that are in flight, out of the
 * reach of SIGKILL, and hold the device open meanwhile. A process that was killed just then would leave all programs on the
 * mount hanging for ever.
 *
 * Invariant: nothing is written once the descriptor is closed. Its number may be another file's by then.
 */
import { closeSync, constants, openSync, writeSync } from "node:fs";
import { Socket } from "node:net";
import type { FileBytes } from "../../client/file-system.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { Buffers } from "./buffers.ts";
import type { Splicer } from "./splicer.ts";

/** Most bytes that one request or answer carries. */
export const maxBytes = 1024 * 1024;

/** libuv's stream on a descriptor, which Node itself makes for pipes and sockets alone. */
interface StreamHandle {
  /** 0, or a negative errno. */
  open(descriptor: number): number;
}

interface StreamBinding {
  readonly Pipe: new (type: number) => StreamHandle;
  readonly constants: { readonly SOCKET: number };
}

export interface DeviceListener {
  /** A request. When this returns `message` is written over, unless it was kept by `keep`. */
  onRequest(message: Buffer): void;
  /** The kernel has ended the connection: nothing is mounted any more. */
  onGone(): void;
}

export class Device {
  /** To be inherited by mount(8), which gives it to the kernel. */
  readonly descriptor: number;
  readonly #buffers: Buffers;
  readonly #splicer: Splicer | undefined;
  #stream: DeviceStream | undefined;
  #message: Buffer;
  #isOpen = true;

  /** @throws WeirError `NotFound`, `PermissionDenied`, and others that opening the device ends in */
  constructor(buffers: Buffers, splicer: Splicer | undefined, inherited?: number) {
    this.#buffers = buffers;
    this.#splicer = splicer;
    this.#message = buffers.take(maxBytes);
    try {
      this.descriptor = inherited ?? openSync("/dev/fuse", constants.O_RDWR | constants.O_NONBLOCK);
    } catch (cause) {
      throw toWeirError(cause, 'Cannot open "/dev/fuse"');
    }
  }

  /** What the kernel is to ask for at most: two answers from a file cost less than one that is too long for that. */
  maxReadBytes(): number {
    const fromFiles = this.#splicer?.prepare() ?? 0;
    return fromFiles < maxBytes && fromFiles >= maxBytes / 2 ? maxBytes / 2 : maxBytes;
  }

  /** Begins to take requests: once, when it is mounted. @throws WeirError `NotSupported` */
  listen(listener: DeviceListener): void {
    const handle = openStream(this.descriptor);
    const onClosing = () => {
      this.#isOpen = false;
    };
    const stream = new DeviceStream(handle, onClosing, {
      buffer: () => this.#message,
      callback: (length) => {
        listener.onRequest(this.#message.subarray(0, length));
        return true;
      },
    });
    this.#stream = stream;
    // ENODEV after an unmount, ECONNABORTED when somebody aborted the connection: it is over.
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

  /** Keeps the bytes of the request that is being handled, until the function is called that it answers. */
  keep(): () => void {
    const message = this.#message;
    this.#message = this.#buffers.take(maxBytes);
    return () => {
      this.#buffers.give(message);
    };
  }

  /**
   * Sends the first `length` bytes of an answer; false when nobody waits for it any more.
   * @throws WeirError `InvalidArgument` for one that the kernel does not understand
   */
  send(reply: Buffer, length = reply.length): boolean {
    if (!this.#isOpen) return false;
    try {
      writeSync(this.descriptor, reply, 0, length);
      return true;
    } catch (thrown) {
      if ((thrown as NodeJS.ErrnoException).code !== "EINVAL") return false;
      throw toWeirError(thrown, "Cannot answer the kernel");
    }
  }

  /** Sends an answer whose content lies in a file. False: it is still to be sent, in the other way. */
  sendFrom(header: Buffer, content: FileBytes): boolean {
    return this.#isOpen && this.#splicer?.send(this.descriptor, header, content) === true;
  }

  /** Ends the connection: who waits for an answer gets an error. */
  close(): void {
    this.#splicer?.close();
    if (this.#stream !== undefined) this.#stream.destroy();
    else if (this.#isOpen) {
      this.#isOpen = false;
      closeSync(this.descriptor);
    }
  }
}

/** To Node a socket; it reads one request at a time into the buffer that it is given. */
class DeviceStream extends Socket {
  readonly #onClosing: () => void;

  constructor(
    handle: StreamHandle,
    onClosing: () => void,
    onread: { buffer: () => Buffer; callback: (length: number) => boolean },
  ) {
    // `handle` is what Node's own modules pass; the types do not know it.
    const options = { handle, onread, readable: true, writable: false, allowHalfOpen: true };
    super(options);
    this.#onClosing = onClosing;
  }

  override _destroy(error: Error | null, callback: (error?: Error | null) => void): void {
    this.#onClosing();
    super._destroy(error, callback);
  }
}

/** Whether this version of Node can wait for the device. @throws WeirError `NotSupported` when it cannot */
export function streamBinding(): StreamBinding {
  try {
    const node = process as unknown as { binding(name: string): StreamBinding };
    return node.binding("pipe_wrap");
  } catch (cause) {
    const text = `Cannot wait for "/dev/fuse": Node ${process.version} has no stream for it`;
    throw new WeirError("NotSupported", text, { cause });
  }
}

function openStream(descriptor: number): StreamHandle {
  const { Pipe, constants: types } = streamBinding();
  const handle = new Pipe(types.SOCKET);
  const status = handle.open(descriptor);
  if (status === 0) return handle;
  throw new WeirError("NotSupported", `Cannot wait for "/dev/fuse": errno ${String(-status)}`);
}

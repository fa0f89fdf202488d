/**
 * The supervisor's descriptor of /dev/fuse. While it is open the kernel keeps the connection and
 * queues requests, whether or not a process serves them.
 */
import { closeSync, constants, openSync, readSync, writeSync } from "node:fs";
import { errnoOf } from "../../lib/errors.ts";
import { DescriptorPassing } from "../../lib/os/descriptor-passing.ts";
import { loadCLibrary } from "../../lib/os/libc.ts";
import { maxBytes } from "../kernel/device.ts";
import { type Backlog, possiblyUnanswered } from "../kernel/handover.ts";
import { emptyReply, seal } from "../kernel/protocol/replies.ts";
import { decodeBody, decodeHeader } from "../kernel/protocol/requests.ts";
import type { SavedState } from "../saved-state.ts";

/** FUSE_NOTIFY_RESEND (Linux 6.9) makes the kernel requeue unanswered requests. It never blocks. */
const notifyResend = 7;
/**
 * ENOTCONN, the reply to statfs(2) while no process serves the mount. `weir status` uses it to
 * detect that state.
 */
const notConnected = -107;
const maxRefusalsPerTurn = 1000;

/** A socket over which an ordinary user's supervisor gets the device; see kernel/fusermount.ts. */
export interface DeviceSocket {
  /** The serving process's end. */
  readonly descriptor: number;
  /** Returns the device if it has been sent, and closes the socket. Call it once. */
  receive(): HeldDevice | undefined;
}

/** Returns undefined without koffi, in which case the kernel transport needs root. */
export async function openDeviceSocket(): Promise<DeviceSocket | undefined> {
  const library = await loadCLibrary().catch(() => undefined);
  if (library === undefined) return undefined;
  const passing = new DescriptorPassing(library);
  const [own, descriptor] = passing.socketPair();
  const receive = () => {
    const device = passing.receive(own);
    closeSync(own);
    closeSync(descriptor);
    return device === undefined ? undefined : new HeldDevice(device);
  };
  return { descriptor, receive };
}

export class HeldDevice {
  readonly descriptor: number;
  #buffer: Buffer | undefined;

  constructor(descriptor: number) {
    this.descriptor = descriptor;
  }

  /**
   * Opens /dev/fuse, or returns undefined on failure. The serving process checks the device too,
   * and reports the error to the user.
   */
  static open(): HeldDevice | undefined {
    try {
      return new HeldDevice(openSync("/dev/fuse", constants.O_RDWR | constants.O_NONBLOCK));
    } catch {
      return undefined;
    }
  }

  /** Requeues the requests that a dead process had read. Returns false on older kernels. */
  resendUnanswered(): boolean {
    return this.#send(0, notifyResend);
  }

  /**
   * Replies EIO to every request that the dead FUSE server may have left unanswered. The kernel
   * ignores the reply if the request was already answered.
   */
  failUnanswered(state: SavedState): void {
    for (const unique of possiblyUnanswered(state)) this.#send(unique, errnoOf.Unavailable);
  }

  /**
   * Fails queued requests with EIO, and records closes and failed writes in `backlog` for the next
   * serving process. Returns false if the file system has been unmounted.
   */
  refuseQueued(backlog: Backlog): boolean {
    const buffer = (this.#buffer ??= Buffer.allocUnsafe(maxBytes + 4096));
    for (let count = 0; count < maxRefusalsPerTurn; count++) {
      let message: Buffer;
      try {
        message = buffer.subarray(0, readSync(this.descriptor, buffer));
      } catch (error) {
        const { code } = error as NodeJS.ErrnoException;
        return code !== "ENODEV" && code !== "ECONNABORTED";
      }
      const body = decodeBody(message);
      if (body.kind === "forget" || body.kind === "interrupt") continue;
      // Save close requests for the next serving process. The kernel closes the descriptor even
      // though the request fails here, so its handle and locks must still be released.
      if (body.kind === "flush" || body.kind === "release" || body.kind === "releasedir") {
        backlog.closes.push(message.toString("base64"));
      } else if (body.kind === "write" && !backlog.failedHandles.includes(body.handle)) {
        backlog.failedHandles.push(body.handle);
      }
      const errno = body.kind === "statfs" ? notConnected : errnoOf.Unavailable;
      this.#send(decodeHeader(message).unique, errno);
    }
    return true;
  }

  close(): void {
    closeSync(this.descriptor);
  }

  #send(unique: number, code: number): boolean {
    seal(emptyReply, unique, code);
    try {
      writeSync(this.descriptor, emptyReply);
      return true;
    } catch {
      return false;
    }
  }
}

/**
 * Passes open files between processes over Unix sockets (SCM_RIGHTS in unix(7)). Node does that only
 * for sockets and pipes. The structures are those of 64-bit, little-endian Linux.
 *
 * Invariant: every new descriptor has the close-on-exec flag.
 */
import { closeSync } from "node:fs";
import { WeirError } from "../errors.ts";
import type { CLibrary } from "./libc.ts";

/** AF_UNIX, SOCK_STREAM, and O_CLOEXEC or SOCK_CLOEXEC. */
const unixFamily = 1;
const streamType = 1;
const closesOnExec = 0o2000000;
/** MSG_DONTWAIT, MSG_NOSIGNAL and MSG_CMSG_CLOEXEC. */
const messageFlag = { dontWait: 0x40, noSignal: 0x4000, closesOnExec: 0x40000000 } as const;
/** `struct cmsghdr` with one descriptor as 32-bit words: length, SOL_SOCKET, SCM_RIGHTS, data. */
const controlOf = (descriptor: number) => Int32Array.of(20, 0, 1, 1, descriptor, 0);
const descriptorWord = 4;
/** Byte offsets of the `struct iovec`, the control message and the data behind a `struct msghdr`. */
const layout = { vector: 56, control: 72, data: 96, bytes: 104 } as const;

export class DescriptorPassing {
  readonly #library: CLibrary;
  readonly #calls;

  constructor(library: CLibrary) {
    this.#library = library;
    this.#calls = {
      pair: library.declare("int socketpair(int family, int type, int protocol, void *ends)"),
      send: library.declare("long sendmsg(int socket, void *message, int flags)"),
      receive: library.declare("long recvmsg(int socket, void *message, int flags)"),
      duplicate: library.declare("int dup3(int from, int to, int flags)"),
    };
  }

  /** Returns two connected sockets. @throws WeirError `Unavailable` */
  socketPair(): [number, number] {
    const ends = new Int32Array(2);
    this.#check(
      "create a socket",
      this.#calls.pair(unixFamily, streamType | closesOnExec, 0, ends),
    );
    return [ends[0]!, ends[1]!];
  }

  /** @throws WeirError `Unavailable` */
  send(socket: number, descriptor: number): void {
    const message = this.#message(descriptor);
    this.#check("send a descriptor", this.#calls.send(socket, message, messageFlag.noSignal));
  }

  /** Returns a descriptor that has already been sent, or undefined if there is none. */
  receive(socket: number): number | undefined {
    const message = this.#message(-1);
    this.#calls.receive(socket, message, messageFlag.dontWait | messageFlag.closesOnExec);
    const descriptor = new Int32Array(message.buffer, layout.control)[descriptorWord]!;
    return descriptor < 0 ? undefined : descriptor;
  }

  /** Gives an open file the number `to`, in place of the file there. @throws WeirError `Unavailable` */
  move({ from, to }: { from: number; to: number }): void {
    try {
      this.#check("move a descriptor", this.#calls.duplicate(from, to, closesOnExec));
    } finally {
      closeSync(from);
    }
  }

  /** Returns a `struct msghdr` for one byte and one descriptor, followed by all that it points to. */
  #message(descriptor: number): BigUint64Array {
    // Not a typed array's own memory, which V8 may keep on its heap and move.
    const memory = new ArrayBuffer(layout.bytes);
    const message = new BigUint64Array(memory);
    const at = (offset: number) => this.#library.addressOf(message) + BigInt(offset);
    const control = controlOf(descriptor);
    message.set([0n, 0n, at(layout.vector), 1n, at(layout.control), BigInt(control.byteLength)]);
    message.set([at(layout.data), 1n], layout.vector / 8);
    new Int32Array(memory, layout.control).set(control);
    return message;
  }

  #check(action: string, result: number): void {
    if (result >= 0) return;
    throw new WeirError("Unavailable", `Cannot ${action}: errno ${this.#library.errno()}`);
  }
}

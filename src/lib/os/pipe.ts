/**
 * Creates pipes for child processes. Node's own "pipes" are sockets, which a program cannot open
 * as /dev/stdout or /dev/stderr.
 */
import { Socket } from "node:net";
import { getSystemErrorName } from "node:util";

/** Linux's O_CLOEXEC. */
export const closeOnExec = 0o2000000;

/** The caller closes `writeFd`. The reader closes itself once no writer is left. */
export interface Pipe {
  readonly reader: Socket;
  readonly writeFd: number;
}

let loaded: Promise<(() => Pipe) | undefined> | undefined;

/** Returns a new pipe, or undefined if the optional package koffi is not installed. */
export async function openPipe(): Promise<Pipe | undefined> {
  loaded ??= load().catch(() => undefined);
  return (await loaded)?.();
}

async function load(): Promise<() => Pipe> {
  const { default: koffi } = await import("koffi");
  const pipe2 = koffi.load("libc.so.6").func("int pipe2(_Out_ int *fds, int flags)");
  return () => {
    const fds = new Int32Array(2);
    if (pipe2(fds, closeOnExec) !== 0) {
      throw new Error(`pipe2 failed with ${getSystemErrorName(-koffi.errno())}`);
    }
    return { reader: new Socket({ fd: fds[0]!, writable: false }), writeFd: fds[1]! };
  };
}

/**
 * Proves which process is behind a port of 127.0.0.1. While a socket listens there, no other user
 * can bind that address. So if a process holds the same listening socket before and after a
 * connection is made, the connection leads to that process. It is not enough that the process is
 * alive, because it closes its sockets before it ends.
 */
import { readlinkSync } from "node:fs";
import { readdir, readFile } from "node:fs/promises";
import { policies } from "../retry/policies.ts";
import { Retry } from "../retry/retry.ts";

export const loopbackHost = "127.0.0.1";

/** Plain data, which any thread can check. */
export interface LoopbackListener {
  readonly port: number;
  /** `/proc/PID/fd/N`. */
  readonly descriptorPath: string;
  /** The target of that link: `socket:[INODE]`. */
  readonly socket: string;
}

/** Returns the socket with which a process listens on `port`, or undefined if /proc shows none. */
export async function findListener(
  pid: number,
  port: number,
): Promise<LoopbackListener | undefined> {
  const address = `0100007F:${port.toString(16).toUpperCase().padStart(4, "0")}`;
  // State 0A is LISTEN, and the inode is the sixth column after it; see proc_net(5).
  const row = new RegExp(`: ${address} 0+:0+ 0A(?: +\\S+){5} +(\\d+) `);
  // The kernel's table is no snapshot, and can skip a row while other sockets close.
  const retry = new Retry(policies.costlyRace);
  do {
    const inode = row.exec(await readFile("/proc/net/tcp", "latin1").catch(() => ""))?.[1];
    if (inode === undefined) continue;
    const socket = `socket:[${inode}]`;
    const names = await readdir(`/proc/${pid}/fd`).catch(() => []);
    return names
      .map((name) => ({ port, descriptorPath: `/proc/${pid}/fd/${name}`, socket }))
      .find(isStillHeld);
  } while (await retry.again());
  return undefined;
}

/** Call this after connecting, and before sending or accepting a byte. */
export function isStillHeld({ descriptorPath, socket }: LoopbackListener): boolean {
  try {
    return readlinkSync(descriptorPath) === socket;
  } catch {
    return false;
  }
}

/**
 * Mounts without root, through the setuid program fusermount3(1) or its predecessor.
 *
 * That program accepts no descriptor. It opens /dev/fuse itself, mounts it, and sends it over the
 * socket that `_FUSE_COMMFD` names. The supervisor therefore cannot open the device in advance. It
 * gives the first serving process a socket in the device's place, and receives the device from it.
 */
import { closeSync, fstatSync } from "node:fs";
import { WeirError } from "../../lib/errors.ts";
import { DescriptorPassing } from "../../lib/os/descriptor-passing.ts";
import { loadCLibrary } from "../../lib/os/libc.ts";

/** Returns whether this process lacks the right to call mount(2). */
export function needsFusermount(): boolean {
  return process.geteuid?.() !== 0;
}

/** Returns whether a descriptor from the supervisor is the socket that stands in for the device. */
export function isDeviceSocket(descriptor: number | undefined): descriptor is number {
  return descriptor !== undefined && fstatSync(descriptor).isSocket();
}

/**
 * Calls `run` with a socket for fusermount3. The file that it sends replaces the descriptor `device`,
 * and also goes to `supervisor` if that is a socket.
 * @throws WeirError `NotSupported` without koffi, `Unavailable`, or an error of `run`
 */
export async function receiveDevice(
  { device, supervisor }: { device: number; supervisor: number | undefined },
  run: (socket: number) => Promise<void>,
): Promise<void> {
  const passing = new DescriptorPassing(await loadCLibrary());
  const [own, other] = passing.socketPair();
  try {
    await run(other);
    const from = passing.receive(own);
    if (from === undefined)
      throw new WeirError("Unavailable", "Cannot mount: fusermount sent no descriptor");
    passing.move({ from, to: device });
    if (isDeviceSocket(supervisor)) passing.send(supervisor, device);
  } finally {
    closeSync(own);
    closeSync(other);
  }
}

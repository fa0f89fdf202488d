/**
 * Runs a program that may block on a mount, with a timeout and without inheriting /dev/fuse.
 *
 * Child processes would inherit libfuse's descriptor for that device, and so keep the FUSE
 * connection open. If this process were killed, a child waiting on the mount would hang forever,
 * along with all other users of the mount.
 */
import { spawn, type StdioOptions } from "node:child_process";
import { readdirSync, readlinkSync } from "node:fs";
import { timeoutSignal } from "../clock.ts";

const timeoutMs = 5000;
const ownDescriptors = "/proc/self/fd";

/** Returns the exit status: 1 if the program was killed, undefined if it is not installed. */
export function runMountTool(
  program: string,
  args: readonly string[],
): Promise<number | undefined> {
  return new Promise((resolve) => {
    // Time out with an AbortSignal. With spawn's `timeout` option, the timer would keep this
    // process alive if the program is not installed.
    const signal = timeoutSignal(timeoutMs);
    spawn(program, args, { stdio: coveringDevices(), signal, killSignal: "SIGKILL" })
      .on("error", ({ code }: NodeJS.ErrnoException) => resolve(code === "ENOENT" ? undefined : 1))
      .on("exit", (status) => resolve(status ?? 1));
  });
}

/**
 * Returns a `stdio` option that hides /dev/fuse from a child process. Node cannot close a
 * descriptor in the child, so each one is replaced with a pipe.
 */
function coveringDevices(): StdioOptions {
  const devices = descriptorsOfDevice();
  const length = Math.max(2, ...devices) + 1;
  return Array.from({ length }, (_, fd) => (devices.includes(fd) ? "pipe" : "ignore"));
}

/** Returns the descriptors with which this process has /dev/fuse open. */
export function descriptorsOfDevice(): number[] {
  const isDevice = (fd: string) => {
    try {
      return readlinkSync(`${ownDescriptors}/${fd}`) === "/dev/fuse";
    } catch {
      // The descriptor was closed after the directory was listed.
      return false;
    }
  };
  try {
    return readdirSync(ownDescriptors).filter(isDevice).map(Number);
  } catch {
    // Only Linux has /proc/self/fd.
    return [];
  }
}

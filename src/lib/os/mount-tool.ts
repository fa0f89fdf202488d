/**
 * Runs a program that may have to wait for a mount: for a limited time, and without this process's connection to the kernel.
 *
 * libfuse leaves /dev/fuse open to children, and a connection lasts as long as anybody has it. A child that asked the mount something
 * when this process was killed would wait for an answer for ever, and with it every program on the mount.
 */
import { spawn, type StdioOptions } from "node:child_process";
import { readdirSync, readlinkSync } from "node:fs";
import { timeoutSignal } from "../clock.ts";

const attemptTimeoutMs = 5000;
const ownDescriptors = "/proc/self/fd";

/** Its exit status, 1 where it was killed; undefined when there is no such program. */
export function runMountTool(
  program: string,
  args: readonly string[],
): Promise<number | undefined> {
  return new Promise((resolve) => {
    // Not `timeout`: where there is no such program, its timer would keep this process from ending.
    const signal = timeoutSignal(attemptTimeoutMs);
    spawn(program, args, { stdio: coveringDevices(), signal, killSignal: "SIGKILL" })
      .on("error", ({ code }: NodeJS.ErrnoException) => resolve(code === "ENOENT" ? undefined : 1))
      .on("exit", (status) => resolve(status ?? 1));
  });
}

/** Node closes no descriptor for a child, but puts another one in its place. */
function coveringDevices(): StdioOptions {
  const devices = descriptorsOfDevice();
  const length = Math.max(2, ...devices) + 1;
  return Array.from({ length }, (_, fd) => (devices.includes(fd) ? "pipe" : "ignore"));
}

function descriptorsOfDevice(): number[] {
  const isDevice = (fd: string) => {
    try {
      return readlinkSync(`${ownDescriptors}/${fd}`) === "/dev/fuse";
    } catch {
      // Closed since it was listed.
      return false;
    }
  };
  try {
    return readdirSync(ownDescriptors).filter(isDevice).map(Number);
  } catch {
    // Another system than Linux.
    return [];
  }
}

/** How to take a mount of this machine away, be its process alive or dead. */
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmdirSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { sleep } from "../../lib/clock.ts";
import { mountAt } from "../../lib/os/mount-table.ts";

/**
 * Ends the connection of the kernel with a FUSE daemon that was killed: whoever waits for an answer gets an error. A
 * process that inherited the daemon's descriptor keeps the connection open otherwise, and all wait for ever, beyond
 * the reach of SIGKILL.
 */
export function abortConnection(path: string): void {
  const minor = mountAt(path)?.device.split(":")[1];
  if (minor === undefined) return;
  if (writeAbort("/sys/fs/fuse/connections", minor) || process.getuid?.() !== 0) return;
  // Where no system manager has mounted the control file system, root does for a moment.
  const control = mkdtempSync(join(tmpdir(), "weir-fusectl-"));
  try {
    const mounted = spawnSync("mount", ["-t", "fusectl", "none", control], { stdio: "ignore" });
    if (mounted.status !== 0) return;
    writeAbort(control, minor);
    spawnSync("umount", [control], { stdio: "ignore" });
  } finally {
    rmdirSync(control);
  }
}

function writeAbort(control: string, minor: string): boolean {
  try {
    writeFileSync(join(control, minor, "abort"), "1", { flag: "r+" });
    return true;
  } catch {
    return false;
  }
}

/**
 * Takes the mount at `path` away, lazily where programs still use it; resolves with whether it is gone. Runs as the
 * user by fusermount, and as root by umount where fusermount is missing.
 */
export async function unmount(path: string): Promise<boolean> {
  const ways: [string, string[]][] = [
    ["fusermount3", ["-u", path]],
    ["fusermount", ["-u", path]],
    ["fusermount3", ["-u", "-z", path]],
    ["fusermount", ["-u", "-z", path]],
    ["umount", ["-l", path]],
  ];
  for (const [program, args] of ways) {
    if (mountAt(path) === undefined) return true;
    spawnSync(program, args, { stdio: "ignore", timeout: 5000 });
    if (mountAt(path) === undefined) return true;
    await sleep(50);
  }
  return mountAt(path) === undefined;
}

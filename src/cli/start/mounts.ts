/** Unmounts a local FUSE mount, whether its process is alive or dead. */
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmdirSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { sleep } from "../../lib/clock.ts";
import { mountAt } from "../../lib/os/mount-table.ts";

/**
 * Aborts the kernel's connection to a killed FUSE daemon, failing all pending requests. Otherwise a
 * process that inherited the descriptor keeps the connection open, and callers hang forever, immune
 * even to SIGKILL.
 */
export function abortConnection(path: string): void {
  const minor = mountAt(path)?.device.split(":")[1];
  if (minor === undefined) return;
  if (writeAbort("/sys/fs/fuse/connections", minor) || process.getuid?.() !== 0) return;
  // The write failed, presumably because the FUSE control file system (fusectl) is not mounted.
  // This process is root, so it can mount fusectl temporarily and try again.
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
 * Unmounts `path`, lazily if it is busy, and returns whether that succeeded. Tries fusermount
 * first, then umount, which requires root.
 */
export async function unmount(path: string): Promise<boolean> {
  const commands: [string, string[]][] = [
    ["fusermount3", ["-u", path]],
    ["fusermount", ["-u", path]],
    ["fusermount3", ["-u", "-z", path]],
    ["fusermount", ["-u", "-z", path]],
    ["umount", ["-l", path]],
  ];
  for (const [program, args] of commands) {
    if (mountAt(path) === undefined) return true;
    spawnSync(program, args, { stdio: "ignore", timeout: 5000 });
    if (mountAt(path) === undefined) return true;
    await sleep(50);
  }
  return mountAt(path) === undefined;
}

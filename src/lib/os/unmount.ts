/** Unmounts a local FUSE mount, whether its process is alive or dead. */
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmdirSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { WeirError } from "../errors.ts";
import { mountAt, mountTable, pathInTable } from "./mount-table.ts";
import { runMountTool } from "./mount-tool.ts";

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
 * Removes the topmost mount at a directory, if there is one. `lazy` detaches it even if it is in
 * use or its server has died.
 * @throws WeirError `Busy`
 */
export async function unmount(directory: string, { lazy }: { lazy: boolean }): Promise<void> {
  const path = await pathInTable(directory);
  const count = () => mountTable().filter(({ mountPoint }) => mountPoint === path).length;
  const before = count();
  if (before === 0) return;
  for (const tool of ["fusermount", "fusermount3", "umount"]) {
    const flags = tool === "umount" ? (lazy ? ["-l"] : []) : [lazy ? "-uz" : "-u"];
    // A tool can fail after it has unmounted. The next one would then remove the mount below.
    if ((await runMountTool(tool, [...flags, path])) === 0 || count() < before) return;
  }
  throw new WeirError(
    "Busy",
    `Cannot unmount "${directory}": it is in use; \`fuser -m ${directory}\` shows by whom`,
  );
}

/** Detaches all mounts that are stacked at a path of the mount table. Returns whether it could. */
export async function detachAll(path: string): Promise<boolean> {
  try {
    while (mountAt(path) !== undefined) await unmount(path, { lazy: true });
    return true;
  } catch {
    return false;
  }
}

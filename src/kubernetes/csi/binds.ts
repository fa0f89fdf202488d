/**
 * Bind mounts from a FUSE mount to the directories that kubelet gives to pods.
 *
 * Invariant: only child processes access a FUSE mount, with a timeout. A cluster that hangs must
 * not occupy the threads that the driver needs for other volumes.
 */
import { execFile } from "node:child_process";
import { mkdirSync, mkdtempSync, rmdirSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { timeoutSignal } from "../../lib/clock.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { isWeirMount, mountAt } from "../../lib/os/mount-table.ts";

const timeoutMs = 20_000;

/** Returns whether Weir is mounted at `directory` and answers. */
export async function isServing(directory: string): Promise<boolean> {
  if (!isWeirMount(mountAt(directory))) return false;
  return run("stat", "--file-system", directory).then(
    () => true,
    () => false,
  );
}

/**
 * Bind-mounts the Weir mount at `source` onto `target`, on top of any mount that is there.
 *
 * A direct bind would put all targets into one peer group, whose members share mount and unmount
 * events; see mount_namespaces(7). After a new mount had been stacked on a dead one, unmounting it
 * for one pod would unmount it for all. Binding through a temporary private mount gives each target
 * its own peer group.
 */
export async function bind({ source, target }: { source: string; target: string }): Promise<void> {
  const detour = mkdtempSync(join(tmpdir(), "bind-"));
  try {
    await run(
      "mount",
      "--no-mtab",
      "--no-canonicalize",
      "--bind",
      "--make-private",
      source,
      detour,
    );
    // If the FUSE mount has just ended, the bind captured the node's plain directory beneath it.
    // The pod's writes to that directory would never reach Weir.
    if (!isWeirMount(mountAt(detour))) {
      throw new WeirError("Unavailable", "Cannot mount the volume: its mount pod has stopped");
    }
    if (mountAt(target) === undefined) mkdirSync(target, { recursive: true });
    await run("mount", "--no-mtab", "--no-canonicalize", "--bind", detour, target);
  } finally {
    await removeMountPoint(detour);
  }
}

/**
 * Detaches all mounts at `directory`, and removes the directory if it exists. Never deletes files.
 * @throws WeirError `NotEmpty`
 */
export async function removeMountPoint(directory: string): Promise<void> {
  while (mountAt(directory) !== undefined) {
    await run("umount", "--no-mtab", "--no-canonicalize", "--internal-only", "--lazy", directory);
  }
  try {
    rmdirSync(directory);
  } catch (thrown) {
    const error = toWeirError(thrown, `Cannot remove "${directory}"`);
    if (error.code !== "NotFound") throw error;
  }
}

/**
 * Runs a program with a time limit. Uses an abort signal, because execFile's `timeout` option waits
 * for the process to exit, and a process that is stuck in a FUSE request may never exit.
 */
async function run(program: string, ...args: string[]): Promise<void> {
  const signal = timeoutSignal(timeoutMs);
  await promisify(execFile)(program, args, { signal, killSignal: "SIGKILL" });
}

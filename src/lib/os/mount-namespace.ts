/** Identifies a container by its mount namespace, and finds its files. See namespaces(7). */
import { readdir, readlink } from "node:fs/promises";
import { currentBootId } from "./boot-id.ts";

/** Returns an id of this process's mount namespace that is unique across machines. Linux only. */
export async function ownMountNamespace(): Promise<string> {
  return `${await currentBootId()} ${await readlink("/proc/self/ns/mnt")}`;
}

/**
 * Returns `/proc/PID/root` for the first process in a mount namespace, or undefined if this process
 * cannot inspect any. The result can go stale at any time, if that process exits and its pid is
 * reused.
 */
export async function rootOfMountNamespace(id: string): Promise<string | undefined> {
  const [bootId, namespace] = id.split(" ");
  if (bootId !== String(await currentBootId())) return undefined;
  const pids = (await readdir("/proc")).map(Number).filter(Number.isInteger);
  for (const pid of pids.sort((a, b) => a - b)) {
    const found = await readlink(`/proc/${pid}/ns/mnt`).catch(() => "none");
    if (found === namespace) return `/proc/${pid}/root`;
  }
  return undefined;
}

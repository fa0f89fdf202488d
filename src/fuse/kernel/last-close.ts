/**
 * Detects whether a FLUSH comes from a file's last close(2), by searching /proc for other open
 * descriptors. The last close of a write-through file must wait for the UFS, but the kernel does
 * not identify it: FLUSH is sent for every close, and RELEASE only after close(2) has returned.
 */
import { readdir, readFile } from "node:fs/promises";
import type { InodeId } from "../../lib/ids.ts";
import { waitAtMost } from "../../lib/clock.ts";

/**
 * Time limit for searching /proc, which breaks a possible deadlock: reading /proc can block on a
 * process in execve(2), while that process waits for our reply to FLUSH.
 */
const timeoutMs = 2000;

/**
 * Returns false if the process, an ancestor or a child still has the file open for writing.
 * Processes that cannot be inspected count as not having it open.
 */
export async function isLastClose(pid: number, inode: InodeId): Promise<boolean> {
  return (await waitAtMost(timeoutMs, isOpenInFamily(pid, inode))) === false;
}

async function isOpenInFamily(pid: number, inode: InodeId): Promise<boolean> {
  for (let each = pid; each > 0; each = await parentOf(each)) {
    if (await isOpenIn(each, inode)) return true;
  }
  const children = (await procFile(pid, `task/${pid}/children`)).match(/\d+/g) ?? [];
  for (const each of children.map(Number)) {
    if (await isOpenIn(each, inode)) return true;
  }
  return false;
}

async function parentOf(pid: number): Promise<number> {
  return Number(field(await procFile(pid, "status"), "PPid"));
}

/**
 * Returns whether a process has the file open for writing. Reads /proc/PID/fdinfo, because stat(2)
 * on a descriptor would call into its file system, which may be this mount.
 */
async function isOpenIn(pid: number, inode: InodeId): Promise<boolean> {
  for (const descriptor of await readdir(`/proc/${pid}/fdinfo`).catch(() => [])) {
    const info = await procFile(pid, `fdinfo/${descriptor}`);
    const isWritable = (Number.parseInt(field(info, "flags"), 8) & 0o3) !== 0;
    if (!isWritable || Number(field(info, "ino")) !== inode) continue;
    const fuseMount = new RegExp(`^${field(info, "mnt_id")} .* - fuse`, "m");
    if (fuseMount.test(await procFile(pid, "mountinfo"))) return true;
  }
  return false;
}

function procFile(pid: number, name: string): Promise<string> {
  return readFile(`/proc/${pid}/${name}`, "latin1").catch(() => "");
}

function field(text: string, name: string): string {
  return new RegExp(`^${name}:\\s*(\\d+)`, "m").exec(text)?.[1] ?? "0";
}

/** The mounts of Weir on this machine, as the kernel's table and their processes tell: none is looked at itself. */
import { realpath } from "node:fs/promises";
import { basename, dirname, join, resolve } from "node:path";
import { isDeadMount } from "../../lib/os/dead-mount.ts";
import { askAboutMount, servedMounts } from "../../lib/os/mount-presence.ts";
import { isOfWeir, type Mounted, mountTable } from "../../lib/os/mount-table.ts";
import { shellWord } from "../shell-word.ts";

const attemptTimeoutMs = 1000;

export interface SeenMount {
  readonly directory: string;
  /** What it was mounted from. */
  readonly source: string;
  /** `silent`: its process says nothing, or is not known; `dead`: there is none, and programs get errors. */
  readonly state: "answers" | "silent" | "dead";
  /** The serving process; its parent is the supervisor. */
  readonly pid?: number;
  readonly cluster?: string;
  readonly transport?: string;
  /** As ISO 8601 has it. */
  readonly since?: string;
  /** What to run where it does not answer. */
  readonly hint?: string;
}

/** All of them, in the order in which they were mounted. */
export async function seenMounts(): Promise<SeenMount[]> {
  const mounts = mountTable().filter(isOfWeir);
  const served = await servedMounts(mounts);
  // A dead mount that was mounted over is removed with the one above it.
  const visible = mounts.filter(
    (mount) =>
      served.has(mount.device) ||
      mount === mounts.findLast(({ mountPoint }) => mountPoint === mount.mountPoint),
  );
  return Promise.all(visible.map((each) => seen(each, served.get(each.device))));
}

async function seen(mounted: Mounted, pid: number | undefined): Promise<SeenMount> {
  const { mountPoint: directory, source, device } = mounted;
  const cleaning = `weir fuse umount ${shellWord(directory)}`;
  if (pid === undefined) {
    // Its process may be one that is not seen from here.
    if (await isDeadMount(directory)) return { directory, source, state: "dead", hint: cleaning };
    // If the supervisor was just replacing the process, that check has waited for the new one.
    const successor = (await servedMounts([mounted])).get(device);
    if (successor !== undefined) return seen(mounted, successor);
    return { directory, source, state: "silent", hint: `${cleaning} --lazy` };
  }
  const presence = await askAboutMount(device, pid, attemptTimeoutMs);
  if (presence !== undefined) return { directory, source, state: "answers", pid, ...presence };
  const hint = `kill -9 ${String(pid)}; ${cleaning}`;
  return { directory, source, state: "silent", pid, hint };
}

/** The path of a directory in the kernel's table. Its parents may be looked at, itself may not. */
export async function pathInTable(cwd: string, directory: string): Promise<string> {
  const path = resolve(cwd, directory);
  try {
    return join(await realpath(dirname(path)), basename(path));
  } catch {
    return path;
  }
}

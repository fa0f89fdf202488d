/** Lists this machine's Weir mounts from the kernel's mount table and the mount processes. */
import { isDeadMount } from "../../lib/os/dead-mount.ts";
import { askAboutMount, servedMounts } from "../../lib/os/mount-presence.ts";
import { isWeirMount, type Mounted, mountTable } from "../../lib/os/mount-table.ts";
import { shellWord } from "../../lib/shell-word.ts";

const attemptTimeoutMs = 1000;

export interface FuseMountStatus {
  readonly directory: string;
  /** The source field of the kernel's mount table. */
  readonly source: string;
  /** `unresponsive`: the process is hung or cannot be found. `dead`: it has exited. */
  readonly state: "running" | "unresponsive" | "dead";
  /** Pid of the process that serves the mount's FUSE requests, not of its supervisor. */
  readonly pid?: number;
  readonly cluster?: string;
  readonly transport?: string;
  readonly isFallback?: boolean;
  /** The start time, in ISO 8601. */
  readonly since?: string;
  /** The command that cleans up a dead or unresponsive mount. */
  readonly hint?: string;
}

/** Returns all Weir mounts, oldest first. */
export async function listFuseMounts(): Promise<FuseMountStatus[]> {
  const mounts = mountTable().filter(isWeirMount);
  const served = await servedMounts(mounts);
  // Omit dead mounts that are hidden by a newer mount on the same directory.
  const visible = mounts.filter(
    (mount) =>
      served.has(mount.device) ||
      mount === mounts.findLast(({ mountPoint }) => mountPoint === mount.mountPoint),
  );
  return Promise.all(visible.map((each) => inspect(each, served.get(each.device))));
}

async function inspect(mounted: Mounted, pid: number | undefined): Promise<FuseMountStatus> {
  const { mountPoint: directory, source, device } = mounted;
  const cleaning = `weir fuse unmount ${shellWord(directory)}`;
  if (pid === undefined) {
    // No serving process was found, but it may be hidden from this user or pid namespace. Probe the
    // mount itself before reporting it as dead.
    if (await isDeadMount(directory)) return { directory, source, state: "dead", hint: cleaning };
    // Look again: the supervisor may have started a new process while `isDeadMount` was waiting.
    const successor = (await servedMounts([mounted])).get(device);
    if (successor !== undefined) return inspect(mounted, successor);
    return { directory, source, state: "unresponsive", hint: `${cleaning} --lazy` };
  }
  const presence = await askAboutMount(device, pid, attemptTimeoutMs);
  if (presence !== undefined) return { directory, source, state: "running", pid, ...presence };
  const hint = `kill -9 ${pid}; ${cleaning}`;
  return { directory, source, state: "unresponsive", pid, hint };
}

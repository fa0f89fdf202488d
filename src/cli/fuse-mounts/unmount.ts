/** Unmounts a FUSE mount and waits until its process has flushed pending writes. */
import { isDeadMount } from "../../lib/os/dead-mount.ts";
import { WeirError } from "../../lib/errors.ts";
import { isWeirMount, mountAt, mountTable } from "../../lib/os/mount-table.ts";
import { identify, isAlive, signalProcess } from "../../lib/os/process-identity.ts";
import { abortConnection, unmount } from "../../lib/os/unmount.ts";
import { usersOfMount } from "./mount-users.ts";
import type { FuseMountStatus } from "./list.ts";
import { shellWord } from "../../lib/shell-word.ts";
import { policies } from "../../lib/retry/policies.ts";
import { pollUntil } from "../../lib/retry/retry.ts";

const exitTimeoutMs = 15_000;
const maxNamed = 5;

/**
 * Unmounts a FUSE mount and waits for its process to exit. With `lazy`, or if that process has
 * died, the mount is detached even while programs use it, and they get errors. Bind mounts of the
 * same file system keep working.
 * @throws WeirError `Busy`, listing the programs that use the mount; `DeadlineExceeded` if the
 *   process does not exit
 */
export async function unmountAndWait(
  mount: FuseMountStatus,
  { lazy }: { lazy: boolean },
): Promise<void> {
  const { directory, state, pid } = mount;
  const served = pid === undefined ? undefined : identify(pid);
  // Abort the kernel's FUSE connection. If another process inherited the descriptor, the connection
  // outlives the mount process and pending requests would hang forever.
  if (state === "dead" || (lazy && pid === undefined)) abortConnection(directory);
  const device = mountAt(directory)?.device;
  await unmount(directory, { lazy: lazy || state === "dead" }).catch(async () => {
    throw await inUse(directory);
  });
  // Unmounting may have uncovered an older dead mount on the same directory. Remove it too.
  if (state === "dead" && isWeirMount(mountAt(directory)) && (await isDeadMount(directory))) {
    await unmountAndWait(mount, { lazy });
  }
  if (mountTable().some((each) => isWeirMount(each) && each.device === device)) return;
  // After a lazy unmount, files that are still open keep the mount process running, so ask it to
  // exit.
  if (lazy && served !== undefined) signalProcess(served, "SIGTERM");
  const hasExited = () => served === undefined || !isAlive(served);
  if (!(await pollUntil(policies.localPoll, { timeoutMs: exitTimeoutMs }, hasExited))) {
    throw new WeirError(
      "DeadlineExceeded",
      `Cannot finish unmounting "${directory}": it is detached, but process ${String(pid)} is still flushing writes or serving containers that have it mounted`,
    );
  }
}

async function inUse(directory: string): Promise<WeirError> {
  const users = await usersOfMount(directory);
  const named = users
    .slice(0, maxNamed)
    .map(({ pid, program, path }) => `${program} (process ${String(pid)}, at "${path}")`);
  const more = users.length > maxNamed ? ` and ${users.length - maxNamed} more` : "";
  const userList =
    users.length === 0 ? "programs that this user cannot see" : named.join(", ") + more;
  return new WeirError(
    "Busy",
    `Cannot unmount "${directory}": it is used by ${userList}. Hint: stop them, or force the unmount: ` +
      `weir fuse unmount --lazy ${shellWord(directory)}`,
  );
}

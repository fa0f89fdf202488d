/** Takes a mount of this machine away, and waits until its process has published what was written there. */
import { execFile } from "node:child_process";
import { sleep } from "../../lib/clock.ts";
import { isDeadMount } from "../../lib/os/dead-mount.ts";
import { WeirError } from "../../lib/errors.ts";
import { isOfWeir, mountAt, mountTable } from "../../lib/os/mount-table.ts";
import { identify, isAlive, signalProcess } from "../../lib/os/process-identity.ts";
import { shellWord } from "../shell-word.ts";
import { abortConnection } from "../start/mounts.ts";
import { usersOfMount } from "./mount-users.ts";
import type { SeenMount } from "./seen-mount.ts";

const toolTimeoutMs = 5000;
const endLimitMs = 15_000;
const maxNamed = 5;

/**
 * `lazy`: also from under programs that use it, which get errors then. One that is dead goes so in any case. Where the same is
 * mounted elsewhere, too (`mount --bind`), it goes on there.
 * @throws WeirError `Busy` naming who uses it; `DeadlineExceeded` when its process does not end
 */
export async function takeAway(mount: SeenMount, { lazy }: { lazy: boolean }): Promise<void> {
  const { directory, state, pid } = mount;
  const served = pid === undefined ? undefined : identify(pid);
  // Who waits for an answer would wait for ever where the device was inherited by somebody.
  if (state === "dead" || (lazy && pid === undefined)) abortConnection(directory);
  const isLazy = lazy || state === "dead";
  const before = countAt(directory);
  const device = mountAt(directory)?.device;
  const ways: [string, string[]][] = [
    ["umount", isLazy ? ["-l"] : []],
    ["fusermount3", isLazy ? ["-u", "-z"] : ["-u"]],
    ["fusermount", isLazy ? ["-u", "-z"] : ["-u"]],
  ];
  for (const [program, flags] of ways) {
    await run(program, [...flags, directory]);
    if (countAt(directory) < before) break;
  }
  if (countAt(directory) >= before) throw await inUse(directory);
  // Dead mounts stack up when one is mounted over.
  if (state === "dead" && countAt(directory) > 0 && (await isDeadMount(directory))) {
    await takeAway(mount, { lazy });
  }
  if (mountTable().some((each) => isOfWeir(each) && each.device === device)) return;
  // Programs that have it open would keep it.
  if (lazy && served !== undefined) signalProcess(served, "SIGTERM");
  const endMs = performance.now() + endLimitMs;
  while (served !== undefined && isAlive(served)) {
    if (performance.now() > endMs) {
      throw new WeirError(
        "DeadlineExceeded",
        `Cannot end the mount at "${directory}" in order: it is unmounted here, but process ${String(pid)} still publishes what was written there, or serves containers that have it mounted`,
      );
    }
    await sleep(20);
  }
}

/** Mounts may lie over each other. */
function countAt(directory: string): number {
  return mountTable().filter((each) => isOfWeir(each) && each.mountPoint === directory).length;
}

async function inUse(directory: string): Promise<WeirError> {
  const users = await usersOfMount(directory);
  const named = users
    .slice(0, maxNamed)
    .map(({ pid, program, path }) => `${program} (process ${String(pid)}, at "${path}")`);
  const more = users.length > maxNamed ? ` and ${String(users.length - maxNamed)} more` : "";
  const who = users.length === 0 ? "programs that this user cannot see" : named.join(", ") + more;
  return new WeirError(
    "Busy",
    `Cannot unmount "${directory}": it is used by ${who}. Hint: end them, or take it away from them: ` +
      `weir fuse umount --lazy ${shellWord(directory)}`,
  );
}

function run(program: string, args: readonly string[]): Promise<void> {
  return new Promise((resolve) => {
    execFile(program, args, { timeout: toolTimeoutMs, killSignal: "SIGKILL" }, () => resolve());
  });
}

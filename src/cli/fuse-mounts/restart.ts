/** Replaces a mount's serving process, to upgrade it or to change its options. */
import { execFile } from "node:child_process";
import { promisify } from "node:util";
import {
  kernelFlagsOf,
  type Remount,
  remountOf,
  settingsOfOptions,
} from "../../lib/config/mount-options.ts";
import { WeirError } from "../../lib/errors.ts";
import { requestRestart } from "../../lib/os/mount-control.ts";
import { mountAt, type Mounted } from "../../lib/os/mount-table.ts";
import { shellWord } from "../../lib/shell-word.ts";
import { listFuseMounts } from "./list.ts";

/**
 * Asks a mount's supervisor to replace the serving process. Returns the new pid once it serves.
 * @throws WeirError `NotFound`; `NotSupported` for a dead or libfuse mount; `Unavailable`
 */
export async function restartMount(directory: string): Promise<number> {
  const operation = `Cannot restart the mount at "${directory}"`;
  return restart(await restartable(directory, operation), operation);
}

/**
 * Changes the options that `options` names, and keeps all others. A failure changes nothing.
 * @throws WeirError as `restartMount`; `InvalidArgument`; `NotPermitted` without root
 */
export async function remount(directory: string, options: string, isSloppy = false): Promise<void> {
  const operation = `Cannot remount "${directory}"`;
  const wanted = settingsOfOptions(options, isSloppy);
  const mounted = await restartable(directory, operation);
  const current = settingsOfOptions(mounted.options ?? "", true);
  const before = kernelFlagsOf((key) => current[key]);
  const after = kernelFlagsOf((key) => wanted[key] ?? current[key]);
  const changesFlags = before.join() !== after.join();
  // The kernel goes first, because it refuses `ro` while a file is open for writing.
  if (changesFlags) await setKernelFlags(mounted, after, operation);
  try {
    await restart(mounted, operation, remountOf(wanted));
  } catch (error) {
    if (changesFlags) await setKernelFlags(mounted, before, operation);
    throw error;
  }
}

async function restartable(directory: string, operation: string): Promise<Mounted> {
  const mount = (await listFuseMounts()).findLast((each) => each.directory === directory);
  const mounted = mountAt(directory);
  if (mount === undefined || mounted === undefined) {
    throw new WeirError(
      "NotFound",
      `${operation}: there is none; \`weir fuse ls\` shows all mounts`,
    );
  }
  if (mount.state === "dead" || mount.transport === "native") {
    const reason =
      mount.state === "dead"
        ? "it is dead"
        : "it uses libfuse (the native transport), which does not support restarts";
    const hint = `run \`weir fuse unmount ${shellWord(directory)}\` and mount again`;
    throw new WeirError("NotSupported", `${operation}: ${reason}; ${hint}`);
  }
  return mounted;
}

async function restart(mounted: Mounted, operation: string, change?: Remount): Promise<number> {
  const outcome = await requestRestart(mounted, change);
  if ("error" in outcome) throw new WeirError("Unavailable", `${operation}: ${outcome.error}`);
  return outcome.pid;
}

async function setKernelFlags(
  { mountPoint }: Mounted,
  flags: readonly string[],
  operation: string,
): Promise<void> {
  if (process.geteuid?.() !== 0) {
    const reason = "only root can change the kernel's flags. Hint: unmount and mount again";
    throw new WeirError("NotPermitted", `${operation}: ${reason}`);
  }
  // The kernel keeps the old atime flags unless one is given.
  const all = [
    "remount,nosuid,nodev",
    ...flags,
    ...(flags.includes("noatime") ? [] : ["relatime"]),
  ];
  // With a source, mount(8) adds no options from /etc/fstab or the mount table.
  await promisify(execFile)("mount", ["-ic", "-o", all.join(), "weir", mountPoint]).catch(
    (cause: unknown) => {
      const reason = (cause as { stderr?: string }).stderr?.split("\n")[0] || String(cause);
      const hint = flags.includes("ro") ? " Hint: close the files that are open for writing" : "";
      throw new WeirError("Unavailable", `${operation}: ${reason}${hint}`, { cause });
    },
  );
}

/**
 * Prepares and cleans up mount points. Calls that could hang on a mount run in child
 * processes with a timeout.
 */
import { constants } from "node:fs";
import { access, mkdir, readdir, stat } from "node:fs/promises";
import { isDeadMount } from "../lib/os/dead-mount.ts";
import { hasCode, toWeirError, WeirError } from "../lib/errors.ts";
import type { Logger } from "../lib/logger.ts";
import { mountAt, type Mounted, pathInTable } from "../lib/os/mount-table.ts";
import { runMountTool } from "../lib/os/mount-tool.ts";
import { unmount } from "../lib/os/unmount.ts";

const device = "/dev/fuse";

/**
 * Checks that /dev/fuse is accessible.
 * @throws WeirError `NotSupported` or `PermissionDenied`, with a hint
 */
export async function checkMachine(): Promise<void> {
  try {
    await access(device, constants.R_OK | constants.W_OK);
  } catch (cause) {
    if (hasCode(toWeirError(cause, ""), "NotFound")) {
      throw new WeirError(
        "NotSupported",
        `Cannot mount: "${device}" is missing; load the module with \`modprobe fuse\`, or start the container with --device ${device} --cap-add SYS_ADMIN`,
        { cause },
      );
    }
    throw new WeirError(
      "PermissionDenied",
      `Cannot mount: no permission on "${device}"; run \`chmod 0666 ${device}\` as root, and make it permanent with a udev rule: KERNEL=="fuse", MODE="0666"`,
      { cause },
    );
  }
}

/**
 * Returns the name of the setuid program that mounts for ordinary users. Both versions take the
 * same arguments, and older distributions have only version 2.
 * @throws WeirError `NotSupported`, with a hint
 */
export async function findFusermount(): Promise<string> {
  for (const tool of ["fusermount3", "fusermount"]) {
    if ((await runMountTool(tool, ["--version"])) !== undefined) return tool;
  }
  throw new WeirError(
    "NotSupported",
    "Cannot mount: fusermount is missing; on Debian: apt-get install fuse3",
  );
}

/**
 * Creates and checks the mount point. `ifDead` selects what to do with a mount left by a killed
 * process: mount over it, remove it, or fail.
 * Removing it exposes the local directory to running programs until the new mount is there.
 * @throws WeirError `NotEmpty`, `NotDirectory`, or `Busy` if a live file system is mounted there
 */
export async function prepareMountPoint(
  directory: string,
  logger: Logger,
  ifDead: "cover" | "remove" | "refuse",
): Promise<void> {
  // Several killed processes may each have left a dead mount on this directory, one on top of
  // another.
  for (let layers = 0; layers < 8; layers++) {
    const mounted = await mountedAt(directory);
    if (mounted === undefined) break;
    if (!(await isDeadMount(directory))) {
      throw new WeirError(
        "Busy",
        `Cannot mount at "${directory}": a file system (${mounted.type}) is mounted there; unmount it with \`fusermount -u ${directory}\`, or choose another fuse.mountPoint`,
      );
    }
    if (ifDead === "cover") return;
    if (ifDead === "refuse") {
      throw new WeirError(
        "Busy",
        `Cannot mount at "${directory}": a dead mount is there; stop the programs that write to it, then run \`weir fuse unmount ${directory}\``,
      );
    }
    logger.warn({ directory, type: mounted.type }, "removing a dead mount");
    await unmount(directory, { lazy: true });
  }
  try {
    await mkdir(directory, { recursive: true });
    if (!(await stat(directory)).isDirectory()) throw notDirectory(directory);
    const [first] = await readdir(directory);
    if (first !== undefined) {
      throw new WeirError(
        "NotEmpty",
        `Cannot mount at "${directory}": it is not empty (it has "${first}"); choose an empty directory as fuse.mountPoint`,
      );
    }
  } catch (cause) {
    if (cause instanceof WeirError) throw cause;
    const error = toWeirError(cause, `Cannot mount at "${directory}"`);
    throw hasCode(error, "AlreadyExists", "NotDirectory") ? notDirectory(directory) : error;
  }
}

/** Unmounts the dead mounts stacked at `directory`, down to the first live one. */
export async function removeDeadMounts(directory: string): Promise<void> {
  while ((await mountedAt(directory)) !== undefined && (await isDeadMount(directory))) {
    await unmount(directory, { lazy: true });
  }
}

/** Returns the topmost mount at a directory. Reads the mount table and never the mount itself. */
export async function mountedAt(directory: string): Promise<Mounted | undefined> {
  return mountAt(await pathInTable(directory));
}

function notDirectory(directory: string): WeirError {
  return new WeirError(
    "NotDirectory",
    `Cannot mount at "${directory}": it is not a directory; choose an empty directory`,
  );
}

/**
 * Attaches a FUSE connection to its mount point with mount(8), or without root with fusermount3(1).
 *
 * Linux creates a connection's root inode before FUSE_INIT enables ACLs, and so marks it
 * ACL_DONT_CACHE (`fuse_init_inode`). Every path of a user who does not own the root would cost a
 * GETXATTR. A mount for several users therefore starts in a private directory. After FUSE_INIT, a
 * second node of the root directory, the root alias, is bind-mounted at the mount point. Only root can
 * do that.
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdir, mkdtemp, rmdir } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import type { Config } from "../../lib/config/config.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { isDeadMount } from "../../lib/os/dead-mount.ts";
import { isWeirMount, mountTable, rootAliasName } from "../../lib/os/mount-table.ts";
import { unmount } from "../../lib/os/unmount.ts";
import { findFusermount, mountedAt } from "../mount-point.ts";
import type { Device } from "./device.ts";
import { needsFusermount, receiveDevice } from "./fusermount.ts";

const mountTimeoutMs = 10_000;

type AttachOptions = Omit<Config["fuse"], "transport"> & {
  readonly flags: readonly string[];
  readonly logger: Logger;
  /** See `Supervision.descriptor`. */
  readonly descriptor: number | undefined;
};

export interface Attachment {
  /** `major:minor` in the kernel's mount table. */
  readonly device: string | undefined;
  readonly hasRootAlias: boolean;
  /** Completes the mount. Requests must be served meanwhile. @throws WeirError `Unavailable` */
  finish(): Promise<void>;
  /** Removes a mount that could not be completed. */
  undo(): Promise<void>;
}

/** Mounts `device`, upon which the kernel sends FUSE_INIT. @throws WeirError `Unavailable` */
export async function attach(device: Device, options: AttachOptions): Promise<Attachment> {
  const { mountPoint, allowOther, allSquash, logger } = options;
  try {
    if (allowOther && !allSquash && !needsFusermount()) return await attachAlias(device, options);
  } catch (error) {
    const { message: reason } = toWeirError(error, "Cannot use a temporary directory");
    logger.warn({ reason }, "the kernel may ask for the root's ACL on every path");
  }
  return {
    device: await mountDevice(device, options),
    hasRootAlias: false,
    finish: async () => undefined,
    undo: () => unmount(mountPoint, { lazy: true }),
  };
}

async function attachAlias(device: Device, options: AttachOptions): Promise<Attachment> {
  await removeDeadStaging(options.logger);
  // The parent's mode of 0700 keeps out users who cannot reach the real mount point.
  const staging = join(await mkdtemp(join(tmpdir(), "weir-attach-")), "mount");
  const undo = () => removeStaging(staging, options.logger);
  const finish = async () => {
    // A bind mount inherits flags such as `nosuid` and `ro`.
    await runMount(["--bind", join(staging, rootAliasName)], options.mountPoint);
    await undo();
  };
  try {
    await mkdir(staging);
    const number = await mountDevice(device, { ...options, mountPoint: staging });
    return { device: number, hasRootAlias: true, finish, undo };
  } catch (error) {
    await undo();
    throw error;
  }
}

/** Removes the temporary mounts of processes that were killed while attaching. They make df fail. */
async function removeDeadStaging(logger: Logger): Promise<void> {
  for (const { mountPoint, user } of mountTable().filter(isWeirMount)) {
    const isStaging = user === 0 && /\/weir-attach-\w{6}\/mount$/.test(mountPoint);
    if (isStaging && (await isDeadMount(mountPoint))) await removeStaging(mountPoint, logger);
  }
}

async function removeStaging(staging: string, logger: Logger): Promise<void> {
  try {
    await unmount(staging, { lazy: true });
    await rmdir(staging);
    await rmdir(dirname(staging));
  } catch (error) {
    logger.warn({ staging, error: String(error) }, "a temporary directory is left");
  }
}

/** Returns the device number of the new mount. */
async function mountDevice(device: Device, options: AttachOptions): Promise<string | undefined> {
  const { mountPoint, allowOther, allSquash, idmap, flags } = options;
  const settings = [
    // With `all_squash`, turn off the kernel's permission checks. They would use the caller's own
    // uid, but every call runs as the token's user. Only id-mapped mounts cannot do without them.
    ...(allSquash && !idmap ? [] : ["default_permissions"]),
    `max_read=${device.maxReadBytes()}`,
    "subtype=weir",
    "nosuid",
    "nodev",
    ...(allowOther || allSquash ? ["allow_other"] : []),
    ...flags,
  ];
  await mountDescriptor(device, settings, options);
  return (await mountedAt(mountPoint))?.device;
}

/** Mounts `device` with these FUSE options, on a directory unless `isFile`. @throws WeirError `Unavailable` */
export async function mountDescriptor(
  device: Device,
  settings: readonly string[],
  options: Pick<AttachOptions, "mountPoint" | "source"> & {
    readonly descriptor?: number | undefined;
    readonly isFile?: boolean;
  },
): Promise<void> {
  const { mountPoint, source, isFile = false } = options;
  // Each program gets its descriptor as number 3.
  if (needsFusermount()) {
    const all = [...settings, `fsname=${source.replace(/[\\,]/g, "\\$&")}`];
    const program = await findFusermount();
    await receiveDevice({ device: device.descriptor, supervisor: options.descriptor }, (socket) =>
      runProgram([program, "-o", all.join(), "--"], mountPoint, [socket]),
    );
  } else {
    const all = [
      "fd=3",
      `rootmode=${isFile ? 100000 : 40000}`,
      "user_id=0",
      "group_id=0",
      ...settings,
    ];
    await runMount(["-t", "fuse", "-o", all.join(), source], mountPoint, [device.descriptor]);
  }
}

function runMount(args: string[], mountPoint: string, passed: number[] = []): Promise<void> {
  // Without -c, mount(8) examines the mount point, which fails if a dead mount is there.
  return runProgram(["mount", "-ic", ...args], mountPoint, passed);
}

async function runProgram(
  [program, ...args]: [string, ...string[]],
  mountPoint: string,
  passed: number[],
): Promise<void> {
  const child = spawn(program, [...args, mountPoint], {
    env: { ...process.env, _FUSE_COMMFD: "3" },
    stdio: ["ignore", "ignore", "pipe", ...passed],
    timeout: mountTimeoutMs,
    killSignal: "SIGKILL",
  });
  let stderr = "";
  child.stderr!.on("data", (chunk: Buffer) => {
    stderr += chunk.toString();
  });
  const operation = `Cannot mount at "${mountPoint}"`;
  let status: unknown;
  try {
    [status] = (await once(child, "close")) as unknown[];
  } catch (cause) {
    throw toWeirError(cause, `${operation} with ${program}`);
  }
  if (status !== 0) throw new WeirError("Unavailable", `${operation}: ${stderr.trim()}`);
}

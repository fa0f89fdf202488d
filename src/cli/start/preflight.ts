/** Checks the prerequisites of a local cluster. Each failure is a one-line error with a hint. */
import { accessSync, constants, existsSync, mkdirSync, readdirSync, statfsSync } from "node:fs";
import type { Config } from "../../lib/config/config.ts";
import { partsOf, toWeirError, WeirError } from "../../lib/errors.ts";
import { mountAt } from "../../lib/os/mount-table.ts";
import type { Layout } from "../../lib/config/local-layout.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { Space } from "./local-config.ts";

const mebibyte = 1024 ** 2;
/** Disk space needed for the journals, the metadata and the files of the --tour demonstration. */
const neededDiskBytes = 1024 * mebibyte;

/** @throws WeirError if this user cannot mount, or the mount point is in use */
export function requireFuse(layout: Layout, device = "/dev/fuse"): void {
  const orElse = "or start without a mount: npm start -- --no-fuse";
  if (!existsSync(device)) {
    throw new WeirError(
      "Unavailable",
      `Cannot mount: ${device} is missing. Hint: sudo modprobe fuse (in a container: ` +
        `--device /dev/fuse --cap-add SYS_ADMIN), ${orElse}`,
    );
  }
  try {
    accessSync(device, constants.R_OK | constants.W_OK);
  } catch (cause) {
    throw new WeirError(
      "PermissionDenied",
      `Cannot mount: ${device} is not accessible to this user. Hint: sudo chmod 666 ${device} ` +
        `(permanently: echo 'KERNEL=="fuse", MODE="0666"' | sudo tee /etc/udev/rules.d/99-fuse.rules), ${orElse}`,
      { cause },
    );
  }
  const mounted = mountAt(layout.mountPoint);
  if (mounted !== undefined) {
    throw new WeirError(
      "Busy",
      `Cannot mount at "${layout.mountPoint}": a file system (${mounted.type}) is mounted there. ` +
        `Hint: fusermount -u "${layout.mountPoint}", ${orElse}`,
    );
  }
  if (existsSync(layout.mountPoint) && readdirSync(layout.mountPoint).length > 0) {
    throw new WeirError(
      "NotEmpty",
      `Cannot mount at "${layout.mountPoint}": the directory is not empty. Hint: move its files away`,
    );
  }
}

/**
 * Checks that the root UFS is usable. For a new cluster, it must be writable. An existing cluster
 * must start even if its UFS is full or offline, so the only check is that a local UFS directory
 * exists. A missing directory is not created, because its disk may just be unmounted.
 * @throws WeirError with the code of the UFS error
 */
export async function requireRoot(
  { rootUri: uri, rootOptions: options }: Config["master"],
  { isNew, hint = "master.rootUri in weir.yaml" }: { isNew: boolean; hint?: string },
): Promise<void> {
  if (!isNew && !capabilitiesOf({ uri }).isHostDirectory) return;
  const { openUfs, validateUri } = await import("../../ufs/open.ts");
  try {
    await validateUri(uri, options);
    if (!isNew) return;
    const ufs = await openUfs({ uri, readOnly: false, options });
    try {
      await ufs.checkWritable?.();
    } finally {
      await ufs.close();
    }
  } catch (cause) {
    const { code, message } = toWeirError(cause, "Cannot start");
    throw new WeirError(
      code,
      `Cannot use ${uri} as the root UFS: ${partsOf(message).reason}. ` +
        `Hint: make sure that it exists and is writable, or correct ${hint}`,
      { cause },
    );
  }
}

/**
 * Returns the free space on disk and on tmpfs.
 * @throws WeirError `DiskFull` if the state directory's file system is nearly full
 */
export function requireSpace(layout: Layout, neededBytes = neededDiskBytes): Space {
  mkdirSync(layout.state, { recursive: true });
  const disk = statfsSync(layout.state);
  const diskBytes = disk.bavail * disk.bsize;
  if (diskBytes < neededBytes) {
    throw new WeirError(
      "DiskFull",
      `Cannot start: the disk of "${layout.state}" has ${Math.floor(diskBytes / mebibyte)} MiB left, ` +
        `but needs ${Math.ceil(neededBytes / mebibyte)} MiB. Hint: free some space, or start on another disk`,
    );
  }
  return { diskBytes, memoryBytes: freeMemoryBytes() };
}

/** Returns the free space on tmpfs, or 0 if this user cannot write there. */
export function freeMemoryBytes(): number {
  try {
    accessSync("/dev/shm", constants.W_OK);
    const shared = statfsSync("/dev/shm");
    return shared.bavail * shared.bsize;
  } catch {
    return 0;
  }
}

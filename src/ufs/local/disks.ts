/**
 * Tells whether a local UFS is still on the disks on which it was first seen. An unmounted disk
 * leaves a bare directory behind, which must not pass for an empty UFS.
 *
 * A directory is on its disk if it is the same directory, or if the same directory is mounted at
 * the same place above it. The first holds for a host that mounts a share elsewhere, the second for
 * a directory that was removed and created again. Directories are compared by inode number and
 * birth time. Device numbers change at a reboot and differ between hosts, and a marker file cannot
 * be put in a read-only UFS.
 *
 * Invariants
 * 1. A directory is opened relative to the descriptor that passed the check, so a concurrent
 *    unmount cannot redirect an operation.
 * 2. No descriptor stays open between operations, so an idle disk can be unmounted.
 */
import { type BigIntStats, statSync } from "node:fs";
import { stat } from "node:fs/promises";
import { relative } from "node:path";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { isWeirMount, mountOfDescriptor, mountTable } from "../../lib/os/mount-table.ts";
import { partialOutage } from "../errors.ts";
import { latin1Of } from "../paths.ts";
import type { DirectoryIdentity, LocalDisk } from "../types.ts";
import { type Anchor, hasDescriptorPaths, hostPath, openAnchor, openBelow } from "./anchor.ts";
import { isWithin } from "./boundary.ts";

/** File systems that may number their inodes anew at each mount. Only their type is compared. */
const renumbering = /^(fuse.*|virtiofs|9p|vboxsf|overlay|vfat|msdos|exfat|cifs|smb3)$/;
/** Without statx(2), Node reports the ctime as the birth time, even for /proc, which has none. */
const hasBirthTimes = statSync("/proc", { throwIfNoEntry: false })?.birthtimeMs === 0;

export class LocalDisks {
  readonly uri: string;
  readonly #root: string;
  /** Longest path first. */
  readonly #known: readonly LocalDisk[];
  /** The directory that last passed each disk's check, to spare reading the mount table. */
  readonly #passed = new Map<LocalDisk, string>();

  /** `root` is the UFS's real path, in latin1. */
  constructor(ufs: { readonly uri: string; readonly root: string }, known: readonly LocalDisk[]) {
    this.uri = ufs.uri;
    this.#root = ufs.root;
    this.#known = hasDescriptorPaths ? known.toSorted((a, b) => b.path.length - a.path.length) : [];
  }

  /** Returns whether a known disk starts at exactly this path. */
  startsAt(path: string): boolean {
    return this.#known.some((disk) => disk.path === path);
  }

  /**
   * Opens the directory at a UFS path.
   * @throws WeirError `Unavailable` if its disk is absent; otherwise as `openAnchor`
   */
  async open(path: string, operation: string): Promise<Anchor> {
    const disk = this.#known.find((each) => each.path === "" || isWithin(path, each.path));
    if (disk === undefined) return openAnchor(this.#root, path, operation);
    const top = await this.#openDisk(disk, operation);
    if (path === disk.path) return top;
    try {
      return await openBelow(top, path.slice(disk.path.length).replace(/^\//, ""), operation);
    } finally {
      await top.close();
    }
  }

  /** See `UnderFileSystem.newDisks`. */
  async findNew(listed: string | undefined, operation: string): Promise<LocalDisk[]> {
    if (!hasDescriptorPaths) return [];
    for (const disk of this.#known.toReversed()) {
      if (listed === undefined || disk.path === "")
        await (await this.#openDisk(disk, operation)).close();
    }
    const below = mountTable()
      .filter((mounted) => mounted.type !== "autofs" && !isWeirMount(mounted))
      .map(({ mountPoint }) => latin1Of(mountPoint))
      .filter((host) => isWithin(host, this.#root))
      .map((host) => relative(this.#root, host))
      .filter((path) => listed === undefined || isWithin(listed, path));
    const found: LocalDisk[] = [];
    for (const path of new Set(["", ...below])) {
      if (this.startsAt(path)) continue;
      // A mount point may be a file, or closed to this user. Weir then stores nothing below it.
      const disk = await this.open(path, operation)
        .then((anchor) => this.#describe(path, anchor).finally(() => anchor.close()))
        .catch(() => undefined);
      if (disk !== undefined) found.push(disk);
    }
    return found;
  }

  async #openDisk(disk: LocalDisk, operation: string): Promise<Anchor> {
    let anchor: Anchor | undefined;
    try {
      anchor = await openAnchor(this.#root, disk.path, operation);
      const { dev, ino, birthtimeNs } = await stat(anchor.self, { bigint: true });
      const seen = `${dev}-${ino}-${birthtimeNs}`;
      if (this.#passed.get(disk) === seen) return anchor;
      const now = await this.#describe(disk.path, anchor);
      if (now === undefined || !isSameDisk(disk, now)) throw absentDisk(disk, operation);
      this.#passed.set(disk, seen);
      return anchor;
    } catch (thrown) {
      await anchor?.close();
      const error = toWeirError(thrown, operation);
      if (error.code !== "NotFound" && error.code !== "NotDirectory") throw error;
      throw absentDisk(
        disk,
        operation,
        `there is no directory "${String(hostPath(this.#root, disk.path))}"`,
      );
    }
  }

  /** Returns undefined if the directory's file system has been unmounted since it was opened. */
  async #describe(path: string, anchor: Anchor): Promise<LocalDisk | undefined> {
    const mounted = mountOfDescriptor(anchor.fd!);
    if (mounted === undefined) return undefined;
    const { mountPoint, type } = mounted;
    const own = await stat(anchor.self, { bigint: true });
    const top = await stat(mountPoint, { bigint: true }).catch(() => own);
    return {
      uri: this.uri,
      path,
      type,
      mountPoint,
      directory: identityOf(own),
      mounted: identityOf(top),
    };
  }
}

function identityOf({ ino, birthtimeNs }: BigIntStats): DirectoryIdentity {
  const hasBirthTime = hasBirthTimes && birthtimeNs !== 0n;
  return { inode: String(ino), birthNs: hasBirthTime ? String(birthtimeNs) : undefined };
}

/** Compares two sightings of a directory, which may come from different hosts. */
export function isSameDisk(known: LocalDisk, now: LocalDisk): boolean {
  const isSame = (a: DirectoryIdentity, b: DirectoryIdentity) =>
    a.inode === b.inode && (a.birthNs ?? b.birthNs) === (b.birthNs ?? a.birthNs);
  if (isSame(known.directory, now.directory)) return true;
  if (known.mountPoint !== now.mountPoint || known.type !== now.type) return false;
  return renumbering.test(now.type) || isSame(known.mounted, now.mounted);
}

/** Returns the error for an operation on a disk that is not there. */
export function absentDisk(
  { path, type, mountPoint }: LocalDisk,
  operation: string,
  finding = "its disk is not mounted or was replaced",
): WeirError {
  const message =
    `${operation}: ${finding}, expected the ${type} file system that was at "${mountPoint}"; ` +
    "mount it on every worker, or accept the change with: weir fs update-mount PATH --accept-disks";
  return path === "" ? new WeirError("Unavailable", message) : partialOutage(message);
}

/**
 * Invalidates the page cache of an open file, so that a new lock holder sees earlier writes.
 *
 * The kernel drops a file's pages on any open without FOPEN_KEEP_CACHE. A child shell therefore
 * opens the file, under a name that only it can see. FUSE_NOTIFY_INVAL_INODE could hang the mount
 * (see device.ts). The shell does not hold the device, so it exits when this process dies.
 */
import { type ChildProcess, spawn } from "node:child_process";
import { join } from "node:path";
import { processCaller } from "../../../client/caller.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { InodeId } from "../../../lib/ids.ts";
import { mountTable } from "../../../lib/os/mount-table.ts";
import { mayAccess, permission } from "../../../rpc/inode-rules/access.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";

const prefix = ".weir-pages-";
const script = 'while read -r path; do if true <"$path"; then echo 1; else echo 0; fi; done';

export class PageDropper {
  readonly #device: string | undefined;
  #shell: ChildProcess | undefined;
  /** Callbacks of pending `drop` calls, in order. The shell prints one result line for each. */
  #waiting: ((isDone: boolean) => void)[] = [];

  /** `device` is the mount's `major:minor` in the kernel's mount table. */
  constructor(device: string | undefined) {
    this.#device = device;
  }

  /**
   * Returns the inode if this lookup is the helper shell asking for `.weir-pages-<inode>`, and
   * undefined for any other lookup.
   */
  inodeAt(pid: number, name: string): InodeId | undefined {
    const isShell = pid === this.#shell?.pid && name.startsWith(prefix);
    return isShell ? (Number(name.slice(prefix.length)) as InodeId) : undefined;
  }

  /**
   * Returns whether `pid` is the helper shell, which opens files only to drop their cached pages.
   */
  isShell(pid: number): boolean {
    return pid === this.#shell?.pid;
  }

  /**
   * Returns attributes with which the kernel lets the shell open a file, or undefined if `pid` needs
   * no such help. The kernel must not cache them.
   *
   * Without root, the shell has only the rights of the mount's owner. A program can hold a file that
   * this user may not read, and must still be able to lock it. So the shell is told that it owns the
   * file, which grants nothing to any other user.
   */
  disguise(pid: number, status: FileStatus): FileStatus | undefined {
    if (!this.isShell(pid) || status.kind !== "file") return undefined;
    const self = processCaller();
    const mayRead = status.hasAcl !== true && mayAccess(self, status, permission.read);
    if (self.uid === 0 || mayRead) return undefined;
    return { ...status, uid: self.uid, mode: status.mode | 0o400 };
  }

  /** @throws WeirError `Unavailable` if the shell cannot open the file */
  async drop(inode: InodeId): Promise<void> {
    const shell = (this.#shell ??= this.#start());
    // Look up the mount's current path by its device number, because the original mount point may
    // have been unmounted while a bind mount remains.
    const mounted = mountTable().find(({ device }) => device === this.#device);
    const path = join(mounted?.mountPoint ?? "/", `${prefix}${inode}`);
    const isDone = await new Promise<boolean>((resolve) => {
      this.#waiting.push(resolve);
      shell.stdin!.write(`${path}\n`);
    });
    if (isDone) return;
    const text = `Cannot refresh inode ${inode}: page cache invalidation failed`;
    throw new WeirError("Unavailable", text);
  }

  close(): void {
    this.#shell?.stdin!.end();
  }

  #start(): ChildProcess {
    const shell = spawn("sh", ["-c", script], { cwd: "/", stdio: ["pipe", "pipe", "ignore"] });
    const onEnd = () => {
      if (this.#shell === shell) this.#shell = undefined;
      for (const resolve of this.#waiting.splice(0)) resolve(false);
    };
    shell.on("error", onEnd);
    shell.on("exit", onEnd);
    shell.stdin.on("error", onEnd);
    shell.stdout.on("data", (lines: Buffer) => {
      for (const line of lines.toString("latin1").trim().split("\n")) {
        this.#waiting.shift()?.(line === "1");
      }
    });
    return shell;
  }
}

/**
 * Has the kernel forget the pages of a file that programs have open: who gets a lock reads what others wrote before, and not what
 * he himself read earlier.
 *
 * The kernel drops them when somebody opens the file and the answer does not say that they may stay. So a shell beside this
 * process opens it, by a name that is there for that shell alone. The straight way would be a notice (FUSE_NOTIFY_INVAL_INODE),
 * of which device.ts says why there are none: this shell does not have the device, so when this process dies, the connection ends,
 * and the shell with it.
 */
import { type ChildProcess, spawn } from "node:child_process";
import { join } from "node:path";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { mountTable } from "../../lib/os/mount-table.ts";

const prefix = ".weir-pages-";
const script = 'while read -r path; do if true <"$path"; then echo 1; else echo 0; fi; done';

export class PageDropper {
  readonly #device: string | undefined;
  #shell: ChildProcess | undefined;
  /** Those who wait for a line each, in order. */
  #waiting: ((isDone: boolean) => void)[] = [];

  /** `device`: of the mount, as the kernel's table has it. */
  constructor(device: string | undefined) {
    this.#device = device;
  }

  /** The file that a name stands for, where the shell asks. */
  inodeAt(pid: number, name: string): InodeId | undefined {
    const isAsking = pid === this.#shell?.pid && name.startsWith(prefix);
    return isAsking ? (Number(name.slice(prefix.length)) as InodeId) : undefined;
  }

  /** Whether a thread is that of the shell, which opens files and does nothing with them. */
  isAsking(pid: number): boolean {
    return pid === this.#shell?.pid;
  }

  /** @throws WeirError `Unavailable` where that did not work */
  async drop(inode: InodeId): Promise<void> {
    const shell = (this.#shell ??= this.#start());
    // Not always where it was mounted first: it may be unmounted there, and a directory of it mounted elsewhere.
    const mounted = mountTable().find(({ device }) => device === this.#device);
    const path = join(mounted?.mountPoint ?? "/", `${prefix}${String(inode)}`);
    const isDone = await new Promise<boolean>((resolve) => {
      this.#waiting.push(resolve);
      shell.stdin!.write(`${path}\n`);
    });
    if (isDone) return;
    const text = `Cannot read inode ${String(inode)} anew: the kernel keeps what it has of it`;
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

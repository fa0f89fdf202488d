/**
 * A small loop-device file system that can simulate power loss. Synced data survives, and other
 * data survives only if the kernel happened to write it.
 *
 * Its mount disappears with the run's namespaces (scripts/jepsen.sh).
 */
import { mkdir, readdir, readFile, rm, rmdir, statfs, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { eventually } from "../../test/support/eventually.ts";
import { run } from "./command.ts";

/** EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH stops all writes, even of dirty pages. */
const shutdown = `
  open(my $disk, "<", $ARGV[0]) or die $!;
  my $how = pack("L", 2);
  ioctl($disk, 0x8004587d, $how) or die $!;`;

export class Disk {
  readonly directory: string;

  private constructor(directory: string) {
    this.directory = directory;
  }

  /** Mounts an empty disk. @throws Error naming the command that failed */
  static async mount(directory: string, sizeBytes: number): Promise<Disk> {
    const disk = new Disk(directory);
    await mkdir(directory, { recursive: true });
    await run(["truncate", "--size", String(sizeBytes), disk.#image]);
    await run(["mkfs.ext4", "-q", "-m", "0", "-J", "size=8", disk.#image]);
    await disk.#mount();
    await rmdir(join(directory, "lost+found"));
    await run(["sync", "--file-system", directory]);
    return disk;
  }

  /** @throws Error if simulated power loss does not work on this machine */
  async probe(): Promise<void> {
    const [synced, held] = [join(this.directory, "synced"), join(this.directory, "held")];
    await writeFile(synced, "as it was");
    const free = await this.fill();
    await run(["sync", "--file-system", synced]);
    await free();
    // Overwrite in place, as the journal does.
    await writeFile(synced, "as it is!", { flag: "r+" });
    await writeFile(held, "");
    await this.cutPower();
    await this.restorePower();
    const content = await readFile(synced, "utf8");
    const names = await readdir(this.directory);
    if (content !== "as it was" || names.includes("held")) {
      throw new Error(`${this.directory} still has unsynced data after a power loss`);
    }
    if (names.includes("ballast")) {
      throw new Error(`${this.directory} is full again after a power loss`);
    }
    await rm(synced);
  }

  /** Makes all further I/O on the disk fail. */
  async cutPower(): Promise<void> {
    await run(["perl", "-e", shutdown, this.directory]);
  }

  /** Remounts the disk as after a reboot. All processes that used it must have exited. */
  async restorePower(): Promise<void> {
    await this.close();
    // A job sandbox briefly has a copy of every mount. Until that is gone, the kernel would mount
    // the failed file system again instead of reading the image.
    const isDetached = async () => (await run(["losetup", "--associated", this.#image])) === "";
    await eventually("a loop device to be detached", isDetached);
    await this.#mount();
  }

  async close(): Promise<void> {
    // Processes that were killed may still be closing their files.
    await eventually("a disk to be out of use", () =>
      run(["umount", this.directory]).then(() => true),
    );
  }

  /** Fills the disk almost completely. Returns a function that frees the space. */
  async fill(): Promise<() => Promise<void>> {
    const ballast = join(this.directory, "ballast");
    // Retry, because free space may shrink between measuring and allocating it.
    await eventually("a disk to be full", async () => {
      await rm(ballast, { force: true });
      const { bavail, bsize } = await statfs(this.directory);
      return run(["fallocate", "--length", String(Math.max(1, bavail - 64) * bsize), ballast]);
    });
    return async () => {
      await rm(ballast);
      // Otherwise a later power loss could undo the removal and leave the disk full for good.
      await run(["sync", this.directory]);
    };
  }

  get #image(): string {
    return `${this.directory}.disk`;
  }

  async #mount(): Promise<void> {
    await run(["mount", "-o", "loop,noatime,commit=60", this.#image, this.directory]);
  }
}

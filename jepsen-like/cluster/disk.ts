/**
 * A small disk of its own for a directory: a file system in a file, behind a loop device. It can lose power: then it has what was
 * synced, and of the rest what the kernel happened to have written.
 *
 * Mounts lie in the namespaces of the run (scripts/jepsen.sh), and end with it.
 */
import { mkdir, readdir, readFile, rm, rmdir, statfs, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { eventually } from "../../test/support/eventually.ts";
import { run } from "./command.ts";

/** EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH: nothing more is written, not even what the kernel holds. */
const shutdown = `
  open(my $disk, "<", $ARGV[0]) or die $!;
  my $how = pack("L", 2);
  ioctl($disk, 0x8004587d, $how) or die $!;`;

export class Disk {
  readonly directory: string;

  private constructor(directory: string) {
    this.directory = directory;
  }

  /** An empty one. @throws Error naming the command that failed */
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

  /** @throws Error when a loss of power would not do what it should */
  async probe(): Promise<void> {
    const [synced, held] = [join(this.directory, "synced"), join(this.directory, "held")];
    await writeFile(synced, "as it was");
    await run(["sync", synced]);
    // In place, as a journal is written.
    await writeFile(synced, "as it is!", { flag: "r+" });
    await writeFile(held, "");
    await this.cutPower();
    await this.restorePower();
    const content = await readFile(synced, "utf8");
    const names = await readdir(this.directory);
    if (content !== "as it was" || names.includes("held")) {
      throw new Error(`${this.directory} has after a loss of power what was not synced`);
    }
    await rm(synced);
  }

  /** From now on every call about it fails. */
  async cutPower(): Promise<void> {
    await run(["perl", "-e", shutdown, this.directory]);
  }

  /** As a machine finds it that is switched on again. Whoever used it must have ended. */
  async restorePower(): Promise<void> {
    await this.close();
    await this.#mount();
  }

  async close(): Promise<void> {
    // Processes that were killed may still be closing their files.
    await eventually("a disk to be out of use", () =>
      run(["umount", this.directory]).then(() => true),
    );
  }

  /** Takes nearly all its room. Returns what gives it back. */
  async fill(): Promise<() => Promise<void>> {
    const ballast = join(this.directory, "ballast");
    // Its owner may take some of the room between the look and the call.
    await eventually("a disk to be full", async () => {
      await rm(ballast, { force: true });
      const { bavail, bsize } = await statfs(this.directory);
      return run(["fallocate", "--length", String(Math.max(1, bavail - 64) * bsize), ballast]);
    });
    return () => rm(ballast);
  }

  get #image(): string {
    return `${this.directory}.disk`;
  }

  async #mount(): Promise<void> {
    await run(["mount", "-o", "loop,noatime,commit=60", this.#image, this.directory]);
  }
}

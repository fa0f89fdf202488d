/**
 * Keeps the files of a LevelDB directory open, so that it costs LevelDB nothing to remove them.
 *
 * LevelDB removes the tables and logs that it needs no more while all who read and write wait (DBImpl::DeleteObsoleteFiles
 * of its version 1.20). The system gives back the memory that holds a file's pages when its last name and its last handle
 * are gone, which takes up to a millisecond for each megabyte: 50 ms after a usual compaction. With a handle here the name
 * goes first, and the rest happens in another thread, when the handle is closed.
 */
import { type FileHandle, open, readdir } from "node:fs/promises";
import { join } from "node:path";
import type { Clock } from "../../../lib/clock.ts";

/** After a change, until the directory is looked at: a file that lives no longer is removed as ever. */
const lookMs = 250;
/** So many are held: tables of 2 MiB of a state of 2 GiB. */
const maxFiles = 1024;

export class HeldFiles {
  readonly #directory: string;
  readonly #clock: Clock;
  readonly #files = new Map<string, FileHandle>();
  #cancel: (() => void) | undefined;
  #looking: Promise<void> | undefined;
  #isClosed = false;

  constructor(directory: string, clock: Clock) {
    this.#directory = directory;
    this.#clock = clock;
    this.wake();
  }

  /** How many there are. */
  get count(): number {
    return this.#files.size;
  }

  /** Something was written: LevelDB may soon have other files. */
  wake(): void {
    if (this.#isClosed) return;
    this.#cancel ??= this.#clock.after(lookMs, () => {
      this.#looking = this.#look()
        // Without handles it is slower, no more: there may be too many, or the directory is gone.
        .catch(() => false)
        .then((hasChanged) => {
          this.#cancel = undefined;
          if (hasChanged) this.wake();
        });
    });
  }

  /** Whether there were new files, or some had gone. */
  async #look(): Promise<boolean> {
    const names = new Set(await readdir(this.#directory));
    const gone = [...this.#files].filter(([name]) => !names.has(name));
    for (const [name, file] of gone) {
      this.#files.delete(name);
      await file.close();
    }
    let opened = 0;
    for (const name of names) {
      if (!/\.(ldb|log)$/.test(name) || this.#files.has(name)) continue;
      if (this.#files.size >= maxFiles) break;
      const file = await open(join(this.#directory, name), "r").catch(() => undefined);
      if (file === undefined) continue;
      this.#files.set(name, file);
      opened++;
    }
    return gone.length + opened > 0;
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#cancel?.();
    await this.#looking;
    for (const file of this.#files.values()) await file.close();
    this.#files.clear();
  }
}

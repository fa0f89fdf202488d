/**
 * Holds LevelDB's files open so that deleting them does not stall the database.
 *
 * LevelDB 1.20 blocks readers and writers while deleting files (DBImpl::DeleteObsoleteFiles), and
 * dropping a file's last reference is slow because the kernel frees its cached pages. An extra
 * handle defers that cost until we close it on another thread.
 */
import { type FileHandle, open, readdir } from "node:fs/promises";
import { join } from "node:path";
import type { Clock } from "../../../lib/clock.ts";

/**
 * How long after a write the directory is scanned for new files to open. Files that LevelDB creates
 * and deletes within this time are missed.
 */
const scanDelayMs = 250;
/** Maximum number of files to hold open. This covers a 2 GiB database of 2 MiB tables. */
const maxFiles = 1024;

export class HeldFiles {
  readonly #directory: string;
  readonly #clock: Clock;
  readonly #files = new Map<string, FileHandle>();
  #cancel: (() => void) | undefined;
  #scanning: Promise<void> | undefined;
  #isClosed = false;

  constructor(directory: string, clock: Clock) {
    this.#directory = directory;
    this.#clock = clock;
    this.wake();
  }

  /** Number of files held open. */
  get count(): number {
    return this.#files.size;
  }

  /** Schedules a scan after a write, which may cause LevelDB to create or delete files. */
  wake(): void {
    if (this.#isClosed) return;
    this.#cancel ??= this.#clock.after(scanDelayMs, () => {
      this.#scanning = this.#scan()
        // Ignore failures such as running out of descriptors, because holding the files open is
        // only an optimization.
        .catch(() => false)
        .then((hasChanged) => {
          this.#cancel = undefined;
          if (hasChanged) this.wake();
        });
    });
  }

  /** Opens new files and closes deleted ones. Returns whether anything changed. */
  async #scan(): Promise<boolean> {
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
    await this.#scanning;
    for (const file of this.#files.values()) await file.close();
    this.#files.clear();
  }
}

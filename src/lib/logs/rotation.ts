/**
 * Rotates log files by size: `NAME.log` becomes `NAME.log.1`, that becomes `NAME.log.2`, and so on.
 *
 * A process's log is its standard output and error, so that it also has the output of a crash, and
 * goes on if the supervisor is killed. A pipe to the supervisor would lose both. Such a descriptor
 * cannot be reopened, so the file is copied and truncated, as by logrotate's `copytruncate`.
 */
import { appendFileSync, closeSync, openSync, readSync, statSync, truncateSync } from "node:fs";
import { constants, copyFile, rm } from "node:fs/promises";
import { finished } from "node:stream/promises";
import { createStream } from "rotating-file-stream";

export interface Rotation {
  /** The size at which a file is rotated. */
  readonly fileBytes: number;
  /** The number of predecessors to keep; at least 1. */
  readonly rotatedFiles: number;
}

const checkEveryMs = 5000;
const maxTailBytes = 1024 ** 2;

/**
 * Renames `newest` to `path.1`, after shifting the predecessors and dropping the oldest. Leaves an
 * empty private file at `newest`. Rejects with the file system's error.
 */
export async function rotateByRename(path: string, keep: number, newest = path): Promise<void> {
  const nameOf = (index: number | Date | null) => (index ? `${path}.${Number(index)}` : newest);
  // The library rotates a file that is already over the size when it opens it.
  await finished(createStream(nameOf, { size: "1B", rotate: keep, mode: 0o600 }).end());
}

/** Rotates a file to which processes append through their own descriptors. */
export class RotatedLog {
  readonly #path: string;
  readonly #settings: Rotation;
  #rotating: Promise<void> | undefined;
  #timer: NodeJS.Timeout | undefined;

  constructor(path: string, settings: Rotation) {
    this.#path = path;
    this.#settings = settings;
  }

  /** Checks the size every few seconds until `stop`. */
  start(): this {
    this.#timer ??= setInterval(() => void this.check(), checkEveryMs).unref();
    return this;
  }

  stop(): void {
    clearInterval(this.#timer);
    this.#timer = undefined;
  }

  /** Rotates the file if it has reached its size. Never rejects. */
  check(): Promise<void> {
    this.#rotating ??= this.#rotate()
      // The file is missing or cannot be changed. The next check tries again.
      .catch(() => undefined)
      .finally(() => (this.#rotating = undefined));
    return this.#rotating;
  }

  async #rotate(): Promise<void> {
    const [path, copy] = [this.#path, `${this.#path}.0`];
    if (statSync(path).size < this.#settings.fileBytes) return;
    try {
      await this.#copyTo(copy);
      // Lines have arrived during the copy. Take them without yielding, just before the truncation.
      appendFileSync(copy, tailOf(path, statSync(copy).size));
    } catch (error) {
      // A log that cannot be copied must still not grow, least of all on a full disk.
      truncateSync(path);
      await rm(copy, { force: true }).catch(() => undefined);
      appendFileSync(path, `Earlier lines were dropped: ${String(error)}\n`);
      return;
    }
    truncateSync(path);
    await rotateByRename(path, this.#settings.rotatedFiles, copy).finally(() =>
      rm(copy, { force: true }),
    );
  }

  /** On a full disk, the predecessors make way for the newest lines, oldest first. */
  async #copyTo(copy: string): Promise<void> {
    for (let oldest = this.#settings.rotatedFiles; ; oldest--) {
      try {
        await rm(copy, { force: true });
        await copyFile(this.#path, copy, constants.COPYFILE_EXCL);
        return;
      } catch (error) {
        const { code } = error as NodeJS.ErrnoException;
        if (oldest === 0 || (code !== "ENOSPC" && code !== "EDQUOT")) throw error;
        await rm(`${this.#path}.${oldest}`, { force: true });
      }
    }
  }
}

function tailOf(path: string, offset: number): Buffer {
  const file = openSync(path, "r");
  try {
    const buffer = Buffer.allocUnsafe(maxTailBytes);
    return buffer.subarray(0, readSync(file, buffer, 0, buffer.length, offset));
  } finally {
    closeSync(file);
  }
}

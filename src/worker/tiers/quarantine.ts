/**
 * Measures and limits a tier directory's quarantine. Its files are unusable, but may be all that is
 * left of a user's data, so `weir status` reports them for a week before any is deleted.
 */
import { lstat, readdir, unlink } from "node:fs/promises";
import { join } from "node:path";
import { ignoring } from "../../lib/os/file-io.ts";

/** Beyond this size, the files that are older than `graceMs` are deleted, the oldest first. */
const maxBytes = 1024 ** 3;
const graceMs = 7 * 24 * 3_600_000;
/** How often to examine the files while none is added or removed. */
const recheckMs = 3_600_000;

interface Directory {
  readonly quarantinePath: string;
  /** Runs file I/O under the disk's timeout. */
  call<T>(action: () => Promise<T>): Promise<T>;
}

export class Quarantine {
  /** The size of the files at the last check. */
  bytes = 0;
  readonly #directory: Directory;
  #checked: { readonly mtimeMs: number; readonly atMs: number } | undefined;

  constructor(directory: Directory) {
    this.#directory = directory;
  }

  /** `nowMs` is the wall time. @throws the disk's errors */
  async check(nowMs: number): Promise<void> {
    const directory = this.#directory;
    const root = directory.quarantinePath;
    const call = <T>(io: () => Promise<T>) => directory.call(() => ignoring(io(), "ENOENT"));
    const mtimeMs = (await call(() => lstat(root)))?.mtimeMs ?? 0;
    if (this.#checked?.mtimeMs === mtimeMs && nowMs < this.#checked.atMs + recheckMs) return;
    const files: { path: string; size: number; sinceMs: number }[] = [];
    for (const name of (await call(() => readdir(root))) ?? []) {
      const path = join(root, name);
      const found = await call(() => lstat(path));
      // The rename or link that quarantined the file has set its ctime.
      if (found?.isFile()) files.push({ path, size: found.size, sinceMs: found.ctimeMs });
    }
    this.bytes = files.reduce((sum, { size }) => sum + size, 0);
    this.#checked = { mtimeMs, atMs: nowMs };
    for (const { path, size, sinceMs } of files.sort((a, b) => a.sinceMs - b.sinceMs)) {
      if (this.bytes <= maxBytes || nowMs < sinceMs + graceMs) break;
      await call(() => unlink(path));
      this.bytes -= size;
    }
  }
}

/**
 * Keeps open files readable after an overwrite, truncation or unlink, by asking the masters to
 * retain the old version. The masters do not know which files are open, so they delay deleting old
 * data long enough for this request to arrive.
 *
 * Invariants
 * 1. An overwritten or unlinked version is retained for as long as a handle reads it.
 * 2. When data of the current version moves to other block files, its handles refresh their block
 *    locations. They thus point at the block files that the masters would retain.
 * 3. A version is released when no handle reads it, at the latest on last close or session end.
 */
import type { Clock } from "../../lib/clock.ts";
import { hasCode, undefinedOn } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import { unwrap } from "../../rpc/protocol/command-result.ts";
import type { SharedFile } from "./shared-file.ts";
import type { Session } from "../session/session.ts";

/** Debounce interval for the changes of one file. */
const settleMs = 200;

export interface HeldVersionsOptions {
  readonly session: Pick<Session, "mutate">;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly files: Pick<ReadonlyMap<InodeId, SharedFile>, "get">;
  fetchStatus(inode: InodeId): Promise<FileStatus>;
  /** Receives each status that a check finds, and may switch the file's handles to it. */
  onStatus?(file: SharedFile, status: FileStatus): void;
}

export class HeldVersions {
  readonly #options: HeldVersionsOptions;
  readonly #planned = new Map<SharedFile, () => void>();
  #isClosed = false;

  constructor(options: HeldVersionsOptions) {
    this.#options = options;
  }

  /**
   * Called when an open file may have changed. Schedules a check of whether its handles are now
   * reading an old version, which the masters must then be asked to retain.
   */
  changed(file: SharedFile): void {
    if (this.#isClosed || this.#planned.has(file) || file.handles.size === 0) return;
    const cancel = this.#options.clock.after(settleMs, () => {
      this.#planned.delete(file);
      this.#check(file).catch((error: unknown) => {
        const { logger } = this.#options;
        logger.debug(
          { inode: file.inode, error: String(error) },
          "could not retain an open version",
        );
        if (hasCode(error, "Unavailable", "DeadlineExceeded")) this.changed(file);
      });
    });
    this.#planned.set(file, cancel);
  }

  /** Called after a file's last close. Tells the masters to release what they retained for it. */
  closed(file: SharedFile): void {
    this.#planned.get(file)?.();
    this.#planned.delete(file);
    const isHeld = file.unlinked || file.mayBeHeld || file.held.size > 0;
    if (isHeld) this.#release({ kind: "release", inode: file.inode });
  }

  /** Cancels all scheduled checks. The masters release retained versions when the session ends. */
  close(): void {
    this.#isClosed = true;
    for (const cancel of this.#planned.values()) cancel();
    this.#planned.clear();
  }

  async #check(file: SharedFile): Promise<void> {
    if (!this.#isOpen(file)) return;
    // This client is writing the file, so its handles already read the latest version. Check again
    // later.
    if (file.writer?.busy === true) {
      this.#options.onStatus?.(file, file.writer.base);
      this.changed(file);
      return;
    }
    const status = await this.#options.fetchStatus(file.inode).catch(undefinedOn("NotFound"));
    if (status === undefined) return;
    this.#options.onStatus?.(file, status);
    const read = file.versionsRead(status.version);
    for (const version of read) {
      const isSafe = version === status.version && status.nlink > 0;
      if (!isSafe && !file.held.has(version) && this.#isOpen(file)) await this.#hold(file, version);
    }
    for (const version of [...file.held]) {
      if (read.has(version)) continue;
      file.held.delete(version);
      // Retaining a version has also retained the inode, which only the last close releases.
      // Otherwise a log that another mount once appended to could never be reclaimed.
      file.mayBeHeld = true;
      // Skip this if the file was closed meanwhile: `closed()` has already released all its
      // versions.
      if (this.#isOpen(file)) this.#release({ kind: "release", inode: file.inode, version });
    }
    // Remember the unlink, so that the last close tells the masters to free the inode. They retain
    // an unlinked inode separately from its versions.
    if (status.nlink === 0) file.unlinked = true;
    for (const handle of file.handles) await handle.relocate(status);
  }

  async #hold(file: SharedFile, version: number): Promise<void> {
    const { session, files } = this.#options;
    const { inode } = file;
    const { results } = await session.mutate([{ kind: "retain", inode, version }]);
    unwrap(results[0]!, `Cannot hold version ${version} of inode ${inode}`);
    if (this.#isOpen(file)) {
      file.held.add(version);
      return;
    }
    // The file was closed during the request. Release the retained version, unless the file has
    // been reopened, in which case the new `SharedFile` takes it over.
    const again = files.get(inode);
    if (again === undefined) this.#release({ kind: "release", inode });
    else again.held.add(version);
  }

  #isOpen(file: SharedFile): boolean {
    return file.handles.size > 0 && this.#options.files.get(file.inode) === file;
  }

  #release(command: Extract<ClientCommand, { kind: "release" }>): void {
    // If this fails, the masters release the version when the session ends.
    this.#options.session.mutate([command]).catch(() => undefined);
  }
}

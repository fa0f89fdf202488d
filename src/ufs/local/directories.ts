/**
 * Runs operations inside open directories of a local UFS, so that symbolic links cannot escape the
 * root (anchor.ts). System errors become WeirErrors prefixed with `operation`.
 */
import { lstat, mkdir } from "node:fs/promises";
import { syncPath } from "../../lib/os/file-io.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { Anchor } from "./anchor.ts";
import type { LocalDisks } from "./disks.ts";
import { BatchThreads } from "./batch-threads.ts";
import { requirePermit } from "../errors.ts";
import type { LocalChanges } from "./removal.ts";
import { OwnedDirectories } from "./owned-directories.ts";
import { internalComponentsOf, splitPath } from "../paths.ts";
import type { OperationControl } from "../types.ts";
import { stagingDirectory } from "../../lib/reserved-names.ts";
import { isWithin } from "./boundary.ts";

export class LocalDirectories {
  readonly disks: LocalDisks;
  readonly #owned = new OwnedDirectories();
  readonly #threads = new BatchThreads();
  /** Paths below the root that must be neither shown nor changed. */
  readonly #hidden: readonly string[];

  constructor(disks: LocalDisks, hidden: readonly string[]) {
    this.disks = disks;
    this.#hidden = hidden;
  }

  isHidden(path: string): boolean {
    return this.#hidden.some((hidden) => isWithin(path, hidden));
  }

  /**
   * Throws `PermissionDenied` if the path is hidden. With `isMoved`, also if it contains a hidden
   * path, because renaming it would expose that path.
   */
  requireVisible(path: string, operation: string, { isMoved = false } = {}): void {
    if (this.isHidden(path) || (isMoved && this.#hidden.some((each) => isWithin(each, path)))) {
      const reason = "it holds files that are private to the worker (see worker.hiddenPaths)";
      throw new WeirError("PermissionDenied", `${operation}: ${reason}`);
    }
  }

  /** Runs `use` on the opened directory `path`. */
  async within<T>(
    path: string,
    operation: string,
    use: (anchor: Anchor) => Promise<T>,
  ): Promise<T> {
    internalComponentsOf(path, operation);
    this.requireVisible(path, operation);
    try {
      const anchor = await this.disks.open(path, operation);
      try {
        return await use(anchor);
      } finally {
        await anchor.close();
      }
    } catch (thrown) {
      throw toWeirError(thrown, operation);
    }
  }

  /** Like `within`, but temporarily makes the directory writable if the process owns it. */
  changing<T>(path: string, operation: string, use: (anchor: Anchor) => Promise<T>): Promise<T> {
    return this.within(path, operation, (anchor) =>
      this.#owned.changing(path, anchor, () => use(anchor)),
    );
  }

  /**
   * Opens the parent directory of `path`, and calls `use` with the entry's host path, that
   * directory and the entry's name. For the root and the mount point of a disk, the directory is
   * the entry itself and the name is empty.
   */
  async at<T>(
    path: string,
    operation: string,
    use: (host: Buffer, anchor: Anchor, name: string) => Promise<T>,
  ): Promise<T> {
    if (path === "" || this.disks.startsAt(path)) {
      const dot = Buffer.from("/.");
      return this.within(path, operation, (anchor) =>
        use(Buffer.concat([anchor.self, dot]), anchor, ""),
      );
    }
    internalComponentsOf(path, operation);
    this.requireVisible(path, operation);
    const { parent, name } = splitPath(path);
    return this.within(parent, operation, (anchor) => use(anchor.child(name), anchor, name));
  }

  /** Creates the directory and any missing ancestors. */
  async makeParents(path: string, operation: string, control: OperationControl): Promise<void> {
    if (path === "") return;
    try {
      await this.within(path, operation, () => Promise.resolve());
    } catch (thrown) {
      if (!hasCode(thrown, "NotFound")) throw thrown;
      await this.makeParents(splitPath(path).parent, operation, control);
      await this.make(path, operation, control);
    }
  }

  /** Creates a directory unless it already exists. */
  async make(
    path: string,
    operation: string,
    control: OperationControl & { readonly mode?: number | undefined },
  ): Promise<void> {
    const { parent, name } = splitPath(path);
    await this.changing(parent, operation, async (anchor) => {
      const host = anchor.child(name);
      requirePermit(control, operation);
      try {
        await mkdir(host, control.mode ?? (path === stagingDirectory ? 0o700 : 0o755));
        await syncPath(anchor.self);
      } catch (thrown) {
        const exists = (thrown as NodeJS.ErrnoException).code === "EEXIST";
        if (!exists || !(await lstat(host)).isDirectory()) throw thrown;
      }
    });
  }

  /** Returns the directory operations that the delete functions need. */
  changes(operation: string): LocalChanges {
    return {
      changing: (path, use) => this.changing(path, operation, use),
      operation,
      threads: this.#threads,
    };
  }
}

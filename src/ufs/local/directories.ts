/**
 * Runs operations inside open directories of a local UFS, so that symbolic links cannot escape the
 * root (anchor.ts). System errors become WeirErrors prefixed with `operation`.
 */
import { chmod, lstat, mkdir, open, readdir, stat, unlink } from "node:fs/promises";
import { ignoring, syncPath } from "../../lib/os/file-io.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import { type Anchor, temporaryName } from "./anchor.ts";
import type { LocalDisks } from "./disks.ts";
import { BatchThreads } from "./batch-threads.ts";
import { requirePermit } from "../errors.ts";
import type { LocalChanges } from "./removal.ts";
import { OwnedDirectories } from "./owned-directories.ts";
import { internalComponentsOf, splitPath } from "../paths.ts";
import { conflictError } from "../conditions.ts";
import type { OperationControl } from "../types.ts";
import { isKeptPath, isPrivateDirectory } from "../../lib/reserved-names.ts";
import { isWithin } from "./boundary.ts";

export class LocalDirectories {
  readonly disks: LocalDisks;
  readonly #owned = new OwnedDirectories();
  readonly #threads = new BatchThreads();
  /** Paths below the root that must be neither shown nor changed. */
  readonly #hidden: readonly string[];
  /** The devices, owners and modes that `#requirePrivate` has accepted after a probe. */
  readonly #privateRights = new Set<string>();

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

  /**
   * Like `within`, but temporarily makes the directory writable if the process owns it.
   * @throws WeirError `PermissionDenied` for a hidden directory that is not private to the worker
   */
  changing<T>(path: string, operation: string, use: (anchor: Anchor) => Promise<T>): Promise<T> {
    return this.within(path, operation, async (anchor) => {
      if (isKeptDirectory(path)) await closeOwn(anchor);
      if (isPrivateDirectory(path)) await this.#requirePrivate(path, anchor, operation);
      return this.#owned.changing(path, anchor, () => use(anchor));
    });
  }

  /** Anyone who may write to the root can create a hidden directory, to take what is put there. */
  async #requirePrivate(path: string, anchor: Anchor, operation: string): Promise<void> {
    await closeAfterChmod(anchor);
    const { dev, uid, mode } = await stat(anchor.self);
    const isClosed = (mode & 0o77) === 0;
    const rights = `${dev}-${uid}-${mode}`;
    const isTrusted = uid === process.geteuid?.() || (uid === 0 && isKeptDirectory(path));
    if ((isClosed && isTrusted) || this.#privateRights.has(rights)) return;
    // NFS can map the worker to another user, and FAT has one owner and mode for all files. A new
    // file shows what a private entry looks like here.
    const probe = anchor.child(temporaryName());
    const handle = await open(probe, "wx", 0o600);
    const own = await handle.stat().finally(() => handle.close());
    await unlink(probe);
    if (own.uid !== uid || (!isClosed && (own.mode & 0o77) === 0)) {
      const reason = `"${path}" is not private to the worker; check its owner, mode and content`;
      throw new WeirError("PermissionDenied", `${operation}: ${reason}`);
    }
    this.#privateRights.add(rights);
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
    control: OperationControl & {
      readonly mode?: number | undefined;
      readonly isExclusive?: boolean;
    },
  ): Promise<void> {
    const { parent, name } = splitPath(path);
    await this.changing(parent, operation, async (anchor) => {
      const host = anchor.child(name);
      requirePermit(control, operation);
      try {
        await mkdir(host, control.mode ?? (isPrivateDirectory(path) ? 0o700 : 0o755));
        await syncPath(anchor.self);
      } catch (thrown) {
        const exists = (thrown as NodeJS.ErrnoException).code === "EEXIST";
        if (!exists || !(await lstat(host)).isDirectory()) throw thrown;
        if (control.isExclusive === true) throw conflictError(operation);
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

function isKeptDirectory(path: string): boolean {
  return isKeptPath(path) && !path.includes("/");
}

/** Undoes a recursive chmod of the UFS, which must not reveal what is deleted afterwards. */
async function closeOwn(anchor: Anchor): Promise<void> {
  const { uid, mode } = await stat(anchor.self);
  if (uid === process.geteuid?.() && (mode & 0o77) !== 0)
    await ignoring(chmod(anchor.self, 0o700), "EPERM");
}

/**
 * Closes the worker's own hidden directory after a recursive chmod has let a group write to it, as
 * Kubernetes does for `fsGroup`. One with another user's entries was put there by that user.
 */
async function closeAfterChmod(anchor: Anchor): Promise<void> {
  const { uid, mode } = await stat(anchor.self);
  if (uid !== process.geteuid?.() || (mode & 0o22) !== 0o20) return;
  const hasOwnFilesOnly = async () => {
    for (const name of await readdir(anchor.self, "latin1")) {
      const entry = await ignoring(lstat(anchor.child(name)), "ENOENT");
      if (entry !== undefined && (entry.uid !== uid || entry.isDirectory())) return false;
    }
    return true;
  };
  if (!(await hasOwnFilesOnly())) return;
  await ignoring(chmod(anchor.self, 0o700), "EPERM");
  // The group could add entries until the directory was closed.
  if (!(await hasOwnFilesOnly())) await ignoring(chmod(anchor.self, mode & 0o7777), "EPERM");
}

/**
 * Clears setuid, setgid and file capabilities on write, so that one user's code never runs with
 * another user's privileges.
 *
 * Invariant: writes on a handle proceed in arrival order, even if some wait for the masters here.
 */
import { hasCode, undefinedOn } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { withoutSetId } from "../../rpc/inode-rules/access.ts";
import { capabilitiesXattr } from "../../rpc/inode-rules/xattr.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { PosixOperations } from "../operations.ts";

interface Writer {
  /**
   * Resolves when privileges have been cleared for the handle's previous write. The next write
   * waits for it, which keeps writes in order.
   */
  turn: Promise<unknown>;
  /**
   * The value of the counter `#sets` when this file was last found to have no capabilities. While
   * the counter is unchanged, writes skip the check, which saves a request to the masters.
   */
  cleanAt: number | undefined;
}

export class Privileges {
  readonly #own: PosixOperations;
  readonly #writers = new Map<number, Writer>();
  /** Number of times that capabilities were set on any file through this mount. */
  #sets = 0;

  /** @param own File operations that run as the mount itself, not as the calling user. */
  constructor(own: PosixOperations) {
    this.#own = own;
  }

  /** Clears a file's privileges. Returns whether its attributes may have changed. */
  async drop(inode: InodeId): Promise<boolean> {
    const status = await this.#own.files.getStatus(inode);
    const hadSetId = await this.#dropSetId(status);
    await this.#dropCapabilities(status);
    return hadSetId || status.hasXattrs === true;
  }

  /**
   * Clears capabilities, and also setuid and setgid if `killsSetId` is set. The kernel sets that
   * flag on every direct write by an unprivileged user, regardless of the file's mode.
   */
  beforeWrite(handle: number, killsSetId: boolean): Promise<void> {
    const writer = this.#writers.get(handle) ?? { turn: Promise.resolve(), cleanAt: undefined };
    this.#writers.set(handle, writer);
    const dropped = writer.turn.then(async () => {
      const sets = this.#sets;
      const isClean = writer.cleanAt === sets;
      if (isClean && !killsSetId) return;
      const status = await this.#own.statusOfOpen(this.#own.opened(handle).inode);
      if (killsSetId) await this.#dropSetId(status);
      if (!isClean) await this.#dropCapabilities(status);
      writer.cleanAt = sets;
    });
    writer.turn = dropped.catch(() => undefined);
    return dropped;
  }

  /** Records that an extended attribute was set through this mount. */
  onSet(name: string): void {
    if (name === capabilitiesXattr) this.#sets++;
  }

  closed(handle: number): void {
    this.#writers.delete(handle);
  }

  async #dropSetId(status: FileStatus): Promise<boolean> {
    const mode = withoutSetId(status);
    if (mode === status.mode) return false;
    // Ignore `NotPermitted`. A mount that uses a user's token may be allowed to write a file but
    // not to chmod it. The masters then clear setuid and setgid when they commit the write.
    await this.#own.setAttributes(status.inode, { mode }).catch(undefinedOn("NotPermitted"));
    return true;
  }

  async #dropCapabilities({ inode, hasXattrs }: FileStatus): Promise<void> {
    if (hasXattrs !== true) return;
    try {
      // Reading first avoids a journal write if the attribute is absent.
      await this.#own.files.getXattr(inode, capabilitiesXattr);
      await this.#own.removeXattr(inode, capabilitiesXattr);
    } catch (error) {
      if (!hasCode(error, "NoData")) throw error;
    }
  }
}

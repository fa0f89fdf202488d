/**
 * Nobody runs with the rights of one user what another one wrote: a write takes setuid, setgid and capabilities from a file.
 *
 * Invariant: the writes of a handle go on in the order in which they came, whichever has to wait for the masters here.
 */
import { hasCode } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { withoutSetId } from "../../rpc/posix/access.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { PosixOperations } from "../operations.ts";

export const capabilities = "security.capability";

interface Writer {
  /** What was done before its last write. */
  turn: Promise<unknown>;
  /** How often capabilities had been set when the file was last found without any. To look takes a round of the masters. */
  cleanAt: number | undefined;
}

export class Privileges {
  readonly #own: PosixOperations;
  readonly #writers = new Map<number, Writer>();
  /** How often capabilities were set through this mount, of any file. */
  #sets = 0;

  /** `own`: in the name of the mount. */
  constructor(own: PosixOperations) {
    this.#own = own;
  }

  /** Answers whether there may have been anything to drop. */
  async drop(inode: InodeId): Promise<boolean> {
    const status = await this.#own.getStatus(inode);
    const hadSetId = await this.#dropSetId(status);
    await this.#dropCapabilities(status);
    return hadSetId || status.hasXattrs === true;
  }

  /**
   * `killsSetId`: by others than the superuser, whose writes take capabilities alone. Past its pages the kernel says so of each such
   * write, whatever the mode of the file.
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

  /** An extended attribute was set through this mount. */
  onSet(name: string): void {
    if (name === capabilities) this.#sets++;
  }

  closed(handle: number): void {
    this.#writers.delete(handle);
  }

  async #dropSetId(status: FileStatus): Promise<boolean> {
    const mode = withoutSetId(status);
    if (mode !== status.mode) await this.#own.setAttributes(status.inode, { mode });
    return mode !== status.mode;
  }

  async #dropCapabilities({ inode, hasXattrs }: FileStatus): Promise<void> {
    if (hasXattrs !== true) return;
    try {
      // Reading it first spares the masters a change where there is none.
      await this.#own.getXattr(inode, capabilities);
      await this.#own.removeXattr(inode, capabilities);
    } catch (error) {
      if (!hasCode(error, "NoData")) throw error;
    }
  }
}

/**
 * Lets the kernel cache the attributes of files in leased directories, which saves four or more
 * GETATTR requests for each file that a program reads.
 *
 * The cached copy can outlive the lease: this process may be paused before it replies, the machine
 * may be suspended, or the file may be renamed out of the directory. Each open therefore checks the
 * copy, so close-to-open consistency does not depend on the kernel's timeouts.
 */
import { lru } from "../../lib/collections/lru.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { PosixOperations } from "../operations.ts";

/** More than the mount can send within one TTL. */
const maxFiles = 200_000;
const setIdBits = 0o6000;

type Files = Pick<PosixOperations, "keepUnchanged" | "opened" | "isOwn">;

export class CachedAttributes {
  readonly #files: Files;
  readonly #wantedMs: number;
  /** The version of each file whose last attributes were sent with a TTL. */
  readonly #versions = lru<InodeId, number>(maxFiles);

  constructor(files: Files, wantedMs: number) {
    this.#files = files;
    this.#wantedMs = wantedMs;
  }

  /** Returns the TTL for attributes that are about to be sent. */
  grant(status: FileStatus): number {
    // A write clears the set-id bits without the kernel's knowledge.
    const isPlain = (status.mode & setIdBits) === 0;
    const ms = isPlain ? this.#files.keepUnchanged(status, this.#wantedMs) : 0;
    if (ms > 0) this.#versions.set(status.inode, status.version);
    else this.#versions.delete(status.inode);
    return ms;
  }

  /** @throws WeirError `Stale` if the kernel must look the file up again before it opens it */
  check(inode: InodeId, handle: number): void {
    const cached = this.#versions.peek(inode);
    if (cached === undefined) return;
    const { version } = this.#files.opened(handle);
    if (version <= cached || this.#files.isOwn(inode, cached, version)) return;
    this.#versions.delete(inode);
    throw new WeirError("Stale", `Cannot open inode ${inode}: its cached size may be outdated`);
  }
}

/**
 * Lets the kernel cache the attributes of files in leased directories, which saves four or more
 * GETATTR requests for each file that a program reads. Also grants the names that need a lease.
 *
 * The kernel's cached attributes can outlive the directory lease: this process may be paused before
 * it replies, the machine may be suspended, or the file may be renamed out of the directory. Each
 * open therefore checks that they are still current, so close-to-open consistency does not depend
 * on the kernel's timeouts.
 *
 * The mount sees neither chdir nor an `O_PATH` open, so it cannot check afterwards how a program
 * has reached a directory. That is why such names need a lease, which is released only after their
 * timeouts. Longer timeouts for names would only turn LOOKUPs into GETATTRs, because the kernel
 * checks permissions with attributes that expire too.
 */
import type { ParentAndName } from "../../../client/path-names.ts";
import type { Clock } from "../../../lib/clock.ts";
import { lru } from "../../../lib/collections/lru.ts";
import { type InodeId, isDataSetId } from "../../../lib/ids.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import type { PosixOperations } from "../../operations.ts";
import type { SavedState } from "../../saved-state.ts";

/**
 * Number of files to track. It is large enough that the kernel's cached attributes for a file
 * expire before the file is evicted here.
 */
const maxFiles = 200_000;
const setIdBits = 0o6000;
/**
 * Padding step for the cache expiry time that is saved for a restart. The saved time is up to two
 * steps later than the real one, so that it rarely needs updating.
 */
const expiryStepMs = 100;

type Files = Pick<PosixOperations["files"], "keepUnchanged" | "keepName" | "keepAbsent" | "isOwn">;

export class CachedAttributes {
  readonly #files: Files;
  readonly #wantedMs: number;
  /**
   * For each file whose attributes the kernel may have cached, the file version that they describe.
   */
  readonly #versions = lru<InodeId, number>(maxFiles);
  readonly #clock: Clock;
  /**
   * The wall-clock time by which all attributes in the kernel's cache expire. Saved for a restart.
   */
  readonly #savedExpiry: { readonly inherited: number | undefined; set(ms: number): void };
  #expiryMs = 0;

  constructor(files: Files, wantedMs: number, clock: Clock, state: SavedState) {
    this.#files = files;
    this.#wantedMs = wantedMs;
    this.#clock = clock;
    this.#savedExpiry = state.value<number>("attributesExpiry");
  }

  /**
   * After a restart, waits until the attributes that the kernel cached from the previous process
   * have expired. The leases that kept them valid ended with that process.
   */
  async untilInheritedExpire(): Promise<void> {
    const leftMs = (this.#savedExpiry.inherited ?? 0) - this.#clock.wallMs();
    const waitMs = Math.min(leftMs, this.#wantedMs + expiryStepMs);
    if (waitMs > 0) await new Promise<void>((resolve) => this.#clock.after(waitMs, resolve));
  }

  /** Returns how long the kernel may cache these attributes, in milliseconds. */
  grant(status: FileStatus): number {
    // Such a file has only one version, and a walk of millions would displace the others.
    if (isDataSetId(status.inode)) return this.#wantedMs;
    // Never cache setuid or setgid files: a write clears those bits without the kernel noticing.
    const isPlain = (status.mode & setIdBits) === 0;
    const ms = isPlain ? this.#files.keepUnchanged(status, this.#wantedMs) : 0;
    if (ms > 0) this.#versions.set(status.inode, status.version);
    else this.#versions.delete(status.inode);
    return this.#noteExpiry(ms);
  }

  /** Returns how long the kernel may cache that a name does not exist, in milliseconds. */
  grantAbsence({ parent, name }: ParentAndName, wantedMs: number): number {
    return this.#noteExpiry(this.#files.keepAbsent(parent, name, wantedMs));
  }

  /** Returns how long the kernel may cache the name of a directory or link, in milliseconds. */
  grantName({ parent, name }: ParentAndName, status: FileStatus, wantedMs: number): number {
    return this.#noteExpiry(this.#files.keepName(parent, name, status, wantedMs));
  }

  #noteExpiry(ms: number): number {
    const expiryMs = this.#clock.wallMs() + ms + expiryStepMs;
    if (ms > 0 && expiryMs > this.#expiryMs) {
      this.#expiryMs = expiryMs + expiryStepMs;
      this.#savedExpiry.set(this.#expiryMs);
    }
    return ms;
  }

  /** Returns whether the kernel may have a size from before another client wrote `version`. */
  isOutdated(inode: InodeId, version: number): boolean {
    const cached = this.#versions.peek(inode);
    return cached !== undefined && version > cached && !this.#files.isOwn(inode, cached, version);
  }
}

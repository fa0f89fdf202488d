/**
 * Lets the kernel cache the attributes of files in leased directories, which saves four or more
 * GETATTR requests for each file that a program reads.
 *
 * The cached copy can outlive the lease: this process may be paused before it replies, the machine
 * may be suspended, or the file may be renamed out of the directory. Each open therefore checks the
 * copy, so close-to-open consistency does not depend on the kernel's timeouts.
 */
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { PosixOperations } from "../operations.ts";
import type { SavedState } from "../saved-state.ts";

/** More than the mount can send within one TTL. */
const maxFiles = 200_000;
const setIdBits = 0o6000;
/** The saved expiry is one to two steps too late, so that it is rarely written. */
const expiryStepMs = 100;

type Files = Pick<PosixOperations, "keepUnchanged" | "opened" | "isOwn">;

export class CachedAttributes {
  readonly #files: Files;
  readonly #wantedMs: number;
  /** The version of each file whose last attributes were sent with a TTL. */
  readonly #versions = lru<InodeId, number>(maxFiles);
  /** The threads that were told to look a file up again since its attributes were last sent. */
  readonly #refused = lru<InodeId, Set<number>>(maxFiles);
  readonly #clock: Clock;
  /** The wall time by which all attributes that were sent have expired. */
  readonly #savedExpiry: { readonly inherited: number | undefined; set(ms: number): void };
  #expiryMs = 0;

  constructor(files: Files, wantedMs: number, clock: Clock, state: SavedState) {
    this.#files = files;
    this.#wantedMs = wantedMs;
    this.#clock = clock;
    this.#savedExpiry = state.value<number>("attributesExpiry");
  }

  /** Waits out the attributes that the previous process sent. Its leases have ended with it. */
  async untilInheritedExpire(): Promise<void> {
    const leftMs = (this.#savedExpiry.inherited ?? 0) - this.#clock.wallMs();
    const waitMs = Math.min(leftMs, this.#wantedMs + expiryStepMs);
    if (waitMs > 0) await new Promise<void>((resolve) => this.#clock.after(waitMs, resolve));
  }

  /** Returns the TTL for attributes that are about to be sent. */
  grant(status: FileStatus): number {
    // A write clears the set-id bits without the kernel's knowledge.
    const isPlain = (status.mode & setIdBits) === 0;
    const ms = isPlain ? this.#files.keepUnchanged(status, this.#wantedMs) : 0;
    if (ms > 0) this.#versions.set(status.inode, status.version);
    else this.#versions.delete(status.inode);
    this.#refused.delete(status.inode);
    const expiryMs = this.#clock.wallMs() + ms + expiryStepMs;
    if (ms > 0 && expiryMs > this.#expiryMs) {
      this.#expiryMs = expiryMs + expiryStepMs;
      this.#savedExpiry.set(this.#expiryMs);
    }
    return ms;
  }

  /** @throws WeirError `Stale` if the kernel must look the file up again before it opens it */
  check(inode: InodeId, handle: number, thread: number): void {
    const cached = this.#versions.peek(inode);
    if (cached === undefined) return;
    const { version } = this.#files.opened(handle);
    if (version <= cached || this.#files.isOwn(inode, cached, version)) return;
    // The kernel retries only once, and without a lookup if the path is in /proc/self/fd.
    const refused = this.#refused.get(inode) ?? new Set();
    if (refused.delete(thread)) return;
    this.#refused.set(inode, refused.add(thread));
    throw new WeirError("Stale", `Cannot open inode ${inode}: its cached size may be outdated`);
  }
}

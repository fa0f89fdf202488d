/**
 * Caches the ACLs that the kernel reads on every path walk: those of directories whose names it may
 * not cache, and of a root without an alias. Each would otherwise cost a request to the masters.
 */
import type { Clock } from "../../../lib/clock.ts";
import { lru } from "../../../lib/collections/lru.ts";
import { undefinedOn } from "../../../lib/errors.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import type { PosixOperations } from "../../operations.ts";

const maxEntries = 10_000;

type Files = Pick<PosixOperations["files"], "getXattr">;

export class CachedAcls {
  readonly #own: Files;
  readonly #lifetimeMs: number;
  readonly #clock: Clock;
  readonly #xattrs = lru<string, { value: Uint8Array | undefined; untilMs: number }>(maxEntries);
  #changeCount = 0;

  /** `own` has the mount's credentials. */
  constructor(own: Files, lifetimeMs: number, clock: Clock) {
    this.#own = own;
    this.#lifetimeMs = lifetimeMs;
    this.#clock = clock;
  }

  /**
   * Awaits a change of rights through this mount, and then ends the use of all cached ACLs. The
   * ctime in the key is not enough, because two changes can have the same one. `setfacl` would then
   * read the ACL from before the second, and write a revoked entry back.
   */
  changing<T>(change: Promise<T>): Promise<T> {
    return change.finally(() => this.#changeCount++);
  }

  /** Returns an ACL or capabilities for the kernel, or undefined if the inode has none. */
  async xattr(status: FileStatus, name: string): Promise<Uint8Array | undefined> {
    const { inode, kind, ctime, hasXattrs, hasAcl } = status;
    if (hasXattrs !== true && hasAcl !== true) return undefined;
    const key = `${this.#changeCount}/${inode}/${ctime.sec}.${ctime.nsec}/${name}`;
    const nowMs = this.#clock.monotonicMs();
    const known = this.#xattrs.peek(key);
    if (known !== undefined && nowMs < known.untilMs) return known.value;
    const value = await this.#own.getXattr(inode, name).catch(undefinedOn("NoData"));
    if (kind === "directory") this.#xattrs.set(key, { value, untilMs: nowMs + this.#lifetimeMs });
    return value;
  }
}

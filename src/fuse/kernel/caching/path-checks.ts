/**
 * Caches the permission checks along a path. The kernel looks each directory up on every path walk,
 * and forgets its ACL each time. A directory with an ACL would then cost two requests to the masters.
 */
import { needsNameLease } from "../../../client/directory-leases/path-leases.ts";
import type { LookupOptions } from "../../../client/file-system.ts";
import type { PathPlace } from "../../../client/path-names.ts";
import type { Clock } from "../../../lib/clock.ts";
import { lru } from "../../../lib/collections/lru.ts";
import { undefinedOn } from "../../../lib/errors.ts";
import type { InodeId } from "../../../lib/ids.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import type { PosixOperations } from "../../operations.ts";

const maxEntries = 10_000;

type Files = Pick<PosixOperations["files"], "lookup" | "getXattr">;

export class PathChecks {
  readonly #own: Files;
  readonly #lifetimeMs: number;
  readonly #clock: Clock;
  readonly #names = lru<string, { inode: InodeId; untilMs: number }>(maxEntries);
  readonly #xattrs = lru<string, { value: Uint8Array | undefined; untilMs: number }>(maxEntries);
  #changeCount = 0;

  /** `own` has the mount's credentials. `lifetimeMs` must be 0 if the kernel cannot check callers. */
  constructor(own: Files, lifetimeMs: number, clock: Clock) {
    this.#own = own;
    this.#lifetimeMs = lifetimeMs;
    this.#clock = clock;
  }

  /** Looks a name up. For one that was just found, the kernel's check suffices, as for a dentry. */
  async lookup(
    caller: Files,
    { parent, name }: PathPlace,
    options: LookupOptions,
  ): Promise<FileStatus> {
    const key = `${parent}/${name}`;
    const nowMs = this.#clock.monotonicMs();
    const checked = this.#names.peek(key);
    if (checked !== undefined && nowMs < checked.untilMs) {
      const status = await this.#own.lookup(parent, name).catch(undefinedOn("PermissionDenied"));
      if (status?.inode === checked.inode) return status;
    }
    const status = await caller.lookup(parent, name, options);
    if (needsNameLease(status))
      this.#names.set(key, { inode: status.inode, untilMs: nowMs + this.#lifetimeMs });
    return status;
  }

  /** Awaits a change of rights through this mount. Two changes can have the same ctime. */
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

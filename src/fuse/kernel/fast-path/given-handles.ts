/**
 * Follows the handles that the fast path has given to the kernel. Most are released within a
 * millisecond, and need nothing else. One is adopted, that is, made an ordinary handle with the same
 * number, if the service gets a request for it, or if it stays open. It then keeps its generation from
 * being removed. Any serving process can adopt any of them, so the supervisor is told only then.
 *
 * An adopted handle reads with the mount's credentials. Its opener's rights were checked at the open.
 */
import { constants } from "node:fs";
import type { InodeId } from "../../../lib/ids.ts";
import { release, restored } from "../calls/open.ts";
import type { BodyOf, ServedMount } from "../calls/served-mount.ts";

/** A handle is adopted after one to two times this long. */
const sweepMs = 500;

interface Young {
  readonly inode: InodeId;
  hasRead: boolean;
  isSwept: boolean;
}

export class GivenHandles {
  readonly #mount: ServedMount;
  /** The open handles that are not adopted yet. */
  readonly #young = new Map<number, Young>();
  /**
   * The handles whose release was reported before their open, as can happen if two readers answer
   * them. The open of one from a previous process is never reported, so each lasts for two sweeps.
   */
  #early = { now: new Set<number>(), before: new Set<number>() };
  readonly #adoptions = new Map<number, Promise<void>>();
  #sweeper: NodeJS.Timeout | undefined;

  constructor(mount: ServedMount) {
    this.#mount = mount;
  }

  isOpen(inode: InodeId): boolean {
    return this.#young.values().some((each) => each.inode === inode);
  }

  opened(handle: number, inode: InodeId): void {
    if (this.#early.now.delete(handle) || this.#early.before.delete(handle)) return;
    this.#young.set(handle, { inode, hasRead: false, isSwept: false });
    this.#sweepSoon();
  }

  /** Records a read, and returns whether it is the handle's first. */
  noteRead(handle: number): boolean {
    const young = this.#young.get(handle);
    if (young === undefined) return !this.#mount.saved.has(handle);
    const isFirst = !young.hasRead;
    young.hasRead = true;
    return isFirst;
  }

  /** Forgets a handle that the kernel may never have received. It can still be adopted. */
  forget(handle: number): void {
    this.#young.delete(handle);
  }

  /** Returns undefined if the handle is an ordinary one already. */
  adopt(handle: number, inode: InodeId): Promise<void> | undefined {
    if (this.#mount.saved.has(handle)) return undefined;
    return this.#adoptions.getOrInsertComputed(handle, () =>
      this.#open(handle, inode).finally(() => this.#adoptions.delete(handle)),
    );
  }

  /** Returns undefined if nothing is left to do. */
  release(inode: InodeId, body: BodyOf<"release">): Promise<unknown> | undefined {
    const mount = this.#mount;
    const { handle } = body;
    const wasYoung = this.#young.delete(handle);
    const adopting = this.#adoptions.get(handle);
    const close = () => mount.saved.during(body, () => release(mount, inode, body));
    if (adopting !== undefined) return adopting.then(close, () => undefined);
    if (mount.saved.has(handle)) return close();
    if (!wasYoung) {
      this.#early.now.add(handle);
      this.#sweepSoon();
    }
    return undefined;
  }

  async #open(handle: number, inode: InodeId): Promise<void> {
    const mount = this.#mount;
    const flags = constants.O_RDONLY;
    await mount.own.openAs(handle, {
      inode,
      flags,
      resumed: { isDirty: false, wrote: false, hasLocked: false },
    });
    const { version } = mount.own.opened(handle);
    const node = { inode, generation: 0 };
    const plain = { caller: undefined, isDirect: false, backing: undefined };
    restored(
      mount,
      handle,
      mount.saved.opened(handle, { request: 0, node, flags, version, ...plain }),
    );
    this.#young.delete(handle);
  }

  #sweepSoon(): void {
    this.#sweeper ??= setTimeout(() => this.#sweep(), sweepMs).unref();
  }

  #sweep(): void {
    this.#sweeper = undefined;
    this.#early = { now: new Set(), before: this.#early.now };
    for (const [handle, young] of this.#young) {
      // After a failure, the next request for the handle tries again, and gets the error.
      if (young.isSwept) this.adopt(handle, young.inode)?.catch(() => this.forget(handle));
      young.isSwept = true;
    }
    if (this.#young.size + this.#early.before.size > 0) this.#sweepSoon();
  }
}

/** The handle table of a mount, shared by all callers. */
import type { FileHandle } from "../client/file-system.ts";
import { WeirError } from "../lib/errors.ts";
import type { InodeId } from "../lib/ids.ts";
import { firstGivenHandle } from "./handle-numbers.ts";

export class OpenHandles {
  readonly handles = new Map<number, FileHandle>();
  /** Handles whose file could not be reopened after the mount's process restarted. */
  readonly lost = new Set<number>();
  /** Releases that are still committing. A killed process does not wait for its own. */
  readonly #closing = new Set<Promise<void>>();
  #next = 1;

  /** Returns the handle's new number. */
  enter(handle: FileHandle): number {
    const number = this.#next;
    this.#next = number === 0x7fff_ffff ? 1 : number + 1;
    this.handles.set(number, handle);
    return number;
  }

  /** Keeps `enter` from using a number that an earlier process has given to the kernel. */
  reserve(number: number): void {
    if (number < firstGivenHandle) this.#next = Math.max(this.#next, number + 1);
  }

  get(number: number): FileHandle {
    const handle = this.handles.get(number);
    if (handle === undefined) {
      throw new WeirError(
        this.lost.has(number) ? "Lost" : "InvalidArgument",
        `Cannot use file handle ${number}: it is not open`,
      );
    }
    return handle;
  }

  anyOf(inode: InodeId): FileHandle | undefined {
    return this.handles.values().find(({ status }) => status.inode === inode);
  }

  async release(number: number): Promise<void> {
    if (this.lost.delete(number)) return;
    const open = this.get(number);
    this.handles.delete(number);
    const closed = open.close();
    this.#closing.add(closed);
    await closed.finally(() => this.#closing.delete(closed));
  }

  /** Abandons all handles, and returns the errors. */
  async releaseAll(): Promise<unknown[]> {
    const handles = [...this.handles.values()];
    this.handles.clear();
    const settled = await Promise.allSettled([
      ...this.#closing,
      ...handles.map((handle) => handle.abandon()),
    ]);
    return settled.flatMap((each) => (each.status === "rejected" ? [each.reason as unknown] : []));
  }
}

/**
 * Tracks the file names that the kernel may have cached. Nothing invalidates them before they
 * expire, so after another client's `mv f f.bak`, the kernel can still resolve `f` to the renamed
 * file.
 *
 * A check for write access therefore compares the file's `movedIndex` with the one that it had at
 * the lookup. The change feed would be too late, because it starts to watch a name only at its next
 * confirmation.
 */
import { needsNameLease } from "../../../client/directory-leases/path-leases.ts";
import type { Clock } from "../../../lib/clock.ts";
import { type InodeId, isDataSetId } from "../../../lib/ids.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import type { SavedState } from "../../saved-state.ts";

/** Allows for the time that a lookup's reply and an open spend in queues. */
const marginMs = 2000;
/** The id that all threads of other PID namespaces share. */
export const unknownThread = 0;

class Generation {
  /** For each file, the lowest `movedIndex` with which the kernel got one of its names. */
  readonly indexes = new Map<InodeId, number>();
  /** Whether the kernel may have any name from the previous serving process. */
  isInherited = false;
}

export class CachedNames {
  readonly #nameMs: number;
  readonly #clock: Clock;
  #young = new Generation();
  #old = new Generation();
  #rotatedMs: number | undefined;
  #hasUnknownThreads = false;

  constructor(nameMs: number, clock: Clock, state: SavedState) {
    this.#nameMs = nameMs;
    this.#clock = clock;
    const hasNames = state.value<boolean>("hasNames");
    this.#old.isInherited = hasNames.inherited === true;
    hasNames.set(true);
  }

  /**
   * Stops the caching of file names once a thread without an id asks for one. Suppose that two such
   * threads open a moved file by its old, cached name. The first is refused. The second cannot be
   * told from the first one's retry, so it would be accepted, and write to the moved file.
   */
  noteCaller(thread: number): void {
    this.#hasUnknownThreads ||= thread === unknownThread;
  }

  /** Records that the kernel gets a name of the inode. Returns its lifetime in milliseconds. */
  grant(status: FileStatus): number {
    // The name of a directory or link is cached only under a lease, whose recall then waits for the
    // name to expire. LOOKUP grants that. If READDIRPLUS did too, one `ls` would make other clients
    // wait before they could change any of the subdirectories.
    const { inode, movedIndex = 0 } = status;
    if (isDataSetId(inode)) return this.#nameMs;
    if (needsNameLease(status)) return 0;
    this.#rotate();
    const { indexes } = this.#young;
    if (movedIndex < (indexes.get(inode) ?? Infinity)) indexes.set(inode, movedIndex);
    return this.#hasUnknownThreads ? 0 : this.#nameMs;
  }

  /** Returns a test of whether a request that has just arrived may use a name from before a move. */
  testFor(file: InodeId): (movedIndex: number) => boolean {
    const generations = [this.#young, this.#old];
    this.#rotate();
    return (movedIndex) =>
      generations.some(
        ({ isInherited, indexes }) => isInherited || (indexes.get(file) ?? Infinity) < movedIndex,
      );
  }

  #rotate(): void {
    const nowMs = this.#clock.monotonicMs();
    // An open can use a name from the previous process, and then wait in the kernel's queue for as
    // long as a restart takes. Counting from the start of this process could forget the inherited
    // names before that open arrives, so the time starts with the first request.
    this.#rotatedMs ??= nowMs;
    if (nowMs - this.#rotatedMs < this.#nameMs + marginMs) return;
    [this.#old, this.#young, this.#rotatedMs] = [this.#young, new Generation(), nowMs];
  }
}

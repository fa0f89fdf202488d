/**
 * Chooses the local user who appears as a file's owner under `all_squash`: normally the caller.
 *
 * The kernel stores one owner per inode, from the latest reply, and lets only that user set an ACL,
 * which is how `cp`, `install` and `sed` set a mode. Another user's `stat` must not make them fail,
 * so a program claims the inode that it changes, and all callers see that program's user meanwhile.
 */
import { existsSync } from "node:fs";
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { Owner } from "../squash.ts";
import type { Header } from "./protocol/requests.ts";

/** Covers the next few system calls of a program, also on an overloaded machine. */
const claimMs = 10_000;
const maxClaims = 4096;

interface Claim extends Owner {
  readonly pid: number;
  readonly handle: number | undefined;
  readonly untilMs: number;
}

export class ShownOwners {
  readonly #isOpen: (handle: number) => boolean;
  readonly #clock: Clock;
  readonly #claims = lru<InodeId, Claim>(maxClaims);
  /** The last user who was sent a regular file's attributes. */
  #lastUid: number | undefined;
  #mixedUntilMs = 0;

  constructor(isOpen: (handle: number) => boolean, clock: Clock) {
    this.#isOpen = isOpen;
    this.#clock = clock;
  }

  /** Whether several users are using files now, so that the kernel must not cache their owners. */
  get areMixed(): boolean {
    return this.#clock.monotonicMs() < this.#mixedUntilMs;
  }

  /** Claims an inode while `handle` is open, and for `claimMs` unless the caller exits. */
  claim({ uid, gid, pid }: Header, inode: InodeId, handle?: number): void {
    const last = this.#claims.peek(inode);
    const kept = last?.uid === uid ? last.handle : undefined;
    const untilMs = this.#clock.monotonicMs() + claimMs;
    this.#claims.set(inode, { uid, gid, pid, handle: handle ?? kept, untilMs });
  }

  /** Returns the owner for a reply to `caller`. */
  ownerFor(caller: Owner, { inode, kind }: FileStatus): Owner {
    if (kind === "file" && caller.uid !== this.#lastUid) {
      if (this.#lastUid !== undefined) this.#mixedUntilMs = this.#clock.monotonicMs() + claimMs;
      this.#lastUid = caller.uid;
    }
    const claim = this.#claims.peek(inode);
    return claim !== undefined && claim.uid !== caller.uid && this.#holds(claim) ? claim : caller;
  }

  #holds({ pid, handle, untilMs }: Claim): boolean {
    if (handle !== undefined && this.#isOpen(handle)) return true;
    return this.#clock.monotonicMs() < untilMs && existsSync(`/proc/${pid}`);
  }
}

/**
 * Pure operations on a file's list of advisory locks. flock(2) locks cover the whole file and
 * fcntl(2) locks cover byte ranges. The two families are independent, as on a local disk.
 *
 * Invariants
 * 1. Ranges of one owner do not overlap. If two are adjacent, one is exclusive and one is shared.
 * 2. Ranges of different owners overlap only if both are shared.
 */
import { boolean, type Infer, name, struct, unsigned, word } from "../../lib/codec/schema.ts";
import { sessionId } from "../protocol/ids.ts";

/** End offset of a range that extends to the end of the file, however far it grows. */
export const endless = Number.MAX_SAFE_INTEGER;

/** A lock delegation ends before it has more locks than this. */
export const maxReturnedLocks = 128;

/** The byte range [from, to) and its owner: the client's id for a process or an open file. */
export const lockRange = {
  family: word("flock", "fcntl"),
  owner: name,
  from: unsigned(),
  to: unsigned(),
};

/** A lock request. `process` is the pid on the owner's host, as reported by F_GETLK. */
export const requestedLock = { ...lockRange, isExclusive: boolean, process: unsigned() };

export const fileLock = struct({ session: sessionId, ...requestedLock });
export type FileLock = Infer<typeof fileLock>;
export type RequestedLock = Omit<FileLock, "session">;
export type LockRange = Pick<FileLock, "family" | "owner" | "from" | "to">;

type Owner = Pick<FileLock, "session" | "family" | "owner">;
export type OwnRange = Owner & Pick<FileLock, "from" | "to">;

export function isSameOwner(a: Owner, b: Owner): boolean {
  return a.owner === b.owner && a.session === b.session && a.family === b.family;
}

/** Whether a range covers the whole file, including future growth. */
export function isWhole({ from, to }: Pick<LockRange, "from" | "to">): boolean {
  return from === 0 && to === endless;
}

/** Whether `other` belongs to a different owner and conflicts with `lock`. */
export function conflictsWithLock(other: FileLock, lock: FileLock): boolean {
  return (
    overlap(lock, other) &&
    (lock.isExclusive || other.isExclusive) &&
    lock.family === other.family &&
    !isSameOwner(lock, other)
  );
}

/** Returns the conflicting lock with the lowest offset, as F_GETLK does. */
export function firstConflictingLock(
  lock: FileLock,
  held: readonly FileLock[],
): FileLock | undefined {
  let first: FileLock | undefined;
  for (const each of held) {
    if ((first === undefined || each.from < first.from) && conflictsWithLock(each, lock))
      first = each;
  }
  return first;
}

/** Adds `lock`, replacing its owner's locks in that range and merging with adjacent ones. */
export function withLock(lock: FileLock, held: readonly FileLock[]): FileLock[] {
  let { from, to } = lock;
  const others = withoutRange(lock, held).filter((each) => {
    const continues =
      (each.to === lock.from || each.from === lock.to) &&
      each.isExclusive === lock.isExclusive &&
      isSameOwner(each, lock);
    if (!continues) return true;
    from = Math.min(from, each.from);
    to = Math.max(to, each.to);
    return false;
  });
  return [...others, { ...lock, from, to }];
}

/** Returns the list with `range` removed from its owner's locks. */
export function withoutRange<R extends OwnRange>(range: OwnRange, held: readonly R[]): R[] {
  const left: R[] = [];
  for (const each of held) {
    if (!overlap(range, each) || !isSameOwner(range, each)) {
      left.push(each);
      continue;
    }
    if (each.from < range.from) left.push({ ...each, to: range.from });
    if (range.to < each.to) left.push({ ...each, from: range.to });
  }
  return left;
}

/** Returns the owner's locks that overlap `range`, clipped to that range. */
export function partsWithin(range: OwnRange, held: readonly FileLock[]): FileLock[] {
  const own = held.filter((each) => overlap(range, each) && isSameOwner(range, each));
  return own.map((each) => {
    return { ...each, from: Math.max(each.from, range.from), to: Math.min(each.to, range.to) };
  });
}

/** Returns the parts of `range` that its owner has not locked. */
export function gapsIn(range: OwnRange, held: readonly FileLock[]): OwnRange[] {
  return held.reduce<OwnRange[]>((gaps, lock) => withoutRange(lock, gaps), [range]);
}

/** Whether the owner already holds the whole range of `lock` in the same or a stronger mode. */
export function isHeld(lock: FileLock, held: readonly FileLock[]): boolean {
  const own = held.filter(
    (each) =>
      overlap(lock, each) && isSameOwner(lock, each) && (each.isExclusive || !lock.isExclusive),
  );
  let bytes = 0;
  for (const { from, to } of own) bytes += Math.min(to, lock.to) - Math.max(from, lock.from);
  return bytes === lock.to - lock.from;
}

function overlap(a: Pick<LockRange, "from" | "to">, b: Pick<LockRange, "from" | "to">): boolean {
  return a.from < b.to && b.from < a.to;
}

/**
 * Locks on files as programs take them: by flock(2) on a whole file, by fcntl(2) on ranges of bytes. The two know nothing of each
 * other, as on a local disk. What the masters keep of one file is a list, and this says what becomes of it. Pure.
 *
 * Invariants of a list
 * 1. Ranges of one owner do not overlap, and where two of them touch, one is exclusive and one is shared.
 * 2. Ranges of different owners overlap only where both are shared.
 */
import { boolean, type Infer, name, struct, unsigned, word } from "../../lib/codec/schema.ts";
import { sessionId } from "../protocol/ids.ts";

/** Where a range ends that goes on however long the file becomes. */
export const endless = Number.MAX_SAFE_INTEGER;

/** The bytes [from, to) of a file, and whose they are: the owner is a process, or an open file, as its client names it. */
export const lockRange = {
  family: word("flock", "fcntl"),
  owner: name,
  from: unsigned(),
  to: unsigned(),
};

/** `process`: its number on its own machine, for who asks who is in the way. */
export const lockWanted = { ...lockRange, isExclusive: boolean, process: unsigned() };

export const fileLock = struct({ session: sessionId, ...lockWanted });
export type FileLock = Infer<typeof fileLock>;
export type LockWanted = Omit<FileLock, "session">;
export type LockRange = Pick<FileLock, "family" | "owner" | "from" | "to">;

type Owner = Pick<FileLock, "session" | "family" | "owner">;
export type OwnRange = Owner & Pick<FileLock, "from" | "to">;

export function isSameOwner(a: Owner, b: Owner): boolean {
  return a.owner === b.owner && a.session === b.session && a.family === b.family;
}

/** Whether a range is all that a file has, and will have. */
export function isWhole({ from, to }: Pick<LockRange, "from" | "to">): boolean {
  return from === 0 && to === endless;
}

/** Whether somebody else's lock keeps `lock` from being had. */
export function isInWay(other: FileLock, lock: FileLock): boolean {
  return (
    overlap(lock, other) &&
    (lock.isExclusive || other.isExclusive) &&
    lock.family === other.family &&
    !isSameOwner(lock, other)
  );
}

/** Of the locks that are in the way the one that begins first: what F_GETLK shows. */
export function obstacleTo(lock: FileLock, held: readonly FileLock[]): FileLock | undefined {
  let first: FileLock | undefined;
  for (const each of held) {
    if ((first === undefined || each.from < first.from) && isInWay(each, lock)) first = each;
  }
  return first;
}

/** The list with `lock`, which takes the place of what its owner has there, and is one with what it continues. */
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

/** The list without what the owner of a range has in it. */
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

/** What the owner of a range has in it, cut to that. */
export function partsWithin(range: OwnRange, held: readonly FileLock[]): FileLock[] {
  const own = held.filter((each) => overlap(range, each) && isSameOwner(range, each));
  return own.map((each) => {
    return { ...each, from: Math.max(each.from, range.from), to: Math.min(each.to, range.to) };
  });
}

/** What is left of a range between locks of its owner. */
export function gapsIn(range: OwnRange, held: readonly FileLock[]): OwnRange[] {
  return held.reduce<OwnRange[]>((gaps, lock) => withoutRange(lock, gaps), [range]);
}

/** Whether the owner of `lock` has all of it, at least as he asks for it there. */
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

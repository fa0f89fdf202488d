/** Timestamp arithmetic and the relatime rule of mount(8). Pure. */
import type { Timestamp } from "../protocol/namespace.ts";

const daySeconds = 86_400;

export function isLater(a: Timestamp, b: Timestamp): boolean {
  return a.sec > b.sec || (a.sec === b.sec && a.nsec > b.nsec);
}

export function laterOf(a: Timestamp, b: Timestamp): Timestamp {
  return isLater(a, b) ? a : b;
}

/** Whether a read should update atime: it is a day old, or not later than mtime or ctime. */
export function needsAtimeUpdate(
  options: { readonly atime: Timestamp; readonly mtime: Timestamp; readonly ctime: Timestamp },
  now: Timestamp,
): boolean {
  const { atime, mtime, ctime } = options;
  if (!isLater(atime, mtime) || !isLater(atime, ctime)) return true;
  return !isLater({ sec: atime.sec + daySeconds, nsec: atime.nsec }, now);
}

/** The time `ms` milliseconds earlier. */
export function minus({ sec, nsec }: Timestamp, ms: number): Timestamp {
  const rest = nsec - (ms % 1000) * 1_000_000;
  const whole = sec - Math.floor(ms / 1000);
  return rest < 0 ? { sec: whole - 1, nsec: rest + 1_000_000_000 } : { sec: whole, nsec: rest };
}

/** Converts milliseconds since 1970, rounded down, to a timestamp. */
export function timestampAt(wallMs: number): Timestamp {
  const sec = Math.floor(wallMs / 1000);
  return { sec, nsec: (Math.floor(wallMs) - sec * 1000) * 1_000_000 };
}

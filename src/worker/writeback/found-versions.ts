/** Keeps an outside rewrite that only a time shows from passing for the base version. */
import { assert } from "../../lib/assert.ts";
import { isExpectedVersion } from "../../rpc/inode-rules/object-versions.ts";
import type { BaseVersion } from "../../rpc/protocol/conflicts.ts";
import type { TimeTest } from "../../ufs/types.ts";
import type { Seen } from "./base-checks.ts";

/** A UFS call without a condition would replace or delete an object that was written outside Weir. */
export function assertConditional(base: BaseVersion | undefined, condition: unknown): void {
  assert(base === undefined || condition !== undefined, "write-back ignores the base version");
}

/** Returns whether the object's times show that it was written after the base version. */
export function isRewritten(seen: Seen, base: BaseVersion | undefined): boolean {
  return base !== undefined && !isExpectedVersion(base, seen);
}

/**
 * Returns `seen` with the times of the base version, if another program has written the same bytes
 * again. With that object's own times in the base version, a queued delete would take it for Weir's.
 */
export function withExpectedTimes(seen: Seen, base: BaseVersion | undefined): Seen {
  if (!isRewritten(seen, base)) return seen;
  const { mtime = { sec: 0, nsec: 0 }, writtenSec } = base?.object ?? {};
  return { ...seen, mtime, writtenSec };
}

export function timeTestOf(base: BaseVersion | undefined): TimeTest | undefined {
  return base && ((object) => isExpectedVersion(base, object));
}

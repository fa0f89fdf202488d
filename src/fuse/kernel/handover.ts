/** Handles requests that are in flight when the process serving a mount is replaced. */
import { constants } from "node:fs";
import type { SavedState } from "../saved-state.ts";
import type { Body } from "./protocol/requests.ts";

/**
 * Unfinished work that is passed on when a new process takes over the mount. Requests are stored as
 * the kernel's raw messages, in base64.
 */
export interface Backlog {
  /** Unanswered requests that may wait indefinitely, such as those for a contended lock. */
  requests: string[];
  /**
   * FLUSH and RELEASE requests that the supervisor acknowledged while no process served the mount.
   * The new process still has to execute them.
   */
  readonly closes: string[];
  /**
   * Handles with a write that the supervisor answered with EIO while no process served the mount.
   */
  readonly failedHandles: number[];
}

export function emptyBacklog(): Backlog {
  return { requests: [], closes: [], failedHandles: [] };
}

/**
 * Kinds of request that must not be replayed after a crash. WRITE need not be listed: if one was in
 * flight during the crash, every later call on its handle fails anyway.
 */
const notIdempotent: ReadonlySet<Body["kind"]> = new Set([
  ...(["mkdir", "mknod", "symlink", "link"] as const),
  ...(["unlink", "rmdir", "rename", "removexattr"] as const),
]);

/**
 * Returns whether a request is safe to replay even if the crashed process already executed it.
 * Unsafe requests fail with EIO instead. For example, a replayed mkdir would wrongly report EEXIST,
 * and a replayed unlink could remove a file that another client has just created.
 */
export function isIdempotent(body: Body): boolean {
  if (body.kind === "create") return (body.flags & constants.O_EXCL) === 0;
  if (body.kind === "setxattr") return body.flags === 0;
  return !notIdempotent.has(body.kind);
}

/**
 * The current request id is saved each time it has grown by this much, so that after a crash the
 * supervisor knows which range of ids may be unanswered. The kernel increments ids by 2.
 */
const markDistance = 4096;

interface Mark {
  readonly unique: number;
  readonly unanswered: readonly number[];
}

/**
 * Returns a function to call with each request's id. It periodically saves the latest id and those
 * still unanswered. If the kernel cannot resend requests after a crash, the supervisor uses these
 * ids to fail them, so that programs do not hang. The function returns the id from which it must see
 * requests again. Those before may be answered without it.
 */
export function markRequests(
  state: SavedState,
  unanswered: () => number[],
): (unique: number) => number {
  const saved = state.value<Mark>("requests");
  let marked = -markDistance;
  return (unique) => {
    if (unique - marked >= markDistance) {
      marked = unique;
      saved.set({ unique, unanswered: unanswered() });
    }
    return marked + markDistance;
  };
}

/**
 * Yields every request id that the crashed process may have read but not answered. Includes many
 * that were answered or never used.
 */
export function* possiblyUnanswered(state: SavedState): Generator<number> {
  const { unique = 0, unanswered = [] } = state.value<Mark>("requests").inherited ?? {};
  yield* unanswered;
  const from = Math.max(2, unique - markDistance);
  for (let id = from - (from % 2); id < unique + 2 * markDistance; id += 2) yield id;
}

/** What the error of a store says of a side effect: that there was nothing to do, or that trying again is in vain. */
import type { ErrorCode } from "../../lib/errors.ts";
import type { UfsOp } from "../state/model.ts";
import { inodeOf, mountOf } from "../state/queries.ts";
import type { StateReader } from "../store/types.ts";

const hopeless: ReadonlySet<ErrorCode> = new Set<ErrorCode>([
  "InvalidArgument",
  "NotSupported",
  "NameTooLong",
  "ReadOnly",
  "TooLarge",
]);

/** Whether the store is as it should be; `queued`: what waits in its mount, in the order of the ids. */
export function isNothingToDo(
  reader: StateReader,
  op: UfsOp,
  code: ErrorCode,
  queued: Iterable<{ readonly op: UfsOp }>,
): boolean {
  if (code === "NotFound") return wasNeverStored(reader, op) || isMadeLater(op, queued);
  return code === "NameTooLong" && isNoKey(reader, op);
}

/** Nothing moves what is not there; who took it from the store knows whether it comes back. */
export function isHopeless({ action }: UfsOp, code: ErrorCode): boolean {
  if (hopeless.has(code)) return true;
  // The object that a further name is to be read from has left its place: only `retryEffect` names the new one.
  if (action.kind === "persist" && action.reads !== undefined) return code === "NotFound";
  return code === "NotFound" && (action.kind === "rename" || action.kind === "setAttributes");
}

/**
 * Whether what is too long to be removed cannot be there: a bucket has no such keys. A local store may well have such a path,
 * since a directory above it was moved.
 */
function isNoKey(reader: StateReader, { action, mountId }: UfsOp): boolean {
  if (action.kind !== "delete") return false;
  const mount = mountOf(reader, mountId);
  return mount?.layers === undefined && mount?.uri.startsWith("s3:") === true;
}

/** A file that was written again before its first persist has nothing in the store yet that moves or has attributes. */
function wasNeverStored(reader: StateReader, { action }: UfsOp): boolean {
  if (action.kind !== "rename" && action.kind !== "setAttributes") return false;
  const of = inodeOf(reader, action.inode);
  return of === undefined || (of.kind === "file" && of.persistedVersion === 0);
}

/**
 * A further name of a file has nothing in the store yet where its persist was moot: the version that made it so is
 * persisted under the name that it has by then, or the name is taken by something else.
 */
function isMadeLater({ id, action }: UfsOp, queued: Iterable<{ readonly op: UfsOp }>): boolean {
  if (action.kind !== "setAttributes" && action.kind !== "rename") return false;
  if (action.kind === "rename" && action.of === "directory") return false;
  let path = action.kind === "rename" ? action.to : action.path;
  for (const { op: later } of queued) {
    if (later.id <= id || later.failed !== undefined) continue;
    const { action: next } = later;
    if (next.kind !== "rename") {
      const isEnd = next.kind === "persist" || next.kind === "delete";
      if (isEnd && (path === next.path || path.startsWith(`${next.path}/`))) return true;
    } else if (next.to === path) {
      return true;
    } else if (path === next.from || path.startsWith(`${next.from}/`)) {
      path = next.to + path.slice(next.from.length);
    }
  }
  return false;
}

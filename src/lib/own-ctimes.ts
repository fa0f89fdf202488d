/**
 * Tells Weir's own changes of a local file from an outside rewrite that keeps its size and mtime. Both show
 * only in the ctime. worker/writeback/change-times.ts has the rule, for which these records are one proof.
 *
 * A worker notes the ctime before and after each of its changes (ufs/local/own-changes.ts). The masters may
 * not know that two names are one file, as in two UFS mounts, so the result of an operation on one name
 * cannot update the base version of the other. Results therefore carry the records of files with hard links
 * to the masters, which store them (master/state/writeback/ctime-records.ts) and hand them to later tasks
 * (master/writeback/attempts/ctime-relay.ts).
 *
 * Invariants
 * 1. A record only ever excuses a ctime. So a lost one can cause a conflict, but never the loss of data.
 * 2. Merging is idempotent, and records may arrive in any order.
 * 3. Clones of a file system have files with the same id, which share a record. So a span holds only on the
 *    device that it names.
 */
import { boolean, type Infer, list, struct, text } from "./codec/schema.ts";

/** A range of ctimes that Weir has caused. */
const span = struct({
  /** The file's size and mtime afterwards. */
  version: text,
  fromNs: text,
  toNs: text,
  /** The boot id of the worker's machine, and the device number that the file has there. */
  device: text,
});
type Span = Infer<typeof span>;

/** Times are nanoseconds on the file's disk, in decimal. */
export const ctimeRecord = struct({
  /** The inode number and the birth time. */
  file: text,
  /** Oldest first. */
  spans: list(span),
  /** Weir has removed the last name. */
  isGone: boolean,
});
export type CtimeRecord = Infer<typeof ctimeRecord>;

/** Returns whether all times of a record are decimal numbers, which the functions below rely on. */
export function isWellFormed({ spans }: CtimeRecord): boolean {
  return spans.flatMap(({ fromNs, toNs }) => [fromNs, toNs]).every((ns) => /^-?\d{1,30}$/.test(ns));
}

/** Only the latest span can explain the present ctime. Earlier ones wait for a late record between them. */
const maxSpans = 8;
const localFile = /^(?:[a-z0-9-]+:)?(\d+--?\d+)-(\d+--?\d+)-(-?\d+)$/;

export interface LocalVersion {
  readonly file: string;
  readonly version: string;
  readonly ctimeNs: bigint;
}

/** Splits the fingerprint of a local file, which may be in a union. Returns undefined for any other. */
export function localVersionOf(fingerprint: string | undefined): LocalVersion | undefined {
  const [, version, file, ctime] = localFile.exec(fingerprint ?? "") ?? [];
  return file === undefined ? undefined : { file, version: version!, ctimeNs: BigInt(ctime!) };
}

/** Returns whether Weir's changes alone have led from `known` to the ctime that a file has now. */
export function isOwnCtime(
  record: CtimeRecord | undefined,
  known: LocalVersion,
  now: { readonly ctimeNs: bigint; readonly device: string },
): boolean {
  let reachedNs = known.ctimeNs;
  for (const { version, device, fromNs, toNs } of record?.spans ?? []) {
    if (version !== known.version || device !== now.device) continue;
    if (BigInt(fromNs) <= reachedNs && BigInt(toNs) > reachedNs) reachedNs = BigInt(toNs);
  }
  return now.ctimeNs <= reachedNs;
}

export function mergeRecords(earlier: CtimeRecord | undefined, later: CtimeRecord): CtimeRecord {
  // Without a birth time, a new file can have the id of one that is gone.
  if (earlier === undefined || earlier.isGone) return later;
  const byStart = (one: Span, other: Span) => Number(BigInt(one.fromNs) - BigInt(other.fromNs));
  const spans: Span[] = [];
  for (const next of [...earlier.spans, ...later.spans].sort(byStart)) {
    const at = spans.findLastIndex(
      ({ version, device }) => version === next.version && device === next.device,
    );
    const last = spans[at];
    if (last === undefined || BigInt(last.toNs) < BigInt(next.fromNs)) spans.push(next);
    else if (BigInt(last.toNs) < BigInt(next.toNs)) spans[at] = { ...last, toNs: next.toNs };
  }
  return { file: later.file, spans: spans.slice(-maxSpans), isGone: later.isGone };
}

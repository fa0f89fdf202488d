/**
 * Tells Weir's own changes of a local file with hard links from an outside rewrite that keeps its size and
 * mtime. Both show only in the ctime. The masters may not know that two names are one file, as in two UFS
 * mounts, so the result of an operation on one name cannot update the base version of the other.
 *
 * Instead, a worker notes the ctime before and after each of its changes (ufs/local/own-changes.ts). Its
 * results carry these records to the masters, which store them (master/state/writeback/ctime-records.ts)
 * and hand them to later tasks (master/writeback/attempts/ctime-relay.ts).
 *
 * Invariants
 * 1. A span covers only the moment of a system call of Weir's. A ctime outside all spans may be a rewrite.
 *    So a lost record can cause a conflict, but never the loss of data.
 * 2. Merging is idempotent, and records may arrive in any order.
 * 3. Clones of a file system have files with the same id, which share a record. So a span explains a whole
 *    range of ctimes only on its own device, and elsewhere only the ctime of its last change.
 */
import {
  appended,
  boolean,
  type Infer,
  list,
  optional,
  struct,
  text,
  unsigned,
} from "./codec/schema.ts";

/** A range of ctimes that Weir has caused. */
const span = struct({
  /** The file's size and mtime. */
  version: text,
  fromNs: text,
  toNs: text,
  /** The earliest ctime that the last change may have left. Absent if that is `toNs`. */
  lastNs: appended(text),
  /** The `UfsStat.hostFile` on the worker that has made the changes. */
  hostFile: appended(text),
});
type Span = Infer<typeof span>;

/** Times are nanoseconds on the file's disk, in decimal. */
export const ctimeRecord = struct({
  /** The inode number and the birth time. The device number would differ between the machines. */
  file: text,
  /** Oldest first. */
  spans: list(span),
  /** The latest ctime that an operation has found, and could not explain. */
  outsideNs: optional(text),
  /** Weir has moved or removed a name. Another link may thus be a hidden one, which is about to go. */
  hasLostName: boolean,
  /** Weir has removed the last name. */
  isGone: boolean,
  /** The first write-back operation that was sent to remove a name. It is stored before that runs. */
  firstRemoval: appended(unsigned()),
});
export type CtimeRecord = Infer<typeof ctimeRecord>;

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

export function emptyRecord(file: string): CtimeRecord {
  const unset = { outsideNs: undefined, firstRemoval: undefined };
  return { file, spans: [], hasLostName: false, isGone: false, ...unset };
}

/** Returns the spans to which Weir's changes alone have led from `known`. */
function spansAfter(record: CtimeRecord | undefined, known: LocalVersion): Span[] {
  const reached: Span[] = [];
  for (const next of record?.spans ?? []) {
    const fromNs = BigInt(next.fromNs);
    const continues =
      fromNs <= known.ctimeNs || reached.some((each) => explains(each, fromNs, next.hostFile));
    if (continues && next.version === known.version) reached.push(next);
  }
  return reached;
}

function explains(own: Span, ctimeNs: bigint, hostFile: string | undefined): boolean {
  const isSameDevice = hostFile !== undefined && hostFile === own.hostFile;
  return ctimeNs <= BigInt(own.toNs) && (isSameDevice || ctimeNs >= BigInt(own.lastNs ?? own.toNs));
}

/** Returns the latest ctime to which Weir's changes alone have led from `known`, on any device. */
export function ownCtimeOf(record: CtimeRecord | undefined, known: LocalVersion): bigint {
  return spansAfter(record, known)
    .map(({ toNs }) => BigInt(toNs))
    .reduce((latest, each) => (each > latest ? each : latest), known.ctimeNs);
}

/** Returns whether Weir's changes alone have led from `known` to the ctime that a file has now. */
export function isOwnCtime(
  record: CtimeRecord | undefined,
  known: LocalVersion,
  now: { readonly ctimeNs: bigint; readonly hostFile: string | undefined },
): boolean {
  return spansAfter(record, known).some((each) => explains(each, now.ctimeNs, now.hostFile));
}

export function mergeRecords(earlier: CtimeRecord | undefined, later: CtimeRecord): CtimeRecord {
  // Without a birth time, a new file can have the id of one that is gone.
  if (earlier === undefined || earlier.isGone) return later;
  const byStart = (one: Span, other: Span) => Number(BigInt(one.fromNs) - BigInt(other.fromNs));
  const spans: Span[] = [];
  for (const next of [...earlier.spans, ...later.spans].sort(byStart)) {
    const at = spans.findLastIndex(
      ({ version, hostFile }) => version === next.version && hostFile === next.hostFile,
    );
    const last = spans[at];
    if (last === undefined || BigInt(last.toNs) < BigInt(next.fromNs)) spans.push(next);
    else {
      const lastNs = laterOf(last.lastNs ?? last.toNs, next.lastNs ?? next.toNs);
      const toNs = laterOf(last.toNs, next.toNs)!;
      spans[at] = { ...last, toNs, lastNs: lastNs === toNs ? undefined : lastNs };
    }
  }
  return {
    file: later.file,
    spans: spans.slice(-maxSpans),
    outsideNs: laterOf(earlier.outsideNs, later.outsideNs),
    hasLostName: earlier.hasLostName || later.hasLostName,
    isGone: later.isGone,
    firstRemoval: earlier.firstRemoval ?? later.firstRemoval,
  };
}

function laterOf(one: string | undefined, other: string | undefined): string | undefined {
  if (one === undefined || other === undefined) return one ?? other;
  return BigInt(one) > BigInt(other) ? one : other;
}

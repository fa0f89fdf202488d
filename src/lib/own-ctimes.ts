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
 */
import { boolean, type Infer, list, optional, struct, text } from "./codec/schema.ts";

/** Times are nanoseconds on the file's disk, in decimal. */
export const ctimeRecord = struct({
  /** The inode number and the birth time. The device number would differ between the machines. */
  file: text,
  /** Ranges of ctimes that Weir has caused, oldest first. `version` is the file's size and mtime. */
  spans: list(struct({ version: text, fromNs: text, toNs: text })),
  /** The latest ctime that an operation has found, and could not explain. */
  outsideNs: optional(text),
  /** Weir has moved or removed a name. Another link may thus be a hidden one, which is about to go. */
  hasLostName: boolean,
  /** Weir has removed the last name. */
  isGone: boolean,
});
export type CtimeRecord = Infer<typeof ctimeRecord>;
type Span = CtimeRecord["spans"][number];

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
  return { file, spans: [], outsideNs: undefined, hasLostName: false, isGone: false };
}

/** Returns the latest ctime to which Weir's changes alone have led from `known`. */
export function ownCtimeOf(record: CtimeRecord | undefined, known: LocalVersion): bigint {
  let { ctimeNs } = known;
  for (const { version, fromNs, toNs } of record?.spans ?? []) {
    const continues = version === known.version && BigInt(fromNs) <= ctimeNs;
    if (continues && BigInt(toNs) > ctimeNs) ctimeNs = BigInt(toNs);
  }
  return ctimeNs;
}

export function mergeRecords(earlier: CtimeRecord | undefined, later: CtimeRecord): CtimeRecord {
  // Without a birth time, a new file can have the id of one that is gone.
  if (earlier === undefined || earlier.isGone) return later;
  const byStart = (one: Span, other: Span) => Number(BigInt(one.fromNs) - BigInt(other.fromNs));
  const spans: Span[] = [];
  for (const span of [...earlier.spans, ...later.spans].sort(byStart)) {
    const at = spans.findLastIndex(({ version }) => version === span.version);
    const last = spans[at];
    if (last === undefined || BigInt(last.toNs) < BigInt(span.fromNs)) spans.push(span);
    else spans[at] = { ...last, toNs: laterOf(last.toNs, span.toNs)! };
  }
  return {
    file: later.file,
    spans: spans.slice(-maxSpans),
    outsideNs: laterOf(earlier.outsideNs, later.outsideNs),
    hasLostName: earlier.hasLostName || later.hasLostName,
    isGone: later.isGone,
  };
}

function laterOf(one: string | undefined, other: string | undefined): string | undefined {
  if (one === undefined || other === undefined) return one ?? other;
  return BigInt(one) > BigInt(other) ? one : other;
}

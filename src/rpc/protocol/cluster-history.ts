/**
 * The identity and history of a cluster's metadata, and how a process proves that what it remembers
 * belongs to them. Pure.
 *
 * Inode ids, write ids, worker ids and file versions have a meaning only within one history. A worker
 * that has cached block file 5.1024 must not serve it to masters that have since given those ids to
 * another file. Three mistakes replace the history under a running process:
 *
 *   another cluster   The masters lost their disks and were initialized again.
 *   a restore         They continue from a backup, at a log index above all earlier ones.
 *   a rollback        They started on old copies of their data directories. They cannot notice that,
 *                     and issue the ids after the copy's last index a second time.
 *
 * Each process therefore keeps a *bookmark*: the latest point of the history that it has seen. The
 * masters record when each leader term began, much as PostgreSQL records timelines. After a rollback
 * they elect a new leader, so a bookmark either names a term that they never had, or lies beyond the
 * end of its term.
 *
 * File versions are counters, which a restore takes back, so no client continues with its caches:
 *
 *                Bookmark kept in     After a restore              Another cluster, or a rollback
 *   worker       memory and tiers     restarts within its process  waits for the right masters
 *   FUSE mount   its supervisor       restarts; open files fail    fails calls; commits wait
 *   gateway      memory               drops its clients            fails requests
 *   SDK          memory               fails calls                  as a FUSE mount
 *
 * A client that has not reached the masters yet must not read through an old layout. Block tokens
 * are therefore signed for one cluster and restore, and name their term
 * (worker/cluster-binding.ts).
 */
import { type Infer, list, struct, text, unsigned } from "../../lib/codec/schema.ts";

export const termStart = struct({
  /** The Raft term. It can repeat after a rollback, so it identifies nothing. */
  term: unsigned(),
  /** The log index of the term's `beginTerm` command. */
  index: unsigned(),
  /** The leader's wall-clock time, raised if necessary so that it grows with each term. */
  startedMs: unsigned(),
});
export type TermStart = Infer<typeof termStart>;

const origin = {
  clusterId: text,
  /** The log index at which the latest restore continued, or 0 if there was none. */
  restoredAt: unsigned(),
};

export const bookmark = struct({
  ...origin,
  /** The `index` and `startedMs` of the latest term. */
  termIndex: unsigned(),
  termStartedMs: unsigned(),
  /** The latest applied log index. */
  index: unsigned(),
});
export type Bookmark = Infer<typeof bookmark>;

export const clusterHistory = struct({
  ...origin,
  /** The latest leader terms, oldest first. Never empty. */
  terms: list(termStart),
  appliedIndex: unsigned(),
});
export type ClusterHistory = Infer<typeof clusterHistory>;

/** How a history relates to a bookmark. */
export type Continuity =
  /** The history contains the bookmark. */
  | { readonly kind: "continuous" }
  /** The bookmark is from a later term. A follower may lag like this, but a leader may not. */
  | { readonly kind: "behind" }
  | { readonly kind: "otherCluster" }
  | { readonly kind: "rolledBack" }
  /**
   * The masters were restored after the bookmark. If the backup came from masters that had been
   * rolled back, the ids from log index `reusedFrom` on may mean something else than they did.
   */
  | { readonly kind: "restored"; readonly reusedFrom: number | undefined };

/** Returns the bookmark for the end of a history. */
export function bookmarkOf(history: ClusterHistory): Bookmark {
  const { clusterId, restoredAt, terms, appliedIndex: index } = history;
  const { index: termIndex, startedMs: termStartedMs } = terms.at(-1)!;
  return { clusterId, restoredAt, termIndex, termStartedMs, index };
}

/** Returns whether two bookmarks are from one cluster, with no restore between them. */
export function hasSameOrigin(a: Bookmark, b: Pick<Bookmark, keyof typeof origin>): boolean {
  return a.clusterId === b.clusterId && a.restoredAt === b.restoredAt;
}

/** Returns whether `now` is from a restore of the cluster that happened after `seen`. */
export function isRestoredAfter(seen: Bookmark, now: Pick<Bookmark, keyof typeof origin>): boolean {
  return now.clusterId === seen.clusterId && now.restoredAt > seen.index;
}

/**
 * Returns the log index from which on ids are ambiguous, if a process that has seen `index` during the
 * term that began at `termStartedMs` comes from an abandoned branch. For example, it saw entry 200 in
 * that term, but in this history a later term already began at entry 101.
 */
export function branchPointOf(
  { terms }: ClusterHistory,
  { termStartedMs, index }: Pick<Bookmark, "termStartedMs" | "index">,
): number | undefined {
  const next = terms.find(({ startedMs }) => startedMs > termStartedMs);
  return next !== undefined && next.index <= index ? next.index : undefined;
}

/** Compares a master's history with what a process has seen. */
export function continuityOf(history: ClusterHistory, seen: Bookmark): Continuity {
  if (history.clusterId !== seen.clusterId) return { kind: "otherCluster" };
  const { terms } = history;
  // The masters forget the oldest terms, and then have nothing to compare.
  const isForgotten = seen.termStartedMs < terms[0]!.startedMs && terms.length >= maxTerms;
  const reusedFrom = isForgotten ? undefined : branchPointOf(history, seen);
  if (isRestoredAfter(seen, history)) return { kind: "restored", reusedFrom };
  if (!hasSameOrigin(seen, history) || reusedFrom !== undefined) return { kind: "rolledBack" };
  const isSeen = (t: TermStart) => t.index === seen.termIndex && t.startedMs === seen.termStartedMs;
  if (isForgotten || terms.some(isSeen)) return { kind: "continuous" };
  return { kind: seen.termStartedMs >= terms.at(-1)!.startedMs ? "behind" : "rolledBack" };
}

/** The number of terms that the masters remember. */
export const maxTerms = 256;

/** Says how the masters differ from what `subject`, such as "this process", has seen. */
export function mismatchText(
  history: ClusterHistory,
  seen: Bookmark,
  { kind }: Continuity,
  subject: string,
): string {
  if (kind === "otherCluster") {
    return `cluster id mismatch: the masters belong to cluster ${history.clusterId}, but ${subject} belongs to cluster ${seen.clusterId}`;
  }
  if (kind === "restored")
    return `the masters were restored from a backup that ${subject} has not seen`;
  return `cluster history mismatch: the masters run on an old copy of their data, which lacks changes up to log index ${seen.index} that ${subject} has seen`;
}

/** Says how to give the masters a history that continues a bookmark. */
export function repairHint({ kind }: Continuity): string {
  return kind === "otherCluster"
    ? "to get the old cluster back, stop the masters and run weir backup restore"
    : "put the masters' latest data directories back. If those are gone, or are back already, run weir backup create and restore that backup";
}

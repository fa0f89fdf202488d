/**
 * Finds the directory leases that conflict with an operation. The operation is described by claims,
 * each naming a directory and the kind of lease that must not exist on it. If the operation has to
 * wait, such leases are not granted again for `contendedMs`, so that it cannot be starved.
 */
import type { InodeId, SessionId } from "../../../lib/ids.ts";
import { boolean, type Infer, list, struct, unsigned, word } from "../../../lib/codec/schema.ts";
import { contendedMs, type LeaseRecall } from "../../../rpc/protocol/directory-leases.ts";
import { inodeId } from "../../../rpc/protocol/ids.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Context } from "../core/context.ts";
import { contentionKey } from "../core/keys.ts";
import type { Inode } from "../core/model.ts";
import { ancestorsOf, inodeOf } from "../core/queries.ts";
import {
  type DirectoryLease,
  holdingsOf,
  isInClass,
  type LeaseClass,
  leaseOf,
  leasesOn,
  leaseSummaryOf,
  recallOf,
} from "./table.ts";

const claim = struct({
  directory: inodeId,
  /** Whether leases on the directory's descendants conflict too. */
  isTree: boolean,
  against: word("all", "exclusive", "untrusted"),
});
export type Claim = Infer<typeof claim>;

/**
 * Schema of the row `meta/contention`. It lists, oldest first, the leases that must not be granted
 * because they recently blocked an operation, and the cluster time at which each ban ends.
 */
export const contention = list(struct({ claim, untilMs: unsigned() }));
const maxContended = 2048;

/** Returns the directory whose leases cover an inode's attributes, if there is one. */
export function coveringDirectory(inode: Inode | undefined): InodeId | undefined {
  return inode?.kind === "directory" ? inode.id : inode?.link?.parent;
}

/**
 * Describes the leases that conflict with reading these inodes: exclusive leases on their
 * directories, whose holders may have uncommitted changes.
 */
export function readClaims(reader: PointReader, inodes: readonly InodeId[]): Claim[] {
  return inodes
    .flatMap((id) => coveringDirectory(inodeOf(reader, id)) ?? [])
    .map((directory) => ({ directory, isTree: false, against: "exclusive" }));
}

/**
 * Returns the leases of sessions other than `own` that conflict with `claims` and must be recalled.
 * Leases that must be released are listed before leases that need only be downgraded to shared.
 */
export function recallsFor(
  reader: PointReader,
  claims: readonly Claim[],
  own: SessionId | undefined,
): LeaseRecall[] {
  if (claims.length === 0) return [];
  return (["all", "untrusted", "exclusive"] as const).flatMap((which) => {
    const directories = new Set<InodeId>();
    const roots = new Set<InodeId>();
    for (const { directory, isTree, against } of claims) {
      if (against !== which) continue;
      const hasSubdirectories = isTree && (inodeOf(reader, directory)?.nlink ?? 0) > 2;
      (hasSubdirectories ? roots : directories).add(directory);
    }
    return [...directories]
      .flatMap((directory) => leasesOn(reader, directory))
      .filter((lease) => lease.session !== own && isInClass(lease, which))
      .concat(leasesBelow(reader, roots, which, own))
      .map((lease) => recallOf(lease, which === "exclusive"));
  });
}

function leasesBelow(
  reader: PointReader,
  roots: ReadonlySet<InodeId>,
  which: LeaseClass,
  own: SessionId | undefined,
): DirectoryLease[] {
  if (roots.size === 0) return [];
  const known = new Map([...roots].map((root) => [root, true]));
  const isBelow = (directory: InodeId) => {
    const path: InodeId[] = [];
    let answer: boolean | undefined;
    for (const id of ancestorsOf(reader, directory)) {
      answer = known.get(id);
      if (answer !== undefined) break;
      path.push(id);
    }
    for (const id of path) known.set(id, answer === true);
    return answer === true;
  };
  return leaseSummaryOf(reader).sessions.flatMap((session) => {
    const held = session === own ? [] : holdingsOf(reader, session)[which];
    return held.filter(isBelow).map((directory) => leaseOf(reader, { directory, session })!);
  });
}

const nameOf = ({ directory, isTree, against }: Claim) => `${directory} ${isTree} ${against}`;

export function markContended({ state, clusterTimeMs }: Context, claims: readonly Claim[]): void {
  const untilMs = Math.min(clusterTimeMs + contendedMs, Number.MAX_SAFE_INTEGER);
  const added = new Map(claims.map((claim) => [nameOf(claim), { claim, untilMs }]));
  const kept = (state.read(contention, contentionKey) ?? []).filter(
    (each) => each.untilMs > clusterTimeMs && !added.has(nameOf(each.claim)),
  );
  state.write(contention, contentionKey, [...kept, ...added.values()].slice(-maxContended));
}

/**
 * After a request has finished, lifts the temporary ban on exclusive leases in the subtrees that it
 * was waiting for. Otherwise one command such as `weir fs persist /` would slow down every writer
 * for `contendedMs`.
 */
export function endTreeContention(state: Context["state"], claims: readonly Claim[]): void {
  const ended = claims.filter(({ isTree, against }) => isTree && against === "exclusive");
  if (ended.length === 0) return;
  const names = new Set(ended.map(nameOf));
  const recent = state.read(contention, contentionKey) ?? [];
  const kept = recent.filter(({ claim }) => !names.has(nameOf(claim)));
  if (kept.length < recent.length) state.write(contention, contentionKey, kept);
}

/**
 * Returns the kinds of lease that must not be granted on a directory for now, because they recently
 * blocked an operation.
 */
export function contendedClasses(
  reader: PointReader,
  directory: InodeId,
  nowMs: number,
): LeaseClass[] {
  const recent = reader.read(contention, contentionKey) ?? [];
  if ((recent.at(-1)?.untilMs ?? 0) <= nowMs) return [];
  const ancestors = new Set(ancestorsOf(reader, directory));
  const covers = (claim: Claim) =>
    claim.isTree ? ancestors.has(claim.directory) : claim.directory === directory;
  return recent
    .filter(({ claim, untilMs }) => untilMs > nowMs && covers(claim))
    .map(({ claim }) => claim.against);
}

/**
 * Enforces directory quotas, which may be nested. A command is rejected only if it increases usage
 * and the result exceeds the limit, so a tree over quota can still shrink or be rearranged.
 * Unlinking is never rejected, even though removing one hard link can move the file's usage to
 * another link's directory and exceed the quota there.
 *
 * Metadata that is loaded from a UFS is counted, but never rejected.
 */
import { type Quota, type Usage, wholeUsage } from "../../../rpc/protocol/namespace.ts";
import { type Context, refuse } from "../context/context.ts";
import type { InodeId } from "../../../lib/ids.ts";
import type { PointReader } from "../../metastore/types.ts";
import { bitOf, ownPolicy } from "../core/path-policies.ts";
import { ancestorsOf, inodeOf, mayReach, pathOf, primaryLinkOf } from "../core/queries.ts";
import type { Inode, Link } from "../core/model.ts";
import { unlinkedUsageOf, unlinkedWeightOf } from "../context/unlinked-usage.ts";
import { noUsage } from "../core/usage.ts";
import type { LedgerMark } from "../context/usage-ledger.ts";

/**
 * Fails with `QuotaExceeded` if usage has grown since the savepoint `since` and exceeds a quota.
 */
export function requireQuotas(context: Context, since: LedgerMark): void {
  for (const { directory, quota, total, change } of context.usage.grownSince(since)) {
    const violation = excess(quota, total, change, unlinkedUsageOf(context.state, directory));
    if (violation === undefined) continue;
    refuse("QuotaExceeded", `the quota of ${describe(context, directory)} is ${violation}`);
  }
}

/** A file is charged to the directory of its first hard link, which its writer may be unable to reach. */
function describe({ state, caller, clusterVersion }: Context, directory: InodeId): string {
  const link = primaryLinkOf(state, directory);
  const isPrivate = link !== undefined && caller !== "superuser" && !mayReach(state, link, caller);
  return isPrivate && clusterVersion >= 18
    ? "a private directory"
    : `"${pathOf(state, directory) ?? ""}"`;
}

/** Fails with `QuotaExceeded` unless a new tree fits the quota of the directory it replaces. */
export function requireWithinQuota(path: string, quota: Quota, usage: Usage): void {
  const violation = excess(quota, usage, usage, { bytes: 0, inodes: 0 });
  if (violation !== undefined) refuse("QuotaExceeded", `the quota of "${path}" is ${violation}`);
}

/** Fails with `QuotaExceeded` if the directory has a quota that leaves no room for `growth`. */
export function requireRoom(
  context: Context,
  directory: InodeId,
  growth: () => Pick<Usage, "bytes" | "files">,
): void {
  const inode = inodeOf(context.state, directory)!;
  const quota = ownPolicy(context.state, inode)?.quota;
  if (quota === undefined) return;
  const change = { ...noUsage, ...growth() };
  const used = wholeUsage(context.usage.totalOf(inode));
  const total = { ...used, bytes: used.bytes + change.bytes, files: used.files + change.files };
  const violation = excess(quota, total, change, unlinkedUsageOf(context.state, directory));
  if (violation === undefined) return;
  refuse("QuotaExceeded", `the quota of ${describe(context, directory)} is ${violation}`);
}

/** Returns the `lastQuotas` for an inode that is about to lose its only link. */
export function lastQuotasOf(context: Context, { id }: Inode, link: Link): InodeId[] | undefined {
  const { state, usage, depths } = context;
  if (!usage.hasQuotas) return undefined;
  const quotas = usage.quotasAt(link.parent);
  // A retained or removed tree is no longer below its quotas, but its root remembers them.
  if (depths.of(link.parent) === undefined) {
    for (const at of ancestorsOf(state, id)) {
      const node = inodeOf(state, at);
      quotas.push(...(node?.trash?.retained?.charge.directories ?? node?.lastQuotas ?? []));
    }
  }
  const current = [...new Set(quotas)].filter((each) => hasQuota(inodeOf(state, each)));
  return current.length === 0 ? undefined : current;
}

function hasQuota(inode: Inode | undefined): boolean {
  return ((inode?.policies ?? 0) & bitOf("quota")) !== 0;
}

/** Fails with `QuotaExceeded` if a deleted file would outgrow a quota that last covered it. */
export function requireRoomIfUnlinked(context: Context, file: Inode, size: number): void {
  if (file.lastQuotas === undefined || size <= file.size) return;
  // A file that no session holds is not counted yet, but can still be opened.
  const bytes = unlinkedWeightOf(file).inodes === 0 ? size : size - file.size;
  for (const directory of file.lastQuotas) {
    if (hasQuota(inodeOf(context.state, directory)))
      requireRoom(context, directory, () => ({ bytes, files: 0 }));
  }
}

type Amounts = Readonly<Record<"bytes" | "inodes", number>>;

function amountsOf(usage: Usage): Amounts {
  const { bytes, files, directories } = wholeUsage(usage);
  return { bytes, inodes: files + directories };
}

function excess(quota: Quota, usage: Usage, delta: Usage, unlinked: Amounts): string | undefined {
  const [linked, change] = [amountsOf(usage), amountsOf(delta)];
  for (const unit of ["bytes", "inodes"] as const) {
    const [limit, more, total] = [quota[unit], change[unit], linked[unit] + unlinked[unit]];
    if (limit === undefined || more <= 0 || total <= limit) continue;
    const note = unlinked[unit] > 0 ? ` (${unlinked[unit]} by deleted files that are open)` : "";
    return `${limit} ${unit}, ${total - more} are used${note}, ${more} more were requested`;
  }
  return undefined;
}

/** A quota limit and its current usage. */
export interface Capacity {
  readonly limit: number;
  readonly used: number;
}

/**
 * Of all quotas that cover an inode, returns the byte limit and the inode limit with the least
 * capacity left.
 */
export function tightestQuotas(
  reader: PointReader,
  inode: InodeId,
): { readonly bytes: Capacity | undefined; readonly inodes: Capacity | undefined } {
  let bytes: Capacity | undefined;
  let inodes: Capacity | undefined;
  for (const at of ancestorsOf(reader, inode)) {
    const inode = inodeOf(reader, at);
    if (inode === undefined || !hasQuota(inode)) continue;
    const { quota } = ownPolicy(reader, inode)!;
    const [linked, unlinked] = [amountsOf(inode.usage ?? noUsage), unlinkedUsageOf(reader, at)];
    bytes = tighter(bytes, quota?.bytes, linked.bytes + unlinked.bytes);
    inodes = tighter(inodes, quota?.inodes, linked.inodes + unlinked.inodes);
  }
  return { bytes, inodes };
}

function tighter(known: Capacity | undefined, limit: number | undefined, used: number) {
  if (limit === undefined) return known;
  return known === undefined || limit - used < known.limit - known.used ? { limit, used } : known;
}

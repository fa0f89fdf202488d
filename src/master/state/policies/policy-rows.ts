/** Stores path policies. The callers check permissions. */
import { type PathPolicy, pathPolicy } from "../../../rpc/protocol/path-policy.ts";
import { type Context, countPolicy, patchInode } from "../context/context.ts";
import { policyRowKey } from "../core/keys.ts";
import type { Inode } from "../core/model.ts";
import { noteIntervals } from "../mounts/sync-interval.ts";
import { bitsOf, ownPolicy } from "../core/path-policies.ts";

/** Replaces an inode's own policy. An empty one deletes its row. */
export function putPolicy(context: Context, inode: Inode, policy: PathPolicy): void {
  const before = ownPolicy(context.state, inode);
  const policies = bitsOf(policy);
  if (policies === undefined) context.state.delete(policyRowKey(inode.id));
  else context.state.write(pathPolicy, policyRowKey(inode.id), policy);
  patchInode(context, inode.id, { policies });
  if (policy.syncIntervalMs !== undefined) noteIntervals(context);
  countPolicy(context, inode.id, before, policies === undefined ? undefined : policy);
  context.notes.events.push({ kind: "policyChanged", inode: inode.id });
  const isSamePin =
    (before?.pin === undefined) === (policy.pin === undefined) &&
    before?.pin?.medium === policy.pin?.medium &&
    before?.pin?.needsShare === policy.pin?.needsShare &&
    before?.replication?.min === policy.replication?.min &&
    before?.replication?.needsShare === policy.replication?.needsShare &&
    (before?.cacheShare === undefined) === (policy.cacheShare === undefined) &&
    (before?.cacheShare?.maxBytes === undefined) === (policy.cacheShare?.maxBytes === undefined);
  if (!isSamePin) context.notes.events.push({ kind: "pinChanged", inode: inode.id });
}

/**
 * Checks changes of the policies that hold space in the cache. Only the superuser sets a share. Within one
 * that has a maximum, an inode's owner may set a pin or a minimum replica count. Such a policy is marked
 * `needsShare`, and has no effect while it is outside, so a rename cannot take it beyond every limit.
 */
import { pinSourcesOf } from "../../../rpc/inode-rules/pin-sources.ts";
import type { PathPolicy, Pin } from "../../../rpc/protocol/path-policy.ts";
import { type CacheShare, maxShares } from "../../../rpc/protocol/types/cache-shares.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, refuse } from "../context/context.ts";
import type { Inode } from "../core/model.ts";
import { isLimited, sharesIn } from "../core/path-policies.ts";
import { isDataSetRoot, mountOf } from "../core/queries.ts";

type Holds = Pick<PathPolicy, "pin" | "replication">;
type Replication = NonNullable<PathPolicy["replication"]>;

/** Bounds the row of an owner's pin. */
const maxPinSources = 1024;

/** Refuses a share that could not take effect on this inode. */
export function requireValidShare(context: Context, inode: Inode, share: CacheShare): void {
  const { minBytes, maxBytes } = share;
  if (inode.kind !== "directory")
    refuse("InvalidArgument", `a ${inode.kind} has no share of the cache, expected a directory`);
  if (minBytes === undefined && maxBytes === undefined)
    refuse("InvalidArgument", "the share of the cache is empty, expected a minimum or a maximum");
  if ((minBytes ?? 0) > (maxBytes ?? Infinity)) {
    const reason = `the share's maximum of ${maxBytes} bytes is below its minimum of ${minBytes}`;
    refuse("InvalidArgument", reason);
  }
  if (isMountedGeneration(context.state, inode))
    refuse("InvalidArgument", "a mounted generation is cached in the share of its data set");
  const shares = sharesIn(context.state);
  if (shares.length >= maxShares && !shares.includes(inode.id))
    refuse("InvalidArgument", `the cache already has ${maxShares} shares, which is the limit`);
}

/** Returns the pin and the replication policy to store, if the caller may set those in `requested`. */
export function permittedHolds(
  context: Context,
  inode: Inode,
  { before, requested }: { readonly before: Holds; readonly requested: Holds },
): Holds {
  const { pin, replication } = requested;
  return {
    pin: pin && permittedPin(context, inode, before.pin, pin),
    replication: replication && permittedMin(context, inode, before.replication, replication),
  };
}

/** Returns whether only the superuser may change or remove a pin. */
export function isSuperusers(pin: Pin | undefined): boolean {
  return pin !== undefined && pin.needsShare !== true;
}

function permittedPin(context: Context, inode: Inode, before: Pin | undefined, asked: Pin): Pin {
  const pin = { medium: asked.medium, sources: asked.sources };
  const [old, sources] = [pinSourcesOf(inode.id, before), pinSourcesOf(inode.id, pin)];
  // The leader removes the sources that were unpinned, which must not make the rest the superuser's.
  const isRemoval = sources.length < old.length && sources.every((each) => old.includes(each));
  if (context.caller === "superuser")
    return isRemoval && !isSuperusers(before) ? { ...pin, needsShare: true } : pin;
  if (isSuperusers(before)) refuse("NotPermitted", "an administrator has pinned it");
  // A share counts all tiers together, so it would not keep a pin from filling the fastest.
  if (pin.medium !== undefined)
    refuse("NotPermitted", "only an administrator may pin data to a medium");
  if (sources.length > maxPinSources)
    refuse("InvalidArgument", `more than ${maxPinSources} pinned trees have links to it`);
  if (!isRemoval) requireShare(context, inode, "a pin");
  return { ...pin, needsShare: true };
}

function permittedMin(
  context: Context,
  inode: Inode,
  before: Replication | undefined,
  { min, max }: Replication,
): Replication {
  if (context.caller === "superuser" || min === 0) return { min, max };
  // A client repeats the minimum when it changes the maximum.
  if (before !== undefined && min <= before.min) return { ...before, min, max };
  requireShare(context, inode, "a minimum replica count");
  return { min, max, needsShare: true };
}

function requireShare(context: Context, inode: Inode, policy: string): void {
  if (isLimited(context.state, inode.id) && !isMountedGeneration(context.state, inode)) return;
  refuse(
    "NotPermitted",
    `${policy} needs a share of the cache that has a maximum. Hint: an administrator can run weir policy set DIRECTORY --cache-max SIZE`,
  );
}

function isMountedGeneration(reader: PointReader, inode: Inode): boolean {
  return (
    isDataSetRoot(reader, inode) && mountOf(reader, inode.mountId)?.index?.origin !== undefined
  );
}

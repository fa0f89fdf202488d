/**
 * Looks up single names on the masters, and caches each result under the lease that covers it.
 *
 * Invariant: a result is cached only if its lease was held from before it was read until it arrived.
 * The client's own changes in between are applied to it.
 */
import type { Infer } from "../../lib/codec/schema.ts";
import { type Cover, maxRenewedNames } from "../../rpc/protocol/directory-leases.ts";
import type { masterApi } from "../../rpc/protocol/master-api.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { positionOfRead } from "../metadata/listings.ts";
import type { ParentAndName } from "../path-names.ts";
import type { LeaseHolder } from "./holder.ts";
import type { ChangeLog } from "./own-changes.ts";

type Request = Infer<typeof masterApi.lookup.request>;
type Response = Infer<typeof masterApi.lookup.response>;

/** Calls `send` once and returns its response. `requestedAtMs` is the current monotonic time. */
export function lookUpLeased(
  holder: LeaseHolder,
  location: ParentAndName,
  requestedAtMs: number,
  send: (withCover?: Request["withCover"]) => Promise<Response>,
): Promise<Response> {
  if (!holder.mayCacheLookups) return send();
  return cachingLookups(holder, requestedAtMs, async (keepResult) => {
    const response = await send({ expired: expiredBelow(holder, location, requestedAtMs) });
    keepResult(location, response);
    return response;
  });
}

/** Runs `call`, which sends a request and passes the result of each lookup in it to `keepResult`. */
export async function cachingLookups<T>(
  holder: LeaseHolder,
  requestedAtMs: number,
  call: (keepResult: (location: ParentAndName, result: Response) => void) => Promise<T>,
): Promise<T> {
  const { ownChanges } = holder;
  const log: ChangeLog = [];
  ownChanges.logs.add(log);
  try {
    return await call((location, result) => {
      keep(holder, location, result, requestedAtMs);
      ownChanges.replayOnLookups(log, positionOfRead(result.appliedIndex));
    });
  } finally {
    ownChanges.logs.delete(log);
  }
}

/** Returns the expired names in a sparsely used directory, which its own lookup may renew. */
function expiredBelow({ listings }: LeaseHolder, { parent, name }: ParentAndName, nowMs: number) {
  const directory = listings.lookups.at(parent, name);
  const children = directory && listings.lookups.in(directory.inode);
  if (children === undefined || children.size > maxRenewedNames) return [];
  // A name is looked up just after its directory, and so expires just after it too.
  return [...children.values()]
    .filter(({ requestedAtMs, freshForMs }) => requestedAtMs + freshForMs / 2 <= nowMs)
    .map((each) => each.name);
}

function keep(
  holder: LeaseHolder,
  location: ParentAndName,
  { status, appliedIndex, cover }: Response,
  requestedAtMs: number,
): void {
  if (cover === undefined) return;
  const { listings, table, demand } = holder;
  const { lookups } = listings;
  const { own, parentStatus, parentLink, renewed } = cover;
  const position = positionOfRead(appliedIndex);
  const put = (at: ParentAndName, its: FileStatus, by: Cover | undefined) => {
    if (by !== undefined && holder.admits(by.lease, appliedIndex))
      lookups.put(at, by.lease, its, position).renew(by, requestedAtMs);
  };
  const isListed = listings.covered(status.inode)?.listing.directory === location.parent;
  if (!isListed || table.freshMs(location.parent) === 0) put(location, status, own);
  // Loading a directory recalls nothing, so this is how the client learns that it can be listed.
  if (parentLink !== undefined) put(parentLink, parentStatus, parentLink.cover);
  listings.update(location.parent, parentStatus, position);
  if (!parentStatus.loaded) demand.forgetMisses(location.parent);
  for (const each of renewed) lookups.at(status.inode, each.name)?.renew(each.cover, requestedAtMs);
}

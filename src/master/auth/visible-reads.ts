/** Limits the reads and the change feed of ordinary users to the inodes that they can reach. */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Caller } from "../../rpc/protocol/namespace.ts";
import type { CallContext } from "../../rpc/transport/server.ts";
import { ordinaryUserOf } from "../../security/principal.ts";
import { type MasterParts, readBarrier } from "../handlers/context.ts";
import type { PointReader } from "../metastore/types.ts";
import type { FeedItem } from "../reads/change-feed.ts";
import {
  addressedInodes,
  hiddenReason,
  isHidden,
  isVisible,
  mayTraverse,
} from "../state/access/visibility.ts";
import { ancestorsOf, inodeOf, linksOf } from "../state/core/queries.ts";

const maxAddressedInodes = 1000;
/** A subscription that has to remember more directories than this reports a gap instead. */
const maxClosedDirectories = 10_000;

/**
 * Runs a handler unless the request addresses an inode that is hidden from the client.
 * @throws WeirError `PermissionDenied`
 */
export function ifVisible<S>(
  parts: MasterParts,
  request: object,
  call: CallContext,
  run: () => S | Promise<S>,
): S | Promise<S> {
  const user = ordinaryUserOf(call.principal);
  if (user === undefined) return run();
  const ids = addressedInodes(request);
  if (ids.length === 0) return run();
  if (ids.length > maxAddressedInodes) {
    throw new WeirError("InvalidArgument", `Cannot query more than ${maxAddressedInodes} inodes`);
  }
  const { metastore } = parts;
  const findHidden = () => ids.find((id) => isHidden(metastore, user, id));
  const check = () => {
    const id = findHidden();
    if (id === undefined) return;
    throw new WeirError("PermissionDenied", `Cannot use inode ${id}: ${hiddenReason(user)}`);
  };
  const runAndRecheck = async () => {
    const { appliedIndex } = metastore;
    try {
      return await run();
    } finally {
      // While the handler waited, the inode may have been created or made private.
      if (metastore.appliedIndex !== appliedIndex) check();
    }
  };
  if (findHidden() === undefined) return runAndRecheck();
  // This master may not have applied the change that gave the user access.
  return readBarrier(parts, "linearizable", call).then(check).then(runAndRecheck);
}

/**
 * Removes hidden inodes from a change feed. A client may have cached them before it lost access, so
 * when it regains access, it gets a gap, which empties its caches.
 */
export async function* visibleChanges(
  reader: PointReader,
  user: Caller,
  feed: AsyncIterable<FeedItem>,
): AsyncGenerator<FeedItem> {
  /** Inaccessible directories below which a change was withheld. */
  const closed = new Set<InodeId>();
  const isOpen = (directory: InodeId) => mayTraverse(reader, user, directory);
  const isShown = (id: InodeId) => {
    const inode = inodeOf(reader, id);
    if (inode === undefined) return false;
    if (isVisible(reader, user, inode)) return true;
    for (const { parent } of linksOf(reader, id)) noteClosed(parent);
    return false;
  };
  const noteClosed = (directory: InodeId) => {
    for (const id of ancestorsOf(reader, directory)) {
      if (closed.has(id) || isOpen(id)) return;
      closed.add(id);
    }
  };
  for await (const item of feed) {
    if (item.kind === "gap") {
      yield item;
      continue;
    }
    const links = item.links.filter(([parent]) => {
      if (isOpen(parent)) return true;
      noteClosed(parent);
      return false;
    });
    // These include inodes that were just deleted or moved out of sight.
    const relinked = new Set(links.map(([, child]) => child));
    const inodes = item.inodes.filter((id) => isShown(id) || relinked.has(id));
    const recalled = item.recalled?.filter(isShown);
    const isReopened = inodes.some((id) => closed.has(id) && isOpen(id));
    if (isReopened || closed.size > maxClosedDirectories) {
      closed.clear();
      yield { kind: "gap", index: item.index };
    }
    yield { ...item, inodes, links, recalled };
  }
}

/** Limits the reads and the change feed of ordinary users to the inodes that they can reach. */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Caller } from "../../rpc/protocol/namespace.ts";
import type { CallContext } from "../../rpc/tcp/server.ts";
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
import { ancestorsOf, inodeOf, linksOf, sessionOf } from "../state/core/queries.ts";

const maxAddressedInodes = 1000;
/**
 * Limits the inaccessible directories that one change subscription tracks. Beyond this limit, it
 * forgets them and sends a `gap` item, which makes the client drop its caches.
 */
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
      // Check again if the state changed while the handler ran, because the inode may have been
      // created or made inaccessible in the meantime.
      if (metastore.appliedIndex !== appliedIndex) check();
    }
  };
  if (findHidden() === undefined) return runAndRecheck();
  // This master may not yet have applied the change that gave the user access, so catch up with the
  // leader before denying the request.
  return readBarrier(parts, "linearizable", call).then(check).then(runAndRecheck);
}

/**
 * Filters a change feed down to the inodes that the user may see. The client's cache entries for
 * hidden inodes then go stale, so when the user regains access, the feed sends a `gap` item, which
 * makes the client drop its caches.
 */
export async function* visibleChanges(
  reader: PointReader,
  user: Caller,
  feed: AsyncIterable<FeedItem>,
): AsyncGenerator<FeedItem> {
  /**
   * Directories that the user cannot enter and under which a change was filtered out. If one
   * becomes accessible, the client must drop its caches.
   */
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
    // Inodes whose entry in an accessible directory changed. Report them even if they are now
    // deleted or hidden, so that the client invalidates its cached copies.
    const relinked = new Set(links.map(([, child]) => child));
    const inodes = item.inodes.filter((id) => isShown(id) || relinked.has(id));
    const recalled = item.recalled?.filter(isShown);
    const isReopened = inodes.some((id) => closed.has(id) && isOpen(id));
    if (isReopened || closed.size > maxClosedDirectories) {
      closed.clear();
      yield { kind: "gap", index: item.index };
    }
    // Always pass on recalls of this user's directory leases, even if the directory is now hidden.
    // Recalls for a session that has ended go to everyone, since its owner is no longer known.
    const leaseRecalls = item.leaseRecalls?.filter(
      ({ session }) => sessionOf(reader, session)?.owner?.endsWith(`:${user.uid}`) ?? true,
    );
    yield { ...item, inodes, links, recalled, ...(leaseRecalls && { leaseRecalls }) };
  }
}

/** Lists the trash. */
import { decode } from "../../lib/codec/schema.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { TrashItem } from "../../rpc/protocol/trash.ts";
import type { StateReader } from "../metastore/types.ts";
import { allAccounts } from "../auth/accounts.ts";
import { keysOf } from "../reads/listings.ts";
import { trashKey, trashRange } from "../state/core/keys.ts";
import { clockOf } from "../state/core/queries.ts";
import { inodeOfItem, mayUse, trashRecord } from "../state/retention/trash-items.ts";
import { type MasterParts, type MasterServer, readBarrier } from "./context.ts";

/** A page ends at either limit. */
const maxItems = 1000;
const maxPathBytes = 256 * 1024;

export function serveTrash(server: MasterServer, master: MasterParts): void {
  const { metastore } = master;

  server.handle(masterApi.listTrash, async ({ path, isExact, after, caller }, { signal }) => {
    await readBarrier(master, "linearizable", { signal });
    const { from, to } = trashRange(path, isExact);
    const next = after === undefined ? from : `${trashKey(after)}\0`;
    if (next >= to) return { items: [], more: false };
    const items: TrashItem[] = [];
    let pathBytes = 0;
    // A page ends only at an item of the caller's, because any other cursor would reveal a name.
    for await (const [key, value] of keysOf(metastore, { from: next > from ? next : from, to })) {
      signal.throwIfAborted();
      const record = decode(trashRecord, value, key);
      const node = inodeOfItem(metastore, record);
      if (node === undefined || !mayUse(metastore, caller, record, node)) continue;
      const { origin, expiresAtMs } = record;
      const remainingMs = Math.max(0, expiresAtMs - clockOf(metastore).clusterTimeMs);
      // Only the fields of a `TrashItem` are sent.
      items.push({ ...record, inode: node.id, parent: origin.parent, remainingMs });
      pathBytes += record.path.length;
      if (items.length === maxItems || pathBytes > maxPathBytes)
        return { items: await withUserNames(metastore, items), more: true };
    }
    return { items: await withUserNames(metastore, items), more: false };
  });
}

async function withUserNames(reader: StateReader, items: TrashItem[]): Promise<TrashItem[]> {
  const unnamed = new Set(items.map(({ uid }) => uid));
  // Admins act as uid 0 without an account.
  const names = new Map([[0, "root"]]);
  unnamed.delete(0);
  for await (const { user } of unnamed.size === 0 ? [] : allAccounts(reader)) {
    if (unnamed.delete(user.uid)) names.set(user.uid, user.name);
    if (unnamed.size === 0) break;
  }
  return items.map((item) => ({ ...item, user: names.get(item.uid) }));
}

/** Gives the data of a clean block file another id, by a hard link instead of a copy. */
import { link } from "node:fs/promises";
import type { BlockInfo } from "../../blocks/block-checksums.ts";
import type { BlockFileId } from "../../blocks/types.ts";
import type { BlockFile } from "../block-files/block-file.ts";
import type { Store } from "./store.ts";

interface Successor {
  readonly id: BlockFileId;
  /** Describes the same bytes as the old blocks, or some of them. */
  readonly blocks: () => Iterable<readonly [number, BlockInfo]>;
  readonly blockLength?: number | undefined;
}

/**
 * Replaces `old` by its successor, unless that exists, or `old` is in use or not known to be intact.
 * Call it in the successor's turn (`Store.turns`). Returns the successor.
 */
export async function relink(store: Store, old: BlockFile, { id, blocks, blockLength }: Successor) {
  if ((await store.lookUp(id)) !== undefined) return undefined;
  while (old.exclusiveLock !== undefined) await old.exclusiveLock;
  const isIntact = !old.dropped && !old.isUnverified && old.damaged.size === 0;
  if (!isIntact || old.dirty || old.writers > 0 || old.record !== undefined) return undefined;
  await store.placement.exclusively(old, async () => {
    const { tier, directory, isSecondCopy } = old;
    const location = { tier, directory, isSecondCopy, ...(blockLength && { blockLength }) };
    const made = await store.create(id, { loaded: true, dirty: false, bytes: 0, ...location });
    await store.placement.exclusively(made, async () => {
      await directory.call(() => link(old.path, made.path));
      if (old.dropped || old.dirty) return;
      const [kept, { bytes }] = [new Map(blocks()), old];
      if (store.index.usageOf(old).isReused) store.uses.reused(made);
      store.dropClean(old);
      store.charge(made, bytes);
      await store.publish(made, kept, { sync: false });
    });
  });
  return store.peek(id);
}

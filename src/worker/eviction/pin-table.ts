/** The pinned files that a worker knows, each with the medium that its pin requests. */
import { type InodeId, isDataSetId } from "../../lib/ids.ts";
import type { Medium } from "../../rpc/protocol/types/workers.ts";
import { tagOfBlockFile } from "../../security/object-ids.ts";

/** Only `has` and `get` cover the objects of data sets, which are pinned as a whole. */
export class PinTable extends Map<InodeId, Medium | undefined> {
  readonly byTag = new Map<number, Medium | undefined>();

  override has(inode: InodeId): boolean {
    return isDataSetId(inode) ? this.byTag.has(tagOfBlockFile(inode)) : super.has(inode);
  }

  override get(inode: InodeId): Medium | undefined {
    return isDataSetId(inode) ? this.byTag.get(tagOfBlockFile(inode)) : super.get(inode);
  }
}

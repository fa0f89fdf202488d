/**
 * Commands and queries for the trash. Each deleted name is one item, identified by its absolute
 * path at that time and by `id`, the log position of the deletion. An item exists only for the
 * users who could have moved it.
 */
import {
  appended,
  boolean,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
} from "../../lib/codec/schema.ts";
import { method } from "../tcp/method.ts";
import { returning } from "./command-result.ts";
import { inodeId } from "./ids.ts";
import { caller, fileKind, timestamp } from "./namespace.ts";

/** Maximum items that one command deletes for good. */
export const maxEmptiedItems = 64;
/** Ten years. */
export const maxTrashSeconds = 3650 * 86_400;

export const trashItemName = struct({ path: name, id: unsigned() });
export type TrashItemName = Infer<typeof trashItemName>;

export const trashItemFields = {
  path: name,
  id: unsigned(),
  inode: inodeId,
  kind: fileKind,
  size: unsigned(),
  /** The user who deleted it. */
  uid: unsigned(),
  deletedAt: timestamp,
  /** The recursive removal that deleted it, if any. */
  treeOp: optional(unsigned()),
};

export const trashItem = struct({
  ...trashItemFields,
  /** The directory that contained it. */
  parent: inodeId,
  remainingMs: unsigned(),
  /** The name of a user of the cluster who has the `uid`, or "root". */
  user: appended(text),
});
export type TrashItem = Infer<typeof trashItem>;

export const trashCommands = {
  /**
   * Moves an item to `name` in `parent`, and returns the status there. A directory merges with an
   * existing one. Fails with `AlreadyExists` if the name is taken, unless `force` is set, which moves
   * the file there to the trash. Unless `force` or `isElsewhere` is set, the new place must protect
   * the item as the old one did.
   */
  restoreTrash: returning(["status"], {
    item: trashItemName,
    parent: inodeId,
    name,
    force: boolean,
    isElsewhere: boolean,
  }),
  /**
   * Deletes up to `maxEmptiedItems` items for good. Skips those that the caller neither deleted nor
   * owns. `count` is the number deleted.
   */
  emptyTrash: returning(["count"], { items: list(trashItemName) }),
};

export const trashMethods = {
  /** Lists the items at `path` and, unless `isExact`, below it. Parents precede their entries. */
  listTrash: method(
    "listTrash",
    struct({
      path: name,
      isExact: boolean,
      after: optional(trashItemName),
      caller: appended(caller),
    }),
    struct({ items: list(trashItem), more: boolean }),
  ),
};

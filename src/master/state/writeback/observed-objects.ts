/**
 * Lets a replacement or deletion apply to the object that its client found in the UFS. One that was
 * written outside Weir while its name had unpersisted changes cannot be loaded, so the command
 * itself names it.
 *
 * Waiting for the name's queued delete would be slower, because deletes are delayed for open
 * readers.
 */
import { isDeniedBySticky, permission } from "../../../rpc/inode-rules/access.ts";
import type { Observation } from "../../../rpc/protocol/conflicts.ts";
import type { Actor } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import { mayTraverse } from "../access/visibility.ts";
import {
  type Context,
  patchInternal,
  refuse,
  requireAtMost,
  transition,
} from "../context/context.ts";
import { arrivalKey, tombstoneKey, writebackOpKey } from "../core/keys.ts";
import { type Link, storedId } from "../core/model.ts";
import { writebackOp } from "../core/records/writeback.ts";
import { edgeOf, inodeOf, may, mountOf } from "../core/queries.ts";
import { writebackOpOf } from "../core/op-queries.ts";
import { addObserved } from "./base-versions.ts";
import { ufsMayHave } from "./queue-rows.ts";
import type { WritebackOpId } from "../../../lib/ids.ts";
import { capabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import { superuserOnly } from "./ufs-rights.ts";

const maxFingerprintLength = 1024;

/**
 * Returns whether the caller may replace an object at `link` without loading it. In a file system
 * that takes the superuser, because the object has an owner and mode of its own. In a bucket, the
 * caller must be allowed to remove it whoever owns it.
 */
export function mayReplaceUnloaded(
  reader: PointReader,
  caller: Actor,
  { parent, name }: Link,
): boolean {
  const edge = edgeOf(reader, parent, name);
  const file = edge && inodeOf(reader, edge.child);
  if (file?.kind !== "file" || file.nlink !== 1) return false;
  // A queued rename would move the object to another name.
  const pending = reader.get(tombstoneKey(parent, name)) ?? reader.get(arrivalKey(parent, name));
  if (pending !== undefined) return false;
  return (
    caller === "superuser" ||
    (capabilitiesOf(mountOf(reader, file.mountId)).ownership === "metadata" &&
      mayTraverse(reader, caller, parent) &&
      !isDeniedBySticky(caller, inodeOf(reader, parent)!, { ...file, ...superuserOnly }) &&
      may(reader, caller, file, permission.read | permission.write))
  );
}

/**
 * Adds an observation to the base version of a name whose file the command replaces or removes.
 * Fails with `VersionConflict` if the client must observe the name again.
 */
export function acceptObserved(context: Context, link: Link, found: Observation | undefined): void {
  const object = found?.unloaded;
  if (object === undefined) return;
  const { state, caller } = context;
  const { fingerprint, size, mtime } = object;
  requireAtMost(fingerprint.length, maxFingerprintLength, "characters of fingerprint");
  if (!mayReplaceUnloaded(state, caller, link))
    refuse("VersionConflict", `"${link.name}" has changed`);
  addObserved(context, link, object);
  const file = inodeOf(state, edgeOf(state, link.parent, link.name)!.child)!;
  // A file that has never left the cache would otherwise be removed without any write-back.
  if (ufsMayHave(file)) return;
  const oldObject = { fingerprint, size, mtime, inode: undefined, rights: superuserOnly };
  if (file.content.kind === "cached")
    transition(context, file.id, { kind: "oldObjectChanged", oldObject });
  else patchInternal(context, file.id, { hasOtherObjects: true });
}

/** Sets `isObserved` on the delete of a name that was just removed, if one is queued. */
export function markObserved({ state }: Context, { parent, name }: Link): void {
  const id = state.read(storedId, tombstoneKey(parent, name)) as WritebackOpId | undefined;
  const op = id && writebackOpOf(state, id);
  if (op?.action.kind !== "delete") return;
  state.write(writebackOp, writebackOpKey(op.mountId, op.id), { ...op, isObserved: true });
}

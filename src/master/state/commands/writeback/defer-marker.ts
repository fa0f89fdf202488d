/**
 * Moves a commit marker to the end of the queue, because its data waits for it.
 *
 * A job writes d/f, renames d/tmp to d/_SUCCESS, renames d to e, and saves f again. The first upload of
 * f is superseded. The second follows the rename of d, which follows the marker.
 *
 * The marker's operation cannot simply be queued again, because later ones rely on it: they may reuse
 * its source, or change, replace or move the marker. They all stay in place, and use a hidden name instead
 * of the marker's. A new rename then brings their result into place:
 *
 *     before:  d/tmp -> d/_SUCCESS,  d -> e,  upload e/f
 *     after:   d/tmp -> d/HIDDEN,    d -> e,  upload e/f,  e/HIDDEN -> e/_SUCCESS
 */
import type { WritebackOpId } from "../../../../lib/ids.ts";
import { parkedPath } from "../../../../lib/reserved-names.ts";
import type { CommandOf } from "../../../../rpc/protocol/commands.ts";
import type { PointReader } from "../../../metastore/types.ts";
import { nameOf, siblingPath, usesOfPath, withName } from "../../conflicts/conflicts.ts";
import { type Context, refuse, transition } from "../../context/context.ts";
import { oldObjectIn, sourceOf } from "../../core/file-states.ts";
import { conditionalWritesKey } from "../../core/keys.ts";
import type { WritebackOp } from "../../core/records/writeback.ts";
import { edgeOf, inodeOf } from "../../core/queries.ts";
import { fileRemovedBy, writebackOpOf } from "../../core/op-queries.ts";
import { ufsPathOfLink } from "../../mounts/ufs-paths.ts";
import { baseOf, isVacant, targetNameOf, targetPathOf } from "../../writeback/base-versions.ts";
import { precedes } from "../../writeback/overtaking.ts";
import { placeOf } from "../../writeback/places.ts";
import { hideOldObject } from "../../writeback/private-objects.ts";
import { dequeueOp, putOp } from "../../writeback/queue-rows.ts";
import { queue } from "../../writeback/queue.ts";
import { conditionalWrites, conditionalWritesOf } from "../../writeback/reserved-entries.ts";

/** Returns whether `deferMarker` accepts an operation. */
export function isDeferrable(reader: PointReader, op: WritebackOp | undefined): op is WritebackOp {
  if (op?.markerDepth === undefined || op.failed !== undefined || op.isOutdated === true)
    return false;
  if (ufsPathOfLink(reader, targetNameOf(op)) === undefined) return false;
  const { action } = op;
  // A new mtime has no content that could wait under a hidden name.
  if (action.kind === "setAttributes") return false;
  if (action.kind !== "persist" || !action.primary || op.isConditional === true) return true;
  // Readers would look for the file's old object under the hidden name.
  const file = inodeOf(reader, action.inode);
  return file !== undefined && (sourceOf(file) ?? oldObjectIn(file)) === undefined;
}

export function deferMarker(context: Context, command: CommandOf<"deferMarker">): void {
  const { state } = context;
  const op = writebackOpOf(state, command.op);
  if (!isDeferrable(state, op)) refuse("Stale", `operation ${command.op} cannot be deferred`);
  if (op.isConditional === true) {
    requeueConditional(context, op);
    return;
  }
  const link = targetNameOf(op);
  const hasOld = !isVacant(baseOf(state, link));
  // The old object now outlasts a later chmod that opens its directory.
  if (hasOld && precedes(state, op, "openedOp")) {
    if (command.freeId >= op.id || writebackOpOf(state, command.freeId) !== undefined)
      refuse("Busy", `the place of operation ${command.freeId} is not free`);
    hideOldObject(context, { ...op, id: command.freeId });
  }
  const hidden = nameOf(parkedPath(targetPathOf(op), op.id));
  const markerPlace = divert(context, op, command, hidden);

  const { mountId, action, formerId = op.id } = op;
  const path = ufsPathOfLink(state, link)!;
  const edge = edgeOf(state, link.parent, link.name);
  const removed = fileRemovedBy(op);
  const common = { mountId, directories: [link.parent], formerId };
  let remover: WritebackOpId | undefined;
  const isReplaced = edge !== undefined && edge.kind !== "directory";
  if (!isReplaced && (hasOld || removed !== undefined)) {
    const removal = { kind: "delete", path, of: "file", inode: removed } as const;
    remover = queue(context, { ...common, action: removal, tombstone: link });
  }
  if (edge !== undefined) {
    const rename = queue(context, {
      ...common,
      markerPlace,
      action: {
        kind: "rename",
        from: siblingPath(path, hidden),
        to: path,
        inode: edge.child,
        of: isReplaced ? "file" : "directory",
        replaces: isReplaced ? removed : undefined,
        replacedProperties: action.kind === "rename" ? action.replacedProperties : undefined,
      },
      arrival: link,
      moves: !isReplaced,
    });
    remover ??= rename;
  }
  const location = removed && inodeOf(state, removed)?.location;
  if (location?.kind !== "removing" || location.op !== op.id) return;
  transition(context, removed!, { kind: "objectRemoved", op: op.id, keptBy: undefined });
  transition(context, removed!, { kind: "removalQueued", op: remover! });
}

/**
 * Makes the marker's operation and all later ones use the name `hidden` instead of the marker's.
 * Returns the latest place among them, because a marker that was saved again follows newer data too.
 */
function divert(
  context: Context,
  commitMarker: WritebackOp,
  scan: CommandOf<"deferMarker">,
  hidden: string,
): WritebackOpId {
  let place = placeOf(commitMarker);
  const { uses } = usesOfPath(context.state, commitMarker, scan, targetPathOf(commitMarker));
  for (const { id, path } of uses) {
    const op = writebackOpOf(context.state, id)!;
    let action = withName(op.action, { path, name: hidden });
    if (id === commitMarker.id && action.kind === "persist")
      action = { ...action, replaces: undefined };
    if (id === commitMarker.id && action.kind === "rename")
      action = { ...action, replaces: undefined, replacedProperties: undefined };
    const isCommitMarker = op.markerDepth !== undefined && targetPathOf(op) === path;
    if (isCommitMarker && placeOf(op) > place) place = placeOf(op);
    const markerDepth = isCommitMarker ? undefined : op.markerDepth;
    const isOutdated = op.isConditional ?? op.isOutdated;
    putOp(context, { ...op, action, markerDepth, isOutdated });
  }
  return place;
}

/** No later operation relies on a conditional write, because its name is reserved. */
function requeueConditional(context: Context, op: WritebackOp): void {
  const { state } = context;
  const { mountId, directories, queuedMs, queuedWallMs, formerId = op.id } = op;
  dequeueOp(context, op);
  const id = queue(context, {
    mountId,
    action: { ...op.action, path: ufsPathOfLink(state, targetNameOf(op))! } as typeof op.action,
    directories,
    isConditional: true,
    formerId,
    markerPlace: placeOf(op),
  });
  // Its client has been waiting since then.
  putOp(context, { ...writebackOpOf(state, id)!, queuedMs, queuedWallMs });
  const writes = conditionalWritesOf(state).map((each) =>
    each.op === op.id ? { ...each, op: id } : each,
  );
  state.write(conditionalWrites, conditionalWritesKey, writes);
}

/**
 * Conditional writes of S3 directory markers (conditional-writes.ts). A missing directory is first created as
 * an implicit one, which is no object. It gets its marker once the UFS has accepted that, and is otherwise
 * pruned again.
 */
import { propertyFault } from "../../../../lib/object-properties.ts";
import { writeCapabilitiesOf } from "../../../../lib/ufs-capabilities.ts";
import type { CommandOf, StatusResult } from "../../../../rpc/protocol/commands.ts";
import { uidOf } from "../../../../rpc/protocol/namespace.ts";
import { type Context, refuse, requireInode } from "../../context/context.ts";
import type { Inode } from "../../core/model.ts";
import { edgeOf, mountOf, rightsOf, statusOf } from "../../core/queries.ts";
import { propertyLimitsOf } from "../../mounts/buckets.ts";
import { setMarker } from "../../writeback/markers.ts";
import { ensureParents } from "../../writeback/queue.ts";
import { requireWritableDirectory } from "../namespace/entries.ts";
import { addPrefix, makeParents, requireMarkable } from "../namespace/implicit-directories.ts";
import {
  begin,
  markWritten,
  requirePath,
  requireReceipt,
  setOutcome,
  uniqueTime,
} from "./conditional-writes.ts";

export function putMarkerConditionally(
  context: Context,
  command: CommandOf<"putMarkerConditionally">,
): StatusResult {
  const { state } = context;
  const { exclusive, properties, maxMode } = command;
  const file = requireReceipt(context, command.inode);
  const uid = uidOf(context.caller) ?? command.uid;
  requireWritableDirectory(context, command.parent);
  const link = makeParents(context, command, { uid });
  const edge = edgeOf(state, link.parent, link.name);
  const directory =
    edge === undefined
      ? addPrefix(context, link, { uid, isMarker: false, maxMode })
      : requireMarkable(context, edge.child, link);
  const wrong = `the marker "${link.name}/" ${exclusive ? "exists already" : "is missing"}`;
  if (isMarked(directory) === exclusive) refuse("VersionConflict", wrong);
  const fault = propertyFault(properties, propertyLimitsOf(state, directory));
  if (fault !== undefined) refuse("InvalidArgument", fault.reason);

  const { hasDirectories } = writeCapabilitiesOf(mountOf(state, directory.mountId));
  // A private prefix has a marker in the bucket, which S3 clients do not see.
  const isNewToUfs = edge === undefined || (!hasDirectories && directory.hasMarker !== true);
  if (exclusive && isNewToUfs && directory.writeType !== "MUST_CACHE") {
    ensureParents(context, link.parent);
    const action = {
      kind: "mkdir",
      path: requirePath(context, link),
      inode: directory.id,
      rights: rightsOf(state, directory),
      hasMarker: hasDirectories ? undefined : true,
      mtime: uniqueTime(context),
    } as const;
    begin(context, { link, file, old: directory, more: { properties } }, action);
  } else {
    // An existing marker gets only new properties, so one that another program has deleted stays away.
    if (directory.hasMarker !== true) setMarker(context, directory, true);
    markWritten(context, directory.id, properties);
    setOutcome(context, file.id, "applied");
  }
  return { status: statusOf(requireInode(context, directory.id)) };
}

/** An empty directory that was made by mkdir is an object too (gateway/s3/markers.ts). */
function isMarked({ isImplicit, hasMarker, loaded, childCount }: Inode): boolean {
  return isImplicit !== true && (hasMarker === true || (loaded && childCount === 0));
}

/**
 * Converts an inode of format 16, whose separate fields became the named states and the nested records
 * of format 17 (master/state/core/file-states.ts).
 */
import type { inode16 } from "./layouts-16.ts";
import { type Fields, layout, struct, structIfAny, variant } from "./records.ts";

type Inode16 = ReturnType<typeof inode16.read>;

const inode17 = layout(
  "id kind mode uid gid size nlink atime mtime ctime version mountId mountPoint childCount loaded",
  "removedIndex target lineage writeType persistedVersion extentCount content writeback unfinished",
  "location attributesOp rightsFromOp moveOp behindSinceMs lease holds link defaultRights rdev",
  "xattrCount acl xattrBytes cleared usage policies syncedAtMs compaction height holes movedAt",
  "hasLostNames movedIndex blockFileGc placement hasOtherObjects gatheredAtMs attributesPending",
  "listedTime createdAtMs lastParent properties unpublished conditional conflictIndex isImplicit",
  "hasMarker baseRights plainVersion overwrites multipart trash appends lastQuotas isRolledBack",
  "isContended leaseQueue hasCapabilities",
);
const source16 = layout("writeId fingerprint size shown named since holes lastHolders");
const source17 = layout("writeId fingerprint size since holes lastHolders");
const previousEnd =
  "generation extentCount tailFrom rights isWrittenBack isReadable flushedAt xattrNames";
const previous16 = layout("version size mtime form source", previousEnd);
const previous17 = layout("version size mtime content", previousEnd);
const draft16 = layout("session kind version isShared previous");
const pendingRestore16 = layout("keepsBytes previous xattrNames hasLaterWrites");

export function convertInode(old: Inode16, hasCapabilities: boolean): unknown {
  const { lineageId, part, producedVersion, readers, isHollow, contentHash, bucketVersion } = old;
  const spare = old.spareIn === undefined ? undefined : struct(old.spareIn, old.shownLink);
  return inode17.write({
    ...old,
    content: contentOf(old),
    writeback: writebackOf(old),
    unfinished: unfinishedOf(old),
    location: locationOf(old),
    lineage: structIfAny(
      ...[lineageId, part, producedVersion, readers, isHollow, contentHash, bucketVersion],
    ),
    multipart: multipartOf(old),
    trash: structIfAny(old.retained, old.trashedFile, spare),
    hasCapabilities: hasCapabilities || undefined,
  });
}

function contentOf(old: Fields<"form" | "source" | "oldObject" | "former">): unknown {
  if (old.source === undefined) return variant("cached", old.oldObject, old.former);
  const { shown, named, ...rest } = source16.read(old.source);
  const source = source17.write(rest);
  if (old.form === "source") return variant("object", source);
  if (shown !== undefined) return variant("overlay", source, shown, old.former);
  return variant("spliced", source, named, old.former);
}

function writebackOf({ persistence, persistOp }: Inode16): unknown {
  if (persistence === "persisted") return variant("persisted", persistOp);
  if (persistOp === undefined) return variant("unqueued");
  return variant(persistence === "pending" ? "queued" : "failed", persistOp);
}

function unfinishedOf({ draft, pendingRestore }: Inode16): unknown {
  if (draft !== undefined) {
    const { kind, session, version, isShared, previous } = draft16.read(draft);
    return variant(kind as string, session, version, isShared, convertPrevious(previous));
  }
  if (pendingRestore === undefined) return undefined;
  const { keepsBytes, previous, xattrNames, hasLaterWrites } =
    pendingRestore16.read(pendingRestore);
  return variant("reverting", keepsBytes, convertPrevious(previous), xattrNames, hasLaterWrites);
}

function convertPrevious(previous: unknown): unknown {
  if (previous === undefined) return undefined;
  const old = previous16.read(previous);
  return previous17.write({ ...old, content: contentOf(old) });
}

/** Several of these fields can be set. The one of the object's latest move comes first. */
function locationOf({ hiddenPath, aside, leftAt, removeOp, heir }: Inode16): unknown {
  if (hiddenPath !== undefined) return variant("detached", hiddenPath);
  if (aside !== undefined) return variant("unlinked", aside);
  if (leftAt !== undefined) return ["left", leftAt];
  if (removeOp !== undefined) return variant("removing", removeOp);
  return heir === undefined ? undefined : variant("inherited", heir);
}

function multipartOf({ upload, partOf }: Inode16): unknown {
  if (partOf !== undefined) return ["part", partOf];
  return upload === undefined ? undefined : variant("whole", upload);
}

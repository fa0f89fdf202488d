/** The records of format 16 that one step writes and the next one reads. */
import { layout } from "./records.ts";

/** The fields with which an inode begins in format 15 too. */
export const inodeStart = [
  "id kind mode uid gid size nlink atime mtime ctime version mountId mountPoint childCount loaded",
  "removedIndex target lineageId writeType persistence persistedVersion persistOp source form",
  "extentCount lease holds link rdev xattrCount acl xattrBytes cleared usage policies removeOp aside",
  "syncedAtMs compaction height attributesOp holes producedVersion readers isHollow movedAt",
  "hasLostNames former movedIndex blockFileGc placement hasOtherObjects gatheredAtMs",
  "attributesPending listedTime draft oldObject createdAtMs pendingRestore lastParent properties",
  "unpublished conditional conflictIndex part hiddenPath isImplicit hasMarker baseRights",
  "rightsFromOp plainVersion overwrites",
] as const;

export const inode16 = layout(
  ...inodeStart,
  "upload partOf retained contentHash heir leftAt trashedFile spareIn shownLink appends lastQuotas",
  "isRolledBack moveOp isContended bucketVersion",
);

/** Format 15 has the same fields. */
export const lineage16 = layout(
  "inputs outputs job owner state running committed attempts failures expansion name replaces",
  "replacedBy isSuperseded diverged origin places hidden staged unrecordedCode history",
);

export const writebackOp16 = layout(
  "id mountId action directories tombstone moves queuedMs failed arrival tombstoneChain",
  "arrivalChain precedesReplacement replacements isOutdated isConditional mergeable revision",
  "formerPaths isObserved formerId takesAttributes grants revokes hides forVersion",
);

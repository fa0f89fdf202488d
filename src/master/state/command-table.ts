/**
 * One descriptor per command: its handler, who may send it, the inodes and entries that it
 * addresses, whether quotas limit it, and the key ranges that it scans (command-descriptor.ts).
 */
import { maxLineageFiles } from "../../rpc/protocol/lineage/job-validation.ts";
import { type InodeId, rootInodeId } from "../../lib/ids.ts";
import type { Done } from "../../rpc/protocol/command-result.ts";
import type { Command, CommandOf, ResultOf } from "../../rpc/protocol/commands.ts";
import { handOverObject } from "./writeback/handover.ts";
import { ufsAttempt } from "./writeback/base-versions.ts";
import { dismissConflicts, ufsConflict } from "./conflicts/conflicts.ts";
import * as content from "./commands/content/writes.ts";
import { createFile } from "./commands/content/create-file.ts";
import { releaseInodes, reserveInodes } from "./sessions/reservations.ts";
import { clearExtentsStep } from "./extents/truncation.ts";
import { compactContent, endCompaction, startCompaction } from "./extents/compaction.ts";
import { endBlockFileGc, moveExtents, startBlockFileGc } from "./extents/block-file-gc.ts";
import { lowerHeight } from "./namespace/heights.ts";
import { publish } from "./commands/writeback/publish.ts";
import { endDraft } from "./content/drafts.ts";
import { forgetAbandonedWrites } from "./cluster/abandoned-writes.ts";
import { endLeaseWait } from "./content/lease-queue.ts";
import { fenceLease } from "./content/leases.ts";
import {
  delegateLocks,
  endLockWait,
  lock,
  passLockWaiters,
  recallLocks,
  returnLocks,
  unlock,
} from "./content/locks.ts";
import { dropInputs, expandInputs } from "./lineage/input-commands.ts";
import { dropAttempts, keepCheckpoint } from "./lineage/kept-attempts.ts";
import { recordHashes } from "./lineage/input-hashes.ts";
import { deleteDataPolicy, runDataPolicy, setDataPolicy } from "./tree-ops/data-policies.ts";
import * as attempts from "./commands/lineage/attempts.ts";
import { configureLineage, deleteLineage, recordLineage } from "./commands/lineage/jobs.ts";
import { archiveRun, expireRun, tagRun } from "./commands/lineage/history.ts";
import { inheritOutputRights } from "./commands/lineage/output-rights.ts";
import { stepOutputs } from "./lineage/output-work.ts";
import { fillOutputs, stageOutputs } from "./commands/lineage/staging.ts";
import { loadPage, reserveLookupIds } from "./commands/namespace/load.ts";
import { abortUpload, putPart, reapUpload, startUpload } from "./commands/multipart/uploads.ts";
import { createOrJoin, joinParts } from "./commands/multipart/join.ts";
import * as mounts from "./commands/mounts.ts";
import { recordDisks } from "./mounts/disks.ts";
import { expireMount } from "./mounts/sync-interval.ts";
import { link, rename } from "./commands/namespace/entries.ts";
import { setAttributes } from "./commands/namespace/attributes.ts";
import { recordCtimes } from "./writeback/ctime-records.ts";
import { markPrefixes } from "./writeback/markers.ts";
import {
  putMarker,
  rmdirAndPrune,
  unlinkAndPrune,
} from "./commands/namespace/implicit-directories.ts";
import { loadAttributes } from "./writeback/pending-attributes.ts";
import { edgeOf, inodeOf, mountOf } from "./core/queries.ts";
import { reapGarbage, reapRemoved } from "./commands/removal/reap.ts";
import { closeSession, openSession, resumeSession, touchSessions } from "./commands/sessions.ts";
import { cancelTreeOp, startDataJob, startTreeOp, stepTreeOp } from "./commands/tree-ops.ts";
import { restoreClaims, startRestore, stepRestore } from "./commands/restore/restores.ts";
import { deleteTree } from "./commands/removal/trees.ts";
import { deferMarker } from "./commands/writeback/defer-marker.ts";
import * as writeback from "./commands/writeback/completion.ts";
import { clearPathPolicy, setPathPolicy } from "./commands/policies.ts";
import { expire, setTtlClock } from "./commands/ttl.ts";
import { touchAtimes } from "./namespace/times.ts";
import * as workers from "./commands/workers.ts";
import {
  addLogin,
  addToken,
  addUser,
  removeUser,
  revokeAllTokens,
  revokeToken,
  updateLogin,
} from "./access/users.ts";
import { removeXattr, setXattr } from "./commands/namespace/xattrs.ts";
import { finishStaging, forgetStaging, startStaging } from "./writeback/staging.ts";
import { readClaims, treeClaims } from "./directory-leases/claims.ts";
import {
  acquireDirectories,
  endDirectoryLeases,
  grantDirectory,
  leaseCreated,
  movesDirectory,
  overflowingClaims,
  recallDirectories,
  recallMoved,
  recallRedeclared,
  releaseDirectories,
  reservationClaims,
  revokeDirectories,
} from "./directory-leases/commands.ts";
import { setProperties } from "./writeback/properties.ts";
import { putMarkerConditionally } from "./commands/writeback/conditional-markers.ts";
import { unlinkConditionally } from "./commands/writeback/conditional-writes.ts";
import { type Check, describe, type Descriptor, type UfsChecks } from "./command-descriptor.ts";
import { admins, readers, type Roles, users, writers } from "./access/roles.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import { accessAclName, defaultAclName } from "../../rpc/inode-rules/acl.ts";
import type { PointReader } from "../metastore/types.ts";
import { scan, uploadedBy } from "./ranges.ts";
import type { Entry, Target } from "./core/targets.ts";
import { emptyTrash, expireTrash, restoreTrash } from "./commands/trash.ts";
import * as hosts from "./access/hosts.ts";
import { addRevocations, reseal } from "./access/revocations.ts";
import { recordVersions } from "./lineage/input-versions.ts";
import { raiseClusterVersion } from "./cluster/cluster-version.ts";
import { beginTerm } from "./cluster/history.ts";
import {
  addIndexPart,
  dropGeneration,
  failIndexBuild,
  markIndexDamaged,
  nameGeneration,
  syncDataSet,
} from "./mounts/generations.ts";
import { closeGeneration, rollBackDataSet } from "./mounts/rollback.ts";
import { dropHiddenEntries } from "./commands/removal/hidden-entries.ts";

type Kind = Command["kind"];
type Table<Kinds extends Kind> = { readonly [K in Kinds]: Descriptor<CommandOf<K>, ResultOf<K>> };

const inodeField = ({ inode }: { readonly inode: InodeId }) => inode;
const inode = (command: { readonly inode: InodeId }) => [command.inode];
const directory = (command: { readonly directory: InodeId }) => [command.directory];
const entry = (command: Entry) => [command];
const inodeAndEntry = (command: Entry & { readonly inode: InodeId }) => [command.inode, command];
const listedEntry = (command: Entry): Entry[] => [{ ...command, contents: "listed" }];
const removedEntry = (command: Entry): Entry[] => [{ ...command, contents: "removed" }];
const namesIn = (command: { readonly directory: InodeId; readonly names: readonly string[] }) =>
  command.names.map((name) => ({ parent: command.directory, name }));

function renamed(command: CommandOf<"rename">): Entry[] {
  // Replacing a directory requires it to be empty. An exchange has no such requirement.
  const contents = command.exchange === true ? "removed" : "listed";
  return [
    { parent: command.sourceParent, name: command.sourceName, contents: "moved" },
    { parent: command.targetParent, name: command.targetName, contents },
  ];
}

/**
 * A deferred change has already succeeded for its program, on a listing that was fresh then. A check
 * that found an outside change would wait for the client's lease, which waits for this very command.
 */
function isDeferred({ seenAt }: CommandOf<"link" | "rename">): boolean {
  return seenAt !== undefined;
}

function outputsOf({ outputs }: CommandOf<"recordLineage">): Entry[] {
  return outputs.slice(0, maxLineageFiles).map(({ parent, name, kind }) => {
    return { parent, name, contents: kind === "directory" ? "listed" : undefined };
  });
}

function listed({ directory: parent, entries, missing = [] }: CommandOf<"loadPage">): Target[] {
  return [parent, ...[...entries, ...missing].map(({ name }) => ({ parent, name }))];
}

const pruned = (command: CommandOf<"unlinkConditionally">) =>
  inodeAndEntry({ ...command, prune: true });
const uploadDirectories = (upload: CommandOf<"startUpload">) => [
  upload.directory,
  upload.targetParent,
];
const inputFiles = ({ files }: CommandOf<"expandInputs" | "recordVersions">) =>
  files.map(inodeField);
const loaded = ({ inodes }: CommandOf<"loadAttributes">) => inodes.map(inodeField);
const prefixes = ({ inodes }: CommandOf<"markPrefixes">) => inodes;
const heirs = ({ entries }: CommandOf<"inheritOutputRights">) => entries.map(inodeField);

const restoredPlaces = ({ from, to }: CommandOf<"startRestore">) => [from, to?.parent ?? from];

const leaseRoles = ({ mode }: { readonly mode: string }) => (mode === "shared" ? readers : writers);
const lockRoles = ({ isExclusive }: CommandOf<"lock">) => (isExclusive ? writers : readers);

/** Only gives up what its session holds. Refusing it would leave garbage behind. */
const cleanup = { skips: ["budget"] } as const;
/** Gives up a lock or an open file, even if the caller has since lost access to it. */
const releasing = { skips: ["budget", "visibility", "leases", "reservations"] } as const;
/** A conditional write that has reserved the file does not hold up its locks. */
const locking = { skips: ["reservations"] } as const;
const usesContent = { content: inodeField };
const createsName = { revalidates: (check: UfsChecks, link: Entry) => check.name(link) };
const changesXattr = {
  attributes: ({ inode, name }: CommandOf<"setXattr" | "removeXattr">) => {
    return { inode, isAcl: name === accessAclName || name === defaultAclName };
  },
};
const walksTree = {
  claims: (reader: PointReader, root: { readonly inode: InodeId }) =>
    treeClaims(inodeOf(reader, root.inode), "exclusive"),
};

const clientTable: Table<ClientCommand["kind"]> = {
  // Namespace
  create: describe(createOrJoin, writers, entry, "quota", "noScan", {
    revalidates(check, command, reader) {
      // The name that an unnamed file will get is checked by `observeNames`.
      if ((command.reserved ?? command.unnamed) !== undefined) return;
      const exists = edgeOf(reader, command.parent, command.name) !== undefined;
      if (exists ? command.exclusive : command.keepsContent !== true) check.expiredName(command);
      else if (command.keepsContent === true) check.content(command);
      else check.name(command);
    },
    updatesLeases: leaseCreated,
  }),
  createFile: describe(createFile, writers, entry, "quota", "noScan", {
    addsExtents: (plan, { reserved }) => plan.created(reserved.inode),
  }),
  publish: describe(publish, writers, inodeAndEntry, "quota", "noScan", {
    revalidates(check, command) {
      if (command.below?.[0] !== undefined) check.name(command);
    },
    claims: reservationClaims,
  }),
  putMarker: describe(putMarker, writers, entry, "quota", "noScan", createsName),
  putMarkerConditionally: describe(
    putMarkerConditionally,
    writers,
    inodeAndEntry,
    "quota",
    "noScan",
    {
      ...createsName,
      claims: reservationClaims,
    },
  ),
  link: describe(link, writers, inodeAndEntry, "quota", "noScan", {
    revalidates(check, command) {
      if (!isDeferred(command)) check.expiredName(command);
    },
  }),
  unlink: describe(unlinkAndPrune, writers, entry, "noQuota", "noScan"),
  unlinkConditionally: describe(unlinkConditionally, writers, pruned, "noQuota", "noScan"),
  rmdir: describe(rmdirAndPrune, writers, listedEntry, "noQuota", "noScan"),
  deleteTree: describe(deleteTree, writers, removedEntry, "noQuota", "noScan"),
  rename: describe(rename, writers, renamed, "quota", "noScan", {
    revalidates(check, command, reader) {
      if (!isDeferred(command)) for (const each of renamed(command)) check.expiredName(each);
      check.directory(edgeOf(reader, command.sourceParent, command.sourceName)?.child);
    },
    claims: overflowingClaims,
    affectsCreates: movesDirectory,
    updatesLeases: recallMoved,
  }),
  restoreTrash: describe(restoreTrash, users, entry, "quota", "noScan", {
    ...createsName,
    affectsCreates: (_, { status }) => status.kind === "directory",
  }),
  emptyTrash: describe(emptyTrash, users, "noInodes", "noQuota", "noScan"),
  lowerHeight: describe(lowerHeight, writers, directory, "noQuota", "noScan"),
  reserveInodes: describe(reserveInodes, writers, "noInodes", "noQuota", "noScan"),
  releaseInodes: describe(releaseInodes, writers, "noInodes", "noQuota", "noScan", cleanup),

  // Sessions and directory leases
  resumeSession: describe(resumeSession, readers, "selfChecked", "noQuota", scan.resume, cleanup),
  acquireDirectories: describe(acquireDirectories, leaseRoles, "selfChecked", "noQuota", "noScan"),
  releaseDirectories: describe(releaseDirectories, readers, "selfChecked", "noQuota", "noScan", {
    skips: ["budget"],
  }),

  // Attributes and policies
  setAttributes: describe(setAttributes, writers, inode, "noQuota", "noScan", {
    attributes: (command) => command,
  }),
  touchAtimes: describe(touchAtimes, readers, "selfChecked", "noQuota", "noScan"),
  setXattr: describe(setXattr, writers, inode, "noQuota", "noScan", {
    ...changesXattr,
    affectsCreates: ({ name }) => name === defaultAclName,
  }),
  removeXattr: describe(removeXattr, writers, inode, "noQuota", "noScan", changesXattr),
  setProperties: describe(setProperties, writers, inode, "noQuota", "noScan", {
    revalidates: (check, command) => check.file(command.inode),
  }),
  setPathPolicy: describe(setPathPolicy, users, inode, "noQuota", "noScan", {
    affectsCreates: () => true,
  }),
  clearPathPolicy: describe(clearPathPolicy, users, inode, "noQuota", "noScan"),
  setTtlClock: describe(setTtlClock, admins, "noInodes", "noQuota", "noScan"),

  // Content
  truncate: describe(content.truncate, writers, inode, "quota", scan.truncate, {
    content: inodeField,
  }),
  punch: describe(content.punch, writers, inode, "noQuota", scan.punch, { content: inodeField }),
  lease: describe(content.lease, writers, inode, "noQuota", "noScan", {
    revalidates(check, command) {
      // An append must continue from the latest content. Other writes are not checked here;
      // write-back reports a newer UFS version as a conflict.
      if (command.append === true) check.append(command.inode);
    },
  }),
  commit: describe(content.commit, writers, inode, "quota", scan.commit, usesContent),
  releaseLease: describe(content.releaseLease, writers, inode, "noQuota", "noScan", {
    skips: ["budget", "visibility", "leases"],
  }),
  endLeaseWait: describe(endLeaseWait, writers, inode, "noQuota", "noScan", releasing),
  endDraft: describe(endDraft, writers, inode, "noQuota", "noScan"),
  retain: describe(content.retain, readers, inode, "noQuota", "noScan", {
    skips: ["leases", "reservations"],
  }),
  release: describe(content.release, readers, inode, "noQuota", "noScan", releasing),
  persist: describe(content.persist, writers, inode, "noQuota", "noScan"),
  revert: describe(content.revert, admins, inode, "noQuota", scan.revert),
  lock: describe(lock, lockRoles, inode, "noQuota", "noScan", locking),
  unlock: describe(unlock, readers, inode, "noQuota", "noScan", releasing),
  endLockWait: describe(endLockWait, readers, inode, "noQuota", "noScan", releasing),
  delegateLocks: describe(delegateLocks, writers, inode, "noQuota", "noScan", locking),
  recallLocks: describe(recallLocks, readers, inode, "noQuota", "noScan", locking),
  returnLocks: describe(returnLocks, readers, inode, "noQuota", "noScan", releasing),

  // Multipart uploads. They are charged to quotas by their handlers.
  startUpload: describe(startUpload, writers, uploadDirectories, "noQuota", "noScan"),
  putPart: describe(putPart, writers, inode, "noQuota", "noScan"),
  joinParts: describe(joinParts, writers, inode, "noQuota", "noScan", {
    ...usesContent,
    addsExtents: (plan, command) => plan.extended(command.inode),
  }),
  abortUpload: describe(abortUpload, writers, "noInodes", "noQuota", "noScan"),

  // Background operations and lineage
  startTreeOp: describe(startTreeOp, users, inode, "noQuota", "noScan", walksTree),
  startDataJob: describe(startDataJob, users, inode, "noQuota", "noScan", walksTree),
  startRestore: describe(startRestore, users, restoredPlaces, "noQuota", "noScan", {
    claims: restoreClaims,
  }),
  cancelTreeOp: describe(cancelTreeOp, users, "noInodes", "noQuota", "noScan"),
  recordLineage: describe(recordLineage, users, outputsOf, "quota", "noScan", {
    revalidates: (check, command) => outputsOf(command).forEach((each) => check.name(each)),
  }),
  configureLineage: describe(configureLineage, users, "noInodes", "noQuota", "noScan"),
  tagRun: describe(tagRun, users, "noInodes", "noQuota", "noScan"),
  dropAttempts: describe(dropAttempts, users, "noInodes", "noQuota", "noScan"),
  deleteLineage: describe(deleteLineage, users, "noInodes", "noQuota", "noScan"),

  // Administration
  mount: describe(mounts.mount, admins, listedEntry, "quota", "noScan"),
  unmount: describe(mounts.unmount, admins, entry, "noQuota", "noScan"),
  updateMount: describe(mounts.updateMount, admins, "noInodes", "noQuota", scan.updateMount, {
    claims: (reader, _, { status }) => treeClaims(inodeOf(reader, status.inode), "all"),
    affectsCreates: () => true,
    updatesLeases: recallRedeclared,
  }),
  syncDataSet: describe(syncDataSet, admins, "noInodes", "noQuota", "noScan"),
  nameGeneration: describe(nameGeneration, admins, "noInodes", "noQuota", "noScan"),
  rollBackDataSet: describe(rollBackDataSet, admins, "noInodes", "noQuota", "noScan"),
  closeGeneration: describe(closeGeneration, admins, "noInodes", "noQuota", "noScan"),
  setDataPolicy: describe(setDataPolicy, admins, inode, "noQuota", "noScan"),
  deleteDataPolicy: describe(deleteDataPolicy, admins, "noInodes", "noQuota", "noScan"),
  runDataPolicy: describe(runDataPolicy, admins, "noInodes", "noQuota", "noScan"),
  retryWriteback: describe(writeback.retryWriteback, admins, "noInodes", "noQuota", "noScan"),
  discardWriteback: describe(writeback.discardWriteback, admins, "noInodes", "noQuota", "noScan"),
  dismissConflicts: describe(dismissConflicts, admins, "noInodes", "noQuota", "noScan"),
  drainWorker: describe(workers.drainWorker, admins, "noInodes", "noQuota", "noScan"),
  forgetWorker: describe(workers.forgetWorker, admins, "noInodes", "noQuota", "noScan"),
  addUser: describe(addUser, admins, "noInodes", "noQuota", "noScan"),
  removeUser: describe(removeUser, admins, "noInodes", "noQuota", "noScan"),
  revokeToken: describe(revokeToken, admins, "noInodes", "noQuota", "noScan"),
};

const leaderTable: Table<Exclude<Kind, ClientCommand["kind"]>> = {
  // Cluster, sessions and directory leases
  addRevocations: describe(addRevocations, "leader", "noInodes", "noQuota", "noScan"),
  addJoinToken: describe(hosts.addJoinToken, "leader", "noInodes", "noQuota", "noScan"),
  revokeJoinTokens: describe(hosts.revokeJoinTokens, "leader", "noInodes", "noQuota", "noScan"),
  addHostKeys: describe(hosts.addHostKeys, "leader", "noInodes", "noQuota", "noScan"),
  setHostRevision: describe(hosts.setHostRevision, "leader", "noInodes", "noQuota", "noScan"),
  removeHost: describe(hosts.removeHost, "leader", "noInodes", "noQuota", "noScan"),
  reseal: describe(reseal, "leader", "noInodes", "noQuota", "noScan"),
  bootstrap: describe(mounts.bootstrap, "leader", "noInodes", "noQuota", "noScan"),
  beginTerm: describe(beginTerm, "leader", "noInodes", "noQuota", "noScan"),
  raiseClusterVersion: describe(raiseClusterVersion, "leader", "noInodes", "noQuota", "noScan"),
  markRestored: describe(mounts.markRestored, "leader", "noInodes", "noQuota", "noScan", {
    claims: (reader) => treeClaims(inodeOf(reader, rootInodeId), "all"),
  }),
  addLogin: describe(addLogin, "leader", "noInodes", "noQuota", "noScan"),
  revokeAllTokens: describe(revokeAllTokens, "leader", "noInodes", "noQuota", "noScan"),
  updateLogin: describe(updateLogin, "leader", "noInodes", "noQuota", "noScan"),
  addToken: describe(addToken, "leader", "noInodes", "noQuota", "noScan"),
  // It replaces a command in a client's request, but no client may send it.
  refuseCommand: describe(mounts.refuseCommand, [], "noInodes", "noQuota", "noScan"),
  openSession: describe(openSession, "leader", "noInodes", "noQuota", "noScan"),
  touchSessions: describe(touchSessions, "leader", "noInodes", "noQuota", "noScan"),
  closeSession: describe(closeSession, "leader", "noInodes", "noQuota", scan.closeSession),
  grantDirectory: describe(grantDirectory, "leader", directory, "noQuota", "noScan"),
  recallDirectories: describe(recallDirectories, "leader", "selfChecked", "noQuota", "noScan"),
  revokeDirectories: describe(revokeDirectories, "leader", "selfChecked", "noQuota", "noScan"),
  endDirectoryLeases: describe(endDirectoryLeases, "leader", "noInodes", "noQuota", "noScan"),
  passLockWaiters: describe(passLockWaiters, "leader", inode, "noQuota", "noScan", releasing),
  fenceLease: describe(fenceLease, "leader", inode, "noQuota", "noScan"),
  forgetAbandonedWrites: describe(forgetAbandonedWrites, "leader", "noInodes", "noQuota", "noScan"),

  // Workers
  registerWorker: describe(workers.registerWorker, "leader", "noInodes", "noQuota", "noScan"),
  workerSuspect: describe(workers.workerSuspect, "leader", "noInodes", "noQuota", "noScan"),
  workerLost: describe(workers.workerLost, "leader", "noInodes", "noQuota", "noScan"),
  holderGone: describe(workers.holderGone, "leader", "selfChecked", "noQuota", "noScan"),
  addHolder: describe(workers.addHolder, "leader", "selfChecked", "noQuota", "noScan"),
  setLastHolders: describe(workers.setLastHolders, "leader", inode, "noQuota", "noScan"),

  // UFS
  startStaging: describe(startStaging, "leader", inode, "noQuota", "noScan"),
  finishStaging: describe(finishStaging, "leader", inode, "noQuota", "noScan"),
  forgetStaging: describe(forgetStaging, "leader", inode, "noQuota", "noScan"),
  loadPage: describe(loadPage, "leader", listed, "noQuota", "noScan"),
  reserveLookupIds: describe(reserveLookupIds, "leader", "noInodes", "noQuota", "noScan"),
  loadAttributes: describe(loadAttributes, "leader", loaded, "noQuota", "noScan"),
  markPrefixes: describe(markPrefixes, "leader", prefixes, "noQuota", "noScan"),
  addIndexPart: describe(addIndexPart, "leader", "noInodes", "noQuota", "noScan"),
  failIndexBuild: describe(failIndexBuild, "leader", "noInodes", "noQuota", "noScan"),
  markIndexDamaged: describe(markIndexDamaged, "leader", "noInodes", "noQuota", "noScan"),
  dropGeneration: describe(dropGeneration, "leader", "noInodes", "noQuota", "noScan"),
  dropHiddenEntries: describe(dropHiddenEntries, "leader", "noInodes", "noQuota", "noScan"),
  recordCtimes: describe(recordCtimes, "leader", "noInodes", "noQuota", "noScan"),
  recordDisks: describe(recordDisks, "leader", "noInodes", "noQuota", "noScan"),
  expireMount: describe(expireMount, "leader", "noInodes", "noQuota", "noScan", {
    claims: (reader, { mount }) => {
      const root = mountOf(reader, mount)?.root;
      return treeClaims(root && inodeOf(reader, root), "all");
    },
  }),
  ufsAttempt: describe(ufsAttempt, "leader", "noInodes", "noQuota", "noScan"),
  ufsDone: describe(writeback.ufsDone, "leader", "noInodes", "noQuota", scan.ufsDone, {
    content: uploadedBy,
  }),
  ufsConflict: describe(ufsConflict, "leader", "noInodes", "noQuota", "noScan"),
  ufsFailed: describe(writeback.ufsFailed, "leader", "noInodes", "noQuota", "noScan"),
  deferMarker: describe(deferMarker, "leader", "noInodes", "noQuota", "noScan"),
  handOverObject: describe(handOverObject, "leader", "noInodes", "noQuota", "noScan"),
  filesRemoved: describe(writeback.filesRemoved, "leader", "noInodes", "noQuota", "noScan"),

  // Lineage
  expandInputs: describe(expandInputs, "leader", inputFiles, "noQuota", "noScan"),
  dropInputs: describe(dropInputs, "leader", "noInodes", "noQuota", "noScan"),
  recordVersions: describe(recordVersions, "leader", inputFiles, "noQuota", "noScan"),
  recordHashes: describe(recordHashes, "leader", "selfChecked", "noQuota", "noScan"),
  startAttempt: describe(attempts.startAttempt, "leader", "noInodes", "noQuota", "noScan"),
  stageOutputs: describe(stageOutputs, "leader", "noInodes", "noQuota", "noScan"),
  fillOutputs: describe(fillOutputs, "leader", "selfChecked", "noQuota", scan.fillOutputs),
  acceptOutputs: describe(attempts.acceptOutputs, "leader", "selfChecked", "quota", "noScan"),
  stepOutputs: describe(stepOutputs, "leader", "selfChecked", "noQuota", "noScan"),
  inheritOutputRights: describe(inheritOutputRights, "leader", heirs, "noQuota", "noScan"),
  commitAttempt: describe(
    attempts.commitAttempt,
    "leader",
    "selfChecked",
    "quota",
    scan.commitAttempt,
  ),
  keepCheckpoint: describe(keepCheckpoint, "leader", "noInodes", "noQuota", "noScan"),
  failAttempt: describe(attempts.failAttempt, "leader", "noInodes", "noQuota", "noScan"),
  expireRun: describe(expireRun, "leader", "noInodes", "noQuota", "noScan"),
  archiveRun: describe(archiveRun, "leader", "noInodes", "noQuota", "noScan"),
  resetLineage: describe(attempts.resetLineage, "leader", "noInodes", "noQuota", "noScan"),

  // Background
  reapGarbage: describe(reapGarbage, "leader", "selfChecked", "noQuota", scan.reapGarbage),
  reapRemoved: describe(reapRemoved, "leader", namesIn, "noQuota", "noScan"),
  reapUpload: describe(reapUpload, "leader", "noInodes", "noQuota", "noScan"),
  expire: describe(expire, "leader", namesIn, "noQuota", "noScan"),
  expireTrash: describe(expireTrash, "leader", "noInodes", "noQuota", "noScan"),
  stepTreeOp: describe(stepTreeOp, "leader", namesIn, "noQuota", "noScan"),
  stepRestore: describe(stepRestore, "leader", "selfChecked", "noQuota", "noScan", {
    claims: (reader, _, { inode: read }) => readClaims(reader, read ? [read] : []),
  }),
  clearExtents: describe(
    clearExtentsStep,
    "leader",
    inode,
    "noQuota",
    scan.clearExtents,
    usesContent,
  ),
  startCompaction: describe(startCompaction, "leader", inode, "noQuota", "noScan"),
  compactContent: describe(compactContent, "leader", inode, "noQuota", scan.compact, usesContent),
  endCompaction: describe(endCompaction, "leader", inode, "noQuota", "noScan"),
  startBlockFileGc: describe(startBlockFileGc, "leader", inode, "noQuota", "noScan"),
  moveExtents: describe(moveExtents, "leader", inode, "noQuota", "noScan"),
  endBlockFileGc: describe(endBlockFileGc, "leader", inode, "noQuota", "noScan"),
};

const table = { ...clientTable, ...leaderTable };

/** Returns the descriptor of a command. Pass only that command and its result to its functions. */
export function descriptorOf({ kind }: Command): Descriptor<Command, Done> {
  return table[kind] as unknown as Descriptor<Command, Done>;
}

export function rolesOfCommand(command: Command): Roles {
  const { roles } = descriptorOf(command);
  return roles === "leader" ? [] : typeof roles === "function" ? roles(command) : roles;
}

/** Returns the command's targets, or none if it skips `check`. */
export function targetsOf(command: Command, check?: Check): readonly Target[] {
  const { targets, skips } = descriptorOf(command);
  return check !== undefined && skips?.includes(check) === true ? [] : targets(command);
}

export function entriesOf(command: Command): Entry[] {
  return targetsOf(command).filter((target) => typeof target !== "number");
}

/** Returns the file whose extents a command uses, if any. */
export function contentOf(command: Command, reader: PointReader): InodeId | undefined {
  return descriptorOf(command).content?.(command, reader);
}

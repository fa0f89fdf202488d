/** Checks the state's invariants by scanning all keys. */
import assert from "node:assert/strict";
import { type InodeId, rootInodeId, type WriteId } from "../../../src/lib/ids.ts";
import { decode } from "../../../src/lib/codec/schema.ts";
import { depthOfName, maxMovedDepth } from "../../../src/master/state/context/depths.ts";
import { decodeExtent } from "../../../src/master/state/extents/extent-rows.ts";
import {
  allExtents,
  clearingKey,
  clearingOfKey,
  arrivalKey,
  compactKey,
  blockFileKey,
  blockFileRange,
  treeKey,
  edgeKey,
  extentRange,
  garbageKey,
  inodeAtEnd,
  holderIndexKey,
  leaseKey,
  lockerKey,
  nameOfEdge,
  nameOfXattr,
  parentKey,
  readingKey,
  recallKey,
  retainedKey,
  underReplicatedKey,
  tombstoneKey,
  syncIntervalsKey,
  writebackOpRange,
  wholeInode,
  writeIdOfBlockFile,
  xattrRange,
} from "../../../src/master/state/core/keys.ts";
import * as model from "../../../src/master/state/core/model.ts";
import * as sessionModel from "../../../src/master/state/core/records/sessions.ts";
import * as lineageModel from "../../../src/master/state/core/records/lineage.ts";
import * as writebackModel from "../../../src/master/state/core/records/writeback.ts";
import {
  aclOf,
  defaultAclOf,
  primaryLinkOf,
  inodeCount,
  inodeOf,
  linksOf,
  mountsOf,
} from "../../../src/master/state/core/queries.ts";
import {
  referencedSourceId,
  writerLeaseOf,
} from "../../../src/master/state/core/block-file-queries.ts";
import {
  accessAclName,
  validateAcl,
  aclOfMode,
  defaultAclName,
  isEquivalentToMode,
  modeOfAcl,
} from "../../../src/rpc/inode-rules/acl.ts";
import { isHeld, firstConflictingLock } from "../../../src/rpc/inode-rules/locks.ts";
import { uploadPart } from "../../../src/rpc/protocol/multipart.ts";
import { maxHeld } from "../../../src/master/state/content/locks.ts";
import { maxXattrBytes, maxXattrs, xattrBytesOf } from "../../../src/rpc/inode-rules/xattr.ts";
import { accumulate, noUsage, type Sum, weightOf } from "../../../src/master/state/core/usage.ts";
import {
  bitsOf,
  countsOf,
  type PolicyCounts,
} from "../../../src/master/state/core/path-policies.ts";
import { pathPolicy } from "../../../src/rpc/protocol/path-policy.ts";
import { ownPolicy } from "../../../src/master/state/core/path-policies.ts";
import type { InspectableState } from "./inspectable-state.ts";
import { checkRows } from "../../support/check-rows.ts";
import { upload, uploadOf } from "../../../src/master/state/multipart/rows.ts";
import {
  draftOf,
  persistenceOf,
  sourceOf,
  uploadOpOf,
} from "../../../src/master/state/core/file-states.ts";

export function checkInvariants(state: InspectableState): void {
  const inodes = state.entries("inode/").map(([key, value]) => decode(model.inode, value, key));
  assert.equal(inodeCount(state), inodes.length, "the count of inodes is wrong");
  checkNames(state, inodes);
  checkUsage(state, inodes);
  checkDepths(state, inodes);
  checkPolicies(state, inodes);
  const garbage = garbageIn(state);
  const references = referencesIn(state, inodes);
  for (const inode of inodes) checkInode(state, inode, { garbage, references });
  checkXattrs(state, inodes);
  checkOwners(state, inodes);
  checkSyncing(state, inodes);
  const ops = new Map<number, writebackModel.WritebackOp>();
  for (const mount of mountsOf(state)) {
    const queued = state.entries(writebackOpRange(mount.id).from);
    assert.equal(queued.length, mount.pendingOps, "pendingOps is wrong");
    const root = inodeOf(state, mount.root);
    assert.ok(root?.mountPoint === true && root.mountId === mount.id, "a mount without its root");
    if (mount.sharedMode !== undefined) {
      const others = (aclOf(state, root) ?? aclOfMode(root.mode)).filter(
        ({ tag, id }) =>
          tag === "group" || tag === "groupObj" || (tag === "user" && id !== mount.owner?.uid),
      );
      const granted = others.reduce((bits, { permissions }) => bits | (permissions << 3), 0o7);
      assert.equal(root.mode & granted, 0, "others may enter a mount that is not shared");
    }
    for (const [key, value] of queued) {
      const op = decode(writebackModel.writebackOp, value, key);
      ops.set(op.id, op);
    }
  }
  checkWriteback(inodes, ops);
  checkPendingNames(state, ops.values());
  checkAsFsckDoes(state);
}

/** Checks write-back operations and the records that depend on them. */
function checkWriteback(
  inodes: readonly model.Inode[],
  ops: ReadonlyMap<number, writebackModel.WritebackOp>,
): void {
  for (const inode of inodes) {
    if (inode.location?.kind === "unlinked")
      assert.equal(inode.nlink, 0, "a file with a name has an unlinked object");
    if (inode.location?.kind === "removing") {
      assert.equal(inode.nlink, 0, "the object of a file with a name is removed");
      const action = ops.get(inode.location.op)?.action;
      const removed = action && "replaces" in action ? action.replaces : undefined;
      const taken = action?.kind === "delete" ? action.inode : removed;
      assert.equal(taken, inode.id, "nothing removes the object of a file without a name");
    }
    if (inode.attributesOp !== undefined) {
      const { action, failed } = ops.get(inode.attributesOp) ?? assert.fail("nothing changes it");
      const isIts = action.kind === "setAttributes" && action.inode === inode.id;
      assert.ok(isIts && failed === undefined, "attributes of its object are not being changed");
    }
    const op = uploadOpOf(inode);
    const latest = op && ops.get(op);
    if (op !== undefined && inode.nlink > 0) {
      assert.ok(latest, "nothing persists what is to be persisted");
    }
    if (latest?.failed !== undefined && inode.nlink > 0 && inode.kind === "file") {
      assert.notEqual(
        persistenceOf[inode.writeback.kind],
        "persisted",
        "what was given up counts as persisted",
      );
    }
  }
}

/** Runs the fsck checks on the state. */
function checkAsFsckDoes(state: InspectableState): void {
  const found = checkRows(state.all(), { index: state.appliedIndex + 1, buckets: 16 });
  const damage = found.filter(({ check }) => check !== "lost");
  assert.deepEqual(damage, [], "the checker has findings");
}

/** Checks that a name is marked pending exactly while write-back is creating or removing it. */
function checkPendingNames(
  state: InspectableState,
  ops: Iterable<writebackModel.WritebackOp>,
): void {
  const last = new Map<string, number>();
  for (const { id, tombstone, arrival } of ops) {
    if (tombstone !== undefined) last.set(tombstoneKey(tombstone.directory, tombstone.name), id);
    if (arrival !== undefined) last.set(arrivalKey(arrival.directory, arrival.name), id);
  }
  const rows = [...state.entries("tombstone/"), ...state.entries("arrival/")];
  const found = rows.map(([key, value]) => [key, decode(model.storedId, value, key)] as const);
  const wanted = [...last].sort();
  assert.deepEqual(found.sort(), wanted, "the names of pending side effects are others");
}

function checkSyncing(state: InspectableState, inodes: readonly model.Inode[]): void {
  for (const inode of inodes) {
    if (inode.kind !== "directory") assert.equal(inode.syncedAtMs, undefined);
    const interval = ownPolicy(state, inode)?.syncIntervalMs;
    if (interval !== undefined) assert.ok(state.get(syncIntervalsKey), "nobody would look");
  }
}

function checkNames(state: InspectableState, inodes: readonly model.Inode[]): void {
  const children = new Map<InodeId, number>();
  const directories = new Map<InodeId, number>();
  let edges = 0;
  for (const [key, value] of state.entries("edge/")) {
    const { child, kind } = decode(model.edge, value, key);
    const name = nameOfEdge(key);
    const link = linksOf(state, child).find(
      (each) => edgeKey(each.parent, each.name) === key && each.name === name,
    );
    assert.ok(link, `inode ${String(child)} does not know its name "${name}"`);
    assert.equal(inodeOf(state, child)?.kind, kind);
    children.set(link.parent, (children.get(link.parent) ?? 0) + 1);
    if (kind === "directory") {
      directories.set(link.parent, (directories.get(link.parent) ?? 0) + 1);
    }
    edges++;
  }
  let links = 0;
  const hidden = [
    ...mountsOf(state).flatMap(({ covered, kept }) => [covered, kept]),
    ...state
      .entries("lineage/")
      .map(([key, value]) => decode(lineageModel.lineage, value, key).hidden),
  ];
  for (const inode of inodes) {
    const own = linksOf(state, inode.id).length;
    links += own;
    if (inode.link !== undefined) {
      assert.equal(state.get(parentKey(inode.id)), undefined, "links are in two places");
    }
    if (inode.kind === "directory") {
      assert.equal(inode.childCount, children.get(inode.id) ?? 0, "childCount is wrong");
      const isGone = own === 0 && inode.id !== rootInodeId && inode.id !== model.removedInodeId;
      const isHidden = hidden.includes(inode.id);
      const wanted = isGone && !isHidden ? 0 : 2 + (directories.get(inode.id) ?? 0);
      assert.equal(inode.nlink, wanted, "nlink is wrong");
    } else {
      assert.equal(inode.nlink, own, "nlink is wrong");
    }
  }
  assert.equal(edges, links, "names and links differ");
  const known = new Set(inodes.map((inode) => parentKey(inode.id)));
  for (const [key] of state.entries("parent/")) assert.ok(known.has(key), "links of nobody");
}

/** Checks the depth limit, and that each recorded height is an upper bound. */
function checkDepths(state: InspectableState, inodes: readonly model.Inode[]): void {
  for (const { id, kind } of inodes) {
    if (kind !== "directory") continue;
    let depth = 0;
    for (
      let up = primaryLinkOf(state, id);
      up !== undefined;
      up = primaryLinkOf(state, up.parent)
    ) {
      depth += depthOfName(up.name);
      const { height = 0 } = inodeOf(state, up.parent)!;
      assert.ok(
        height >= depth,
        `inode ${String(up.parent)} does not know how deep ${String(id)} is`,
      );
      if (up.parent === rootInodeId) assert.ok(depth <= maxMovedDepth, "a directory is too deep");
    }
  }
}

/** Checks directory totals against a full recount. */
function checkUsage(state: InspectableState, inodes: readonly model.Inode[]): void {
  const totals = new Map<InodeId, Sum>();
  for (const inode of inodes) {
    let at = primaryLinkOf(state, inode.id)?.parent;
    while (at !== undefined) {
      const total = totals.get(at) ?? { ...noUsage };
      totals.set(at, total);
      accumulate(total, weightOf(inode), 1);
      at = primaryLinkOf(state, at)?.parent;
    }
  }
  for (const { id, usage } of inodes) {
    assert.deepEqual(usage, totals.get(id), `the usage of inode ${String(id)} is wrong`);
  }
}

/** Checks that policy rows match their inodes and the policy count. */
function checkPolicies(state: InspectableState, inodes: readonly model.Inode[]): void {
  const tree = state.read(model.tree, treeKey);
  const counts = { ...countsOf(undefined) };
  for (const [key, value] of state.entries("policy/")) {
    const policy = decode(pathPolicy, value, key);
    const inode = inodeOf(state, inodeAtEnd(key));
    assert.ok(inode, "a policy of nobody");
    assert.equal(inode.policies, bitsOf(policy), "an inode does not know its policy");
    for (const name of Object.keys(counts) as (keyof PolicyCounts)[]) {
      counts[name] += countsOf(policy)[name];
    }
  }
  const known = inodes.filter(({ policies }) => policies !== undefined).length;
  assert.equal(known, state.entries("policy/").length, "a policy is missing");
  const said = Object.keys(counts).map((name) => [name, tree?.[name as keyof PolicyCounts] ?? 0]);
  assert.deepEqual(Object.fromEntries(said), counts, "policies are counted wrongly");
}

/** Counts the extents that refer to each block file, by its key. */
function referencesIn(state: InspectableState, inodes: readonly model.Inode[]) {
  const references = new Map<string, number>();
  for (const inode of inodes) {
    for (const range of allExtents(inode.id)) {
      for (const { writeId } of state.entries(range.from).map(decodeExtent)) {
        const key = blockFileKey(
          inode.multipart?.kind === "part" ? inode.multipart.file : inode.id,
          writeId,
        );
        references.set(key, (references.get(key) ?? 0) + 1);
      }
    }
  }
  return references;
}

function checkInode(
  state: InspectableState,
  inode: model.Inode,
  {
    garbage,
    references,
  }: { garbage: ReadonlySet<string>; references: ReadonlyMap<string, number> },
): void {
  const present = state.entries(extentRange(inode).from.slice(0, -8)).map(decodeExtent);
  assert.equal(inode.extentCount, present.length, "extentCount is wrong");
  const tailFrom = inode.cleared?.tailFrom ?? Number.MAX_SAFE_INTEGER;
  const extents = present.filter(({ fileOffset }) => fileOffset < tailFrom);
  if (inode.content.kind === "object") {
    assert.equal(present.length, 0);
    assert.equal(sourceOf(inode)?.size, inode.size);
  }
  checkClearing(state, inode);
  checkCompaction(state, inode);
  const shown = inode.content.kind === "overlay" ? inode.content.shown : undefined;
  if (shown !== undefined) {
    assert.ok(shown > 0 && shown <= inode.size && shown <= sourceOf(inode)!.size);
    assert.ok(
      !references.has(blockFileKey(inode.id, sourceOf(inode)!.writeId)),
      "the source shows and is named",
    );
  }
  let end = 0;
  for (const extent of extents) {
    assert.ok(extent.fileOffset >= end, "extents overlap");
    end = extent.fileOffset + extent.length;
    if (sourceOf(inode) !== undefined && extent.writeId === referencedSourceId(inode)) {
      const place = extent.blockIndex * 100 + extent.offset;
      assert.equal(place, extent.fileOffset, "a part of the source moved");
      assert.ok(end <= sourceOf(inode)!.size, "a part of the source is beyond its end");
    } else if (
      inode.multipart?.kind !== "part" ||
      uploadOf(state, inode.multipart.upload, "superuser")?.isOpen === true
    ) {
      const key = blockFileKey(
        inode.multipart?.kind === "part" ? inode.multipart.file : inode.id,
        extent.writeId,
      );
      assert.ok(state.get(key), `block file ${String(extent.writeId)} has no record`);
    }
  }
  assert.ok(end <= inode.size, "extents end beyond the file");
  for (const [key, value] of state.entries(blockFileRange(inode.id).from)) {
    const blockFile = decode(model.blockFile, value, key);
    const writeId = writeIdOfBlockFile(key);
    assert.equal(blockFile.references, references.get(key) ?? 0, "references are wrong");
    for (const holder of blockFile.holders) {
      assert.ok(state.get(holderIndexKey(holder, inode.id, writeId)), "a holder does not know");
    }
    const isShort =
      blockFile.staged === undefined && blockFile.holders.length < (blockFile.wanted ?? 1);
    const mark = state.get(underReplicatedKey(blockFile.holders.length, inode.id, writeId));
    assert.equal(mark !== undefined, isShort, "too few holders, or enough, and nobody is told");
    if (blockFile.references === 0 && !writerLeaseOf(state, { inode: inode.id, writeId })) {
      assert.ok(garbage.has(garbageOf(inode.id, writeId)), "a block file leaks");
    }
  }
  const isForReaders = inode.lineage?.isHollow === true && inode.lineage?.readers !== undefined;
  const isWritten = inode.lease !== undefined || draftOf(inode) !== undefined;
  // A conditional upload has no name until the UFS has accepted it.
  const isQueued = inode.conditional?.state === "pending";
  if (inode.nlink === 0 && inode.holds === 0 && !isWritten && !isForReaders && !isQueued) {
    assert.ok(garbage.has(garbageOf(inode.id, wholeInode)), "an inode leaks");
  }
  if (inode.lease !== undefined) assert.ok(state.get(leaseKey(inode.lease.session, inode.id)));
  const row = state.get(readingKey(inode.id));
  const readers = row === undefined ? [] : decode(sessionModel.readings, row, "readings");
  assert.ok(row === undefined || readers.length > 0, "a row of no readings");
  for (const { session, version } of readers) {
    assert.ok(state.get(retainedKey(session, inode.id)), "a version is held, and not the inode");
    assert.ok(version <= inode.version);
  }
  const { lease, leaseQueue } = inode;
  if (leaseQueue !== undefined) {
    const sessions = leaseQueue.waiters.map(({ session }) => session);
    assert.ok(sessions.length > 0 && new Set(sessions).size === sessions.length);
    assert.equal(leaseQueue.turnSinceMs !== undefined, lease === undefined, "a turn is missing");
    if (lease !== undefined)
      assert.ok(lease.recalledAtMs !== undefined && !sessions.includes(lease.session));
  }
  const isRecalled = (lease?.recalledAtMs ?? leaseQueue) !== undefined;
  assert.equal(state.get(recallKey(inode.id)) !== undefined, isRecalled, "a recall of no lease");
}

/** Checks that the inode and the leader's index record exactly the extents that await clearing. */
function checkClearing(state: InspectableState, { id, cleared }: model.Inode): void {
  const { generation = 0, pending = 0, tailFrom } = cleared ?? {};
  const waiting = new Map<number, number>();
  for (const [key, value] of state.entries(clearingKey(id, 0).slice(0, -8))) {
    const { from } = decode(model.clearing, value, key);
    waiting.set(clearingOfKey(key).generation, from);
    assert.ok(clearingOfKey(key).generation <= generation, "a generation that never was");
  }
  assert.equal(waiting.size, pending, "pending is wrong");
  if (waiting.has(generation)) assert.notEqual(tailFrom, undefined, "what counts is taken away");
  for (let each = 0; each <= generation; each++) {
    const of = { id, cleared: { generation: each } };
    const begin = each === generation ? (tailFrom ?? Number.MAX_SAFE_INTEGER) : 0;
    const gone = state.entries(extentRange(of).from.slice(0, -8)).map(decodeExtent);
    for (const { fileOffset } of gone.filter((extent) => extent.fileOffset >= begin)) {
      assert.ok(fileOffset >= (waiting.get(each) ?? Infinity), "an extent leaks");
    }
    if (each === generation && tailFrom !== undefined) {
      assert.ok(waiting.get(each)! >= tailFrom, "what counts is taken away");
    }
  }
}

/** Checks that compaction candidates are indexed and that the extents being compacted exist. */
function checkCompaction(state: InspectableState, inode: model.Inode): void {
  const { isWanted = false, running } = inode.compaction ?? {};
  assert.equal(state.get(compactKey(inode.id)) !== undefined, isWanted, "a row of no compaction");
  if (running === undefined) return;
  assert.ok(isWanted && inode.content.kind !== "object", "nothing is to be put together");
  const end = Math.min(inode.size, inode.cleared?.tailFrom ?? inode.size);
  assert.ok(running.from < running.to && running.to <= end, "what is put together is gone");
}

/** Returns all garbage, regardless of grace period. */
function garbageIn(state: InspectableState): ReadonlySet<string> {
  return new Set(state.entries("garbage/").map(([key]) => withoutTime(key)));
}

function garbageOf(inode: InodeId, writeId: WriteId): string {
  return withoutTime(garbageKey({ retiredAtMs: 0, inode, writeId }));
}

function withoutTime(garbage: string): string {
  return garbage.slice("garbage/".length + 8);
}

/** Checks that inodes match their xattr rows and that ACLs match modes. */
function checkXattrs(state: InspectableState, inodes: readonly model.Inode[]): void {
  let rows = 0;
  for (const inode of inodes) {
    const own = state.entries(xattrRange(inode.id).from);
    rows += own.length;
    const bytes = own.reduce((sum, [key, value]) => {
      return sum + xattrBytesOf(nameOfXattr(key), decode(model.xattrValue, value, key));
    }, 0);
    assert.deepEqual(
      [inode.xattrCount ?? 0, inode.xattrBytes ?? 0],
      [own.length, bytes],
      "the counts of extended attributes are wrong",
    );
    assert.ok(own.length <= maxXattrs && bytes <= maxXattrBytes, "too many extended attributes");
    const names = own.map(([key]) => nameOfXattr(key));
    assert.equal(inode.hasCapabilities === true, names.includes("security.capability"));
    const bits =
      (names.includes(accessAclName) ? model.accessAclBit : 0) |
      (names.includes(defaultAclName) ? model.defaultAclBit : 0);
    assert.equal(inode.acl ?? 0, bits, "the bits of the lists are wrong");
    const acl = aclOf(state, inode);
    if (acl !== undefined) {
      assert.equal(modeOfAcl(acl, inode.mode), inode.mode, "mode and list differ");
      assert.ok(!isEquivalentToMode(acl), "a list says no more than the mode");
    }
    assert.ok(bits !== 0 || inode.acl === undefined, "an inode without lists differs from others");
    assert.equal(validateAcl(defaultAclOf(state, inode) ?? aclOfMode(0)), undefined);
  }
  assert.equal(state.entries("xattr/").length, rows, "extended attributes of nobody");
}

/** Checks that locks do not conflict, that waiters are blocked, and that sessions index both. */
function checkLocks(state: InspectableState, inodes: ReadonlySet<InodeId>): void {
  const [lockers, waits] = [new Set<string>(), [] as string[]];
  for (const [key, value] of state.entries("lock/")) {
    const inode = inodeAtEnd(key);
    const { held, waiting, delegation } = decode(sessionModel.locks, value, key);
    assert.ok(inodes.has(inode) && (held.length > 0 || delegation), "locks of nobody");
    if (delegation !== undefined) {
      const isAlone = held.every(({ session }) => session === delegation.session);
      assert.ok(isAlone && waiting.length === 0, "a delegation of a contended file");
      lockers.add(lockerKey(delegation.session, inode));
    }
    for (const lock of held) {
      assert.equal(firstConflictingLock(lock, held), undefined, "two have what only one may");
      assert.ok(isHeld(lock, held));
      lockers.add(lockerKey(lock.session, inode));
    }
    for (const [place, { lock }] of waiting.entries()) {
      const isFull = held.length >= maxHeld;
      assert.ok(
        isFull ||
          firstConflictingLock(lock, [
            ...held,
            ...waiting.slice(0, place).map((each) => each.lock),
          ]),
        "somebody waits for what he could have",
      );
      lockers.add(lockerKey(lock.session, inode));
      waits.push(`${lock.session} ${lock.owner} ${inode}`);
    }
  }
  assert.deepEqual(
    state.entries("locker/").map(([key]) => key),
    [...lockers].sort(),
  );
  const known = state.entries("session/").flatMap(([key, value]) => {
    const session = decode(sessionModel.session, value, key);
    assert.notEqual(session.waits?.length, 0);
    return (session.waits ?? []).map((wait) => `${inodeAtEnd(key)} ${wait.owner} ${wait.inode}`);
  });
  assert.deepEqual(known.sort(), waits.sort());
}

/** Checks that each per-inode key belongs to an inode that records it. */
function checkOwners(state: InspectableState, inodes: readonly model.Inode[]): void {
  const byId = new Map(inodes.map((inode) => [inode.id, inode]));
  for (const [key] of state.entries("lease/")) {
    const lease = byId.get(inodeAtEnd(key))?.lease;
    assert.ok(lease && leaseKey(lease.session, inodeAtEnd(key)) === key, "a lease of nobody");
  }
  checkLocks(state, new Set(byId.keys()));
  const holds = new Map<InodeId, number>();
  for (const [key, value] of state.entries("uploadPart/")) {
    holds.set(decode(uploadPart, value, key).inode, 1);
  }
  for (const [key, value] of state.entries("upload/")) {
    const { isOpen, file } = decode(upload, value, key);
    if (isOpen) holds.set(file, 1);
  }
  for (const [key] of state.entries("retained/")) {
    const id = inodeAtEnd(key);
    holds.set(id, (holds.get(id) ?? 0) + 1);
    assert.ok(byId.has(id) && key.length === retainedKey(1 as never, id).length);
  }
  for (const inode of inodes)
    assert.equal(inode.holds, holds.get(inode.id) ?? 0, "holds are wrong");
  for (const prefix of [
    "extent/",
    "extents/",
    "clearing/",
    "compact/",
    "sparse/",
    "blockFile/",
    "recall/",
    "reading/",
  ]) {
    for (const [key] of state.entries(prefix)) {
      const id = Buffer.from(key, "latin1").readBigUInt64BE(prefix.length);
      assert.ok(byId.has(Number(id) as InodeId), `"${prefix}" of nobody`);
    }
  }
  const indexed = state.entries("dirty/").length;
  const writeReplicas = state
    .entries("blockFile/")
    .reduce((sum, [key, value]) => sum + decode(model.blockFile, value, key).holders.length, 0);
  assert.equal(indexed, writeReplicas, "dirty keys and holders differ");
}

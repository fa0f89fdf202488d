/** Generates random leader commands for the current state. */
import { touchesPath } from "../../../../src/master/state/core/op-queries.ts";
import { canInherit } from "../../../../src/master/state/writeback/handover.ts";
import type { InodeId, TreeOpId, WriteId } from "../../../../src/lib/ids.ts";
import { decode } from "../../../../src/lib/codec/schema.ts";
import { decodeExtent } from "../../../../src/master/state/extents/extent-rows.ts";
import {
  clearingOfKey,
  blockFileOfKey,
  extentRange,
  firstIdOf,
  inodeAtEnd,
  parseGarbageKey,
} from "../../../../src/master/state/core/keys.ts";
import { targetPathOf } from "../../../../src/master/state/writeback/base-versions.ts";
import * as model from "../../../../src/master/state/core/model.ts";
import * as treeOpModel from "../../../../src/master/state/core/records/tree-ops.ts";
import * as writebackModel from "../../../../src/master/state/core/records/writeback.ts";
import { inodeOf, treeOpOf } from "../../../../src/master/state/core/queries.ts";
import { blockFileOf } from "../../../../src/master/state/core/block-file-queries.ts";
import type { ClientCommand } from "../../../../src/rpc/protocol/client-commands.ts";
import { uploadOf } from "../../../../src/master/state/multipart/rows.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import type { FilesDone } from "../../../../src/rpc/protocol/leader-commands.ts";
import type { UfsEntry } from "../../../../src/rpc/protocol/commands/leader-ufs.ts";
import { bootstrapCommand, entryOf, extentsOver } from "../machine-fixture.ts";
import { type Makers, names, type Present } from "./present.ts";
import { stagingPath } from "../../../../src/lib/reserved-names.ts";
import { stagingOf } from "../../../../src/master/state/writeback/staging.ts";
import { formatVersion } from "../../../../src/lib/codec/format-version.ts";
import { sourceOf } from "../../../../src/master/state/core/file-states.ts";
import { workKey } from "../../../../src/rpc/protocol/data-sets.ts";
import { stepRestore } from "./restores.ts";
import { dataSetOf } from "./data-sets.ts";

/** Generates a UFS entry that may or may not match the known inode. */
function listed(present: Present, name: string): UfsEntry {
  const kind = present.one(["file", "file", "directory", "symlink"] as const);
  const target = kind === "symlink" ? "target" : undefined;
  const fingerprint = present.one(["print", "other print", "hot:print"]);
  return entryOf(name, { kind, target, fingerprint, size: present.below(400) });
}

/** Generates a data job's progress report. */
function filesDone(present: Present, aheadBytes = 0): FilesDone {
  const failed = present.below(2);
  const inode = present.id(present.inodes());
  return {
    matched: 1 + failed,
    matchedBytes: present.below(400),
    done: 1,
    movedBytes: 1,
    failed,
    failures: failed === 0 ? [] : [{ inode, code: "Unavailable", detail: "no" }],
    ahead: present.once(2) ? { was: aheadBytes, is: present.below(9) } : undefined,
  };
}

function namesIn(present: Present, directory: InodeId): string[] {
  const known = present.edges().filter(({ parent }) => parent === directory);
  return known.map(({ name }) => name).sort();
}

/** Picks a file range that awaits compaction. */
function compacted(present: Present) {
  const wanted = present.marked("compact/");
  const running = wanted.filter(
    (id) => inodeOf(present.machine.state, id)!.compaction?.running !== undefined,
  );
  const inode = present.id(running.length > 0 && !present.once(4) ? running : wanted);
  const node = inodeOf(present.machine.state, inode);
  return { inode, of: node, writeId: node?.compaction?.running?.writeId ?? (1 as WriteId) };
}

/** Picks a file that awaits garbage collection, and the target block file. */
function evacuated(present: Present) {
  const inode = present.id(present.marked("sparse/"));
  const node = inodeOf(present.machine.state, inode);
  return { inode, of: node, writeId: node?.blockFileGc?.running ?? (1 as WriteId) };
}

const login = {
  flow: "device",
  issuer: "issuer",
  subject: "subject",
  renewedAtMs: 1,
  refreshToken: undefined,
} as const;

/** An attempt whose program has not exited, or that ran before format 18, has no time in I/O. */
function ioAt(index: number) {
  return index % 3 === 0 ? undefined : { inputMs: index, readMs: 2, outputMs: 1 };
}

export const leaderMakers: Makers<Exclude<Command["kind"], ClientCommand["kind"]>> = {
  openSession: (present) => ({
    kind: "openSession",
    clientName: "client",
    timeoutMs: present.below(30_000),
    owner: present.perhaps("user:ann:1"),
  }),
  addLogin: (present) => {
    const name = present.one(["ann", "bob"]);
    return {
      kind: "addLogin",
      user: { name, role: "user", uid: 1, gid: 1, groups: [] },
      subject: present.perhaps("issuer subject"),
      derivedId: 1,
      token: { id: `${name}-1`, hash: "hash", expiresAtMs: present.below(9), login },
      nowMs: present.below(9),
    };
  },
  revokeAllTokens: (present) => ({ kind: "revokeAllTokens", id: present.one(["ann-1", "bob-1"]) }),
  updateLogin: (present) => ({
    kind: "updateLogin",
    id: present.one(["ann-1", "bob-1"]),
    login,
    groups: present.perhaps([present.below(9)]),
  }),
  addToken: (present) => {
    const name = present.one(["ann", "bob"]);
    const token = { id: `${name}-1`, hash: "hash", expiresAtMs: present.below(9) };
    return { kind: "addToken", name, token, nowMs: present.below(9) };
  },
  addRevocations: (present) => ({
    kind: "addRevocations",
    revocations: [{ id: present.one(["a", "b"]), atMs: 1, reason: "" }],
    unless: present.perhaps("a"),
  }),
  addJoinToken: (present) => ({
    kind: "addJoinToken",
    token: {
      id: present.one(["a", "b"]),
      hash: "hash",
      roles: ["worker"],
      expiresAtMs: present.below(9),
      isRevoked: false,
    },
    nowMs: present.below(9),
  }),
  revokeJoinTokens: (present) => ({ kind: "revokeJoinTokens", ids: [present.one(["a", "c"])] }),
  addHostKeys: (present) => ({
    kind: "addHostKeys",
    name: present.one(["one", "two"]),
    address: "10.0.0.1",
    keys: [{ role: present.one(["worker", "mount"] as const), id: `key-${present.below(99)}` }],
    joining: present.perhaps({ token: "b", provenId: present.perhaps("key-1") }),
  }),
  setHostRevision: (present) => ({
    kind: "setHostRevision",
    name: present.one(["one", "two"]),
    revision: present.below(9),
  }),
  removeHost: (present) => ({ kind: "removeHost", name: present.one(["one", "two"]), atMs: 1 }),
  reseal: (present) => ({
    kind: "reseal",
    key: present.one(["user/ann", "meta/cluster"]),
    changes: [{ from: "a", to: "b" }],
  }),
  touchSessions: (present) => ({
    kind: "touchSessions",
    sessions: present.some(present.sessions(), 5),
  }),
  closeSession: (present) => ({ kind: "closeSession", session: present.id(present.sessions()) }),
  grantDirectory: (present) => ({
    kind: "grantDirectory",
    session: present.id(present.sessions()),
    directory: present.directory(),
    mode: present.one(["shared", "exclusive"] as const),
    isWide: present.once(2),
  }),
  recallDirectories: (present) => ({
    kind: "recallDirectories",
    recalls: present.recalls(),
    isContended: present.once(2),
  }),
  revokeDirectories: (present) => ({ kind: "revokeDirectories", recalls: present.recalls() }),
  endDirectoryLeases: (present) => ({
    kind: "endDirectoryLeases",
    session: present.id(present.sessions()),
  }),
  registerWorker: (present) => ({
    kind: "registerWorker",
    uuid: present.one(["one", "two", "three", ""]),
    host: "host",
    address: "127.0.0.1:1",
    tiers: [],
    certificateName: "host",
  }),
  workerSuspect: (present) => ({ kind: "workerSuspect", worker: present.id(present.workers()) }),
  workerLost: (present) => ({ kind: "workerLost", worker: present.id(present.workers()) }),
  holderGone: (present) => {
    const worker = present.id(present.workers());
    const dirty = present.keys("dirty/").filter((key) => firstIdOf(key) === worker);
    return { kind: "holderGone", worker, blockFiles: present.some(dirty, 5).map(blockFileOfKey) };
  },
  addHolder: (present) => {
    const blockFiles = present.some(present.keys("dirty/"), 5).map((key) => {
      const { inode, writeId } = blockFileOfKey(key);
      const { size } = blockFileOf(present.machine.state, inode, writeId)!;
      return { inode, writeId, size: present.once(5) ? 1 : size };
    });
    return { kind: "addHolder", worker: present.id(present.workers()), blockFiles };
  },
  setLastHolders: (present) => {
    const inode = present.file();
    const writeId = sourceOf(inodeOf(present.machine.state, inode))?.writeId ?? (1 as WriteId);
    return {
      kind: "setLastHolders",
      inode,
      writeId,
      holders: present.holders(),
      overflows: present.once(2),
    };
  },
  startStaging: (present) => ({ kind: "startStaging", ...stagingAmong(present, "dirty/") }),
  finishStaging: (present) => ({
    kind: "finishStaging",
    ...stagingAmong(present, "staging/"),
    fingerprint: "staged",
  }),
  forgetStaging: (present) => ({ kind: "forgetStaging", ...stagingAmong(present, "staging/") }),
  loadPage: (present) => {
    const unloaded = present.inodes((inode) => inode.kind === "directory" && !inode.loaded);
    const directory = present.once(3) ? present.directory() : present.id(unloaded);
    const known = present.edges().filter(({ parent }) => parent === directory);
    return {
      kind: "loadPage",
      directory,
      entries: present.some(names, 4).map((name) => ({
        ...listed(present, name),
        ...(name === "d" && { attributesPending: true }),
      })),
      listedAtIndex: present.once(10) ? 5 : present.machine.index,
      last: !present.once(4),
      missing: present.once(2)
        ? present.some(known, 4).map(({ name, child }) => ({ name, inode: child }))
        : undefined,
      startedAtMs: present.perhaps(present.machine.clusterTimeMs),
    };
  },
  loadAttributes: (present) => {
    const inode = present.id(present.inodes((inode) => inode.attributesPending === true));
    return {
      kind: "loadAttributes",
      inodes: [{ inode, rights: { mode: 0o755, uid: 0, gid: 0 }, mtime: { sec: 1, nsec: 0 } }],
    };
  },
  recordCtimes: (present) => {
    const [file, fromNs] = [present.id(present.inodes(() => true)), present.machine.index];
    const spans = [
      { version: "0-0", fromNs: String(fromNs), toNs: String(fromNs + 50), device: "1-1" },
    ];
    const news = { spans, isGone: fromNs % 5 === 0 };
    return { kind: "recordCtimes", records: [{ file: `${file}-0`, ...news }] };
  },
  markPrefixes: (present) => ({
    kind: "markPrefixes",
    inodes: [present.id(present.inodes((inode) => inode.hasMarker === false))],
  }),
  ufsDone: (present) => {
    const op = present.writebackEntry(false);
    const action = present.machine.pending().find(({ id }) => id === op)?.action;
    const file = action?.kind === "persist" ? present.machine.inode(action.inode) : undefined;
    // The worker saw the file's current version.
    const written = file && { version: file.version, size: file.size };
    return {
      kind: "ufsDone",
      op,
      fingerprint: present.once(5) ? undefined : present.one(["print", "hot:print", "cold:print"]),
      error: present.once(6) ? "no" : undefined,
      ...(present.once(5) ? { movedToUnlinkedPath: true } : {}),
      ...(action?.kind === "restore" && !present.once(4) ? { stored: entryOf("") } : {}),
      ...(written !== undefined && present.once(3) ? { written } : {}),
    };
  },
  filesRemoved: (present) => {
    const removals = present.machine.pending().filter(({ action }) => {
      return action.kind === "delete" && action.of === "file";
    });
    const ops = [...present.some(removals, 4).map(({ id }) => id), present.writebackEntry(false)];
    return {
      kind: "filesRemoved",
      files: ops.map((op) => ({ op, movedToUnlinkedPath: present.once(3) })),
    };
  },
  handOverObject: (present) => {
    const pending = present.machine.pending();
    const pairs = pending.flatMap((op) => {
      const heir = pending.find((each) => each.id > op.id && touchesPath(each, targetPathOf(op)));
      return heir && canInherit(present.machine.state, op, heir) ? [[op, heir] as const] : [];
    });
    const [pair] = pairs;
    const later = pair ? [{ op: pair[1].id, revision: pair[1].revision ?? 0 }] : [];
    return { kind: "handOverObject", op: pair?.[0].id ?? present.writebackEntry(false), later };
  },
  recordDisks: (present) => {
    const mounts = present.records("mount/", model.mount);
    const directory = { inode: String(present.below(3)), birthNs: undefined };
    const disk = { path: "", type: "ext4", mountPoint: "/", directory, mounted: directory };
    const disks = mounts.map(({ uri }) => ({ ...disk, uri }));
    return { kind: "recordDisks", mount: present.id(mounts.map(({ id }) => id)), disks };
  },
  expireMount: (present) => ({
    kind: "expireMount",
    mount: present.id(present.records("mount/", model.mount).map(({ id }) => id)),
  }),
  addIndexPart: (present) => {
    const { id: mount, build } = dataSetOf(present);
    const totals = { rows: 2, files: 1, bytes: 5, upLinks: 0, digest: present.below(3) };
    const file = { path: "part", fingerprint: "f", size: 9, id: "0".repeat(22), footerOffset: 5 };
    return {
      kind: "addIndexPart",
      mount,
      build: build?.id ?? 0,
      work: build === undefined ? "" : workKey(build.pending[0]!),
      parts: [{ firstKey: "a/", lastKey: "a/b", ...totals, ...file }],
      rest: [],
      skipped: 0,
      hasPrivate: build?.omitsPrivate === false && present.once(4),
    };
  },
  failIndexBuild: (present) => {
    const { id: mount, build } = dataSetOf(present);
    return { kind: "failIndexBuild", mount, build: build?.id ?? 0, error: "a bad list" };
  },
  markIndexDamaged: (present) => {
    const { id: mount, generation } = dataSetOf(present);
    return { kind: "markIndexDamaged", mount, revision: generation?.revision ?? 0, reason: "gone" };
  },
  dropGeneration: (present) => {
    const { id: mount, generation } = dataSetOf(present);
    return { kind: "dropGeneration", mount, number: generation?.number ?? 0 };
  },
  dropHiddenEntries: (present) => ({
    kind: "dropHiddenEntries",
    mount: dataSetOf(present).id,
    names: [present.name()],
  }),
  ufsAttempt: (present) => ({
    kind: "ufsAttempt",
    op: present.writebackEntry(false),
    size: present.below(9),
    mtime: { sec: 1, nsec: 0 },
  }),
  ufsConflict: (present) => {
    const [first] = present.records("ufsop/", writebackModel.writebackOp);
    const op = first?.id ?? present.writebackEntry(false);
    const path = first === undefined ? "a" : targetPathOf(first);
    const reason = present.once(3) ? "baseLost" : "occupied";
    return { kind: "ufsConflict", op, obstacle: { reason, path }, affected: [], scannedUpTo: op };
  },
  deferMarker: (present) => {
    const ops = present.records("ufsop/", writebackModel.writebackOp);
    const marker = ops.find(({ markerDepth }) => markerDepth !== undefined);
    const op = marker?.id ?? present.writebackEntry(false);
    return { kind: "deferMarker", op, affected: [], scannedUpTo: op, freeId: op };
  },
  ufsFailed: (present) => ({
    kind: "ufsFailed",
    op: present.writebackEntry(false),
    error: "no",
    attempts: 5,
  }),
  startAttempt: (present) => ({
    kind: "startAttempt",
    lineage: present.lineage(({ running }) => running === undefined).id,
    worker: present.id(present.workers()),
    logPath: present.once(2) ? "log" : undefined,
    resumeKey: present.once(2) ? "key" : undefined,
  }),
  keepCheckpoint: (present) => {
    const { id, of } = present.lineage(({ running }) => running !== undefined);
    return { kind: "keepCheckpoint", lineage: id, epoch: of?.running?.epoch ?? (1 as WriteId) };
  },
  commitAttempt: (present) => {
    const { id, of } = present.lineage(({ running }) => running !== undefined);
    const epoch = of?.running?.epoch ?? (1 as WriteId);
    const size = present.once(5) ? 70 : 150;
    const outputs = (of?.outputs ?? []).map(({ inode }) => {
      return { inode, size, hash: String(size), extents: extentsOver(epoch, 0, size) };
    });
    const worker = present.id(present.workers());
    const wanted = present.once(2) ? 2 : undefined;
    const rest = { durationMs: 5, wanted, keeps: true, io: ioAt(present.machine.index) };
    return { kind: "commitAttempt", lineage: id, epoch, worker, outputs, ...rest };
  },
  expireRun: (present) => ({
    kind: "expireRun",
    lineage: present.lineage(({ isSuperseded }) => isSuperseded === true).id,
  }),
  archiveRun: (present) => ({
    kind: "archiveRun",
    lineage: present.lineage(({ isSuperseded, committed }) => isSuperseded === true && committed)
      .id,
  }),
  stageOutputs: (present) => {
    const { id, of } = present.lineage(({ running }) => running !== undefined);
    const entries = [{ path: "a", kind: present.once(2) ? "file" : "directory" }] as const;
    const epoch = of?.running?.epoch ?? (1 as WriteId);
    const output = present.below(of?.outputs.length ?? 1);
    return { kind: "stageOutputs", lineage: id, epoch, output, from: 0, entries };
  },
  fillOutputs: (present) => {
    const { id, of } = present.lineage(({ running }) => running !== undefined);
    const epoch = of?.running?.epoch ?? (1 as WriteId);
    const inode = present.file(({ lineage, version }) => lineage?.producer === id && version === 1);
    const files = [{ inode, size: 70, hash: "70", extents: extentsOver(epoch, 0, 70) }];
    return { kind: "fillOutputs", lineage: id, epoch, files };
  },
  acceptOutputs: (present) => {
    const { id, of } = present.lineage(({ diverged }) => diverged !== undefined);
    return { kind: "acceptOutputs", lineage: id, epoch: of?.diverged?.epoch ?? (1 as WriteId) };
  },
  inheritOutputRights: (present) => {
    const { id } = present.lineage(({ running }) => running !== undefined);
    const inode = present.file(({ lineage }) => lineage?.producer === id);
    return {
      kind: "inheritOutputRights",
      lineage: id,
      entries: [{ inode, replaces: present.file() }],
    };
  },
  stepOutputs: (present) => ({ kind: "stepOutputs", root: present.directory() }),
  failAttempt: (present) => {
    const { id, of } = present.lineage(({ running }) => running !== undefined);
    return {
      kind: "failAttempt",
      lineage: id,
      epoch: of?.running?.epoch ?? (1 as WriteId),
      exitCode: 1,
      error: "no",
      durationMs: 5,
      blameless: present.once(2),
      final: present.once(2),
      io: ioAt(present.machine.index),
    };
  },
  resetLineage: (present) => ({
    kind: "resetLineage",
    lineage: present.lineage(({ state }) => state === "failed").id,
  }),
  expandInputs: (present) => {
    const { id, of } = present.lineage(({ committed, running }) => !committed && !running);
    const inode = present.file();
    const file = { input: 0, path: "/input", inode, version: present.versionOf(inode) };
    const manifest = present.once(4) ? undefined : of?.expansion?.manifest;
    const files = present.once(2) ? [] : [file];
    return { kind: "expandInputs", lineage: id, manifest, files, isLast: present.once(4) };
  },
  recordHashes: (present) => {
    const inode = present.file();
    const files = [{ inode, version: present.versionOf(inode), hash: "hash" }];
    const { id } = present.lineage(({ committed }) => !committed);
    return { kind: "recordHashes", files, lineage: present.once(2) ? undefined : id };
  },
  recordVersions: (present) => {
    const inode = present.file();
    const rights = { mode: 0o644, uid: 0, gid: 0 };
    const found = { path: "input", fingerprint: "etag", rights, versionId: "v1" };
    const files = [{ inode, version: present.versionOf(inode), found }];
    const { id } = present.lineage(() => true);
    return { kind: "recordVersions", lineage: id, page: present.once(2) ? 0 : 1, files };
  },
  dropInputs: (present) => ({
    kind: "dropInputs",
    manifest: present.id(present.marked("inputgc/")),
  }),
  refuseCommand: () => ({ kind: "refuseCommand", code: "Unavailable", detail: "no store" }),
  reserveLookupIds: () => ({ kind: "reserveLookupIds" }),
  raiseClusterVersion: (present) => ({
    kind: "raiseClusterVersion",
    version: formatVersion - present.below(2),
  }),
  markRestored: () => ({
    kind: "markRestored",
    restoredId: "cluster",
    restoredAt: 1,
    firstInode: 0,
  }),
  beginTerm: (present) => ({ kind: "beginTerm", term: 2, startedMs: present.below(1000) }),
  passLockWaiters: (present) => ({ kind: "passLockWaiters", inode: present.locked() }),
  fenceLease: (present) => {
    const recalled = present.marked("recall/");
    const inode = recalled.length === 0 ? present.file() : present.id(recalled);
    const writeId = inodeOf(present.machine.state, inode)?.lease?.writeId ?? (1 as WriteId);
    return { kind: "fenceLease", inode, writeId };
  },
  forgetAbandonedWrites: (present) => ({
    kind: "forgetAbandonedWrites",
    writeIds: present.some(present.keys("abandoned/"), 20).map((key) => firstIdOf(key) as WriteId),
  }),
  reapGarbage: (present) => {
    const keys = present.some(present.keys("garbage/"), 20);
    const inodes = keys.flatMap((key) => parseGarbageKey(key)?.inode ?? []);
    return { kind: "reapGarbage", keys, retained: present.once(4) ? inodes : undefined };
  },
  clearExtents: (present) => {
    const keys = present.keys("clearing/");
    if (keys.length === 0) return { kind: "clearExtents", inode: present.file(), generation: 0 };
    return { kind: "clearExtents", ...clearingOfKey(present.one(keys)) };
  },
  startCompaction: (present) => {
    const { inode, of } = compacted(present);
    return { kind: "startCompaction", inode, from: 0, to: Math.min(of?.size ?? 1, 1500) };
  },
  compactContent: (present) => {
    const { inode, writeId } = compacted(present);
    return { kind: "compactContent", inode, writeId, holders: present.holders() };
  },
  endCompaction: (present) => {
    const { inode, of, writeId } = compacted(present);
    return present.once(2)
      ? { kind: "endCompaction", inode, writeId }
      : { kind: "endCompaction", inode, writeId: undefined, version: of?.version ?? 1 };
  },
  startBlockFileGc: (present) => ({ kind: "startBlockFileGc", inode: evacuated(present).inode }),
  moveExtents: (present) => {
    const { inode, of, writeId } = evacuated(present);
    // Strip the offset from the key.
    const rows = of ? present.machine.state.entries(extentRange(of).from.slice(0, -8)) : [];
    const extents = present.some(rows, 3).map(decodeExtent);
    return { kind: "moveExtents", inode, writeId, holders: present.holders(), extents };
  },
  endBlockFileGc: (present) => {
    const { inode, of } = evacuated(present);
    const deadBytes = present.once(3) ? (of?.blockFileGc?.deadBytes ?? 1) : 0;
    return { kind: "endBlockFileGc", inode, deadBytes };
  },
  expireTrash: (present) => {
    const { path, id } = present.trashItem();
    return { kind: "expireTrash", items: [{ path, id }] };
  },
  reapUpload: (present) => {
    const upload = present.upload();
    const idleSinceMs = uploadOf(present.machine.state, upload, "superuser")?.idleSinceMs ?? 0;
    const numbers = present.some([1, 2, 3, 4, 5, 6, 7, 8, 8], 9);
    return { kind: "reapUpload", upload, idleSinceMs, numbers };
  },
  reapRemoved: (present) => {
    const inRemoved = present.edges().filter(({ parent }) => parent === model.removedInodeId);
    const directory = present.once(3)
      ? model.removedInodeId
      : present.id(inRemoved.map(({ child }) => child));
    return { kind: "reapRemoved", directory, names: namesIn(present, directory) };
  },
  stepTreeOp: (present) => {
    const keys = present.keys("treedir/");
    const key = keys.length === 0 ? undefined : present.one(keys);
    const [treeOp, directory] =
      key === undefined
        ? [1 as TreeOpId, present.directory()]
        : [firstIdOf(key) as TreeOpId, inodeAtEnd(key)];
    const value = key === undefined ? undefined : present.machine.state.get(key);
    const { after, aheadBytes } = value ? decode(treeOpModel.treeDirectory, value, "treedir") : {};
    const left = namesIn(present, directory).filter((name) => after === undefined || name > after);
    const step = present.once(3) ? left.slice(0, 1) : left;
    const work = treeOpOf(present.machine.state, treeOp)?.work;
    const isOfData = work?.kind === "data";
    if (work?.kind === "remove" && present.once(3)) {
      const { parent, name } = work;
      const of = { treeOp, directory: parent, after: undefined, upTo: undefined, scanned: 1 };
      return { kind: "stepTreeOp", ...of, names: [name], last: present.once(3), error: undefined };
    }
    return {
      kind: "stepTreeOp",
      treeOp,
      directory,
      after,
      names: step,
      upTo: step.at(-1),
      scanned: step.length,
      last: step.length === left.length,
      error: present.once(10) ? "no" : undefined,
      files: present.once(isOfData ? 2 : 20) ? filesDone(present, aheadBytes) : undefined,
    };
  },
  stepRestore,
  expire: (present) => {
    const directory = present.once(4)
      ? present.directory()
      : present.id(present.inodes((inode) => inode.kind === "directory" && inode.childCount > 0));
    return { kind: "expire", directory, names: namesIn(present, directory) };
  },
  bootstrap: () => bootstrapCommand,
};

/** Picks a block file from a table, with its existing staging path or a new one. */
function stagingAmong(present: Present, table: "dirty/" | "staging/") {
  const [id = { inode: 1 as InodeId, writeId: 1 as WriteId }] = present
    .some(present.keys(table), 5)
    .map(blockFileOfKey);
  const fresh = stagingPath(String(present.machine.index).padStart(36, "0"), "cluster");
  return { ...id, path: stagingOf(present.machine.state, id)?.path ?? fresh };
}

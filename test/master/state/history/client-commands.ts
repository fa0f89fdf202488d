/** Generates random client commands for the current state. */
import { keptAttempts } from "../../../../src/rpc/protocol/lineage/saved-files.ts";
import type { InodeId, WriteId } from "../../../../src/lib/ids.ts";
import { firstIdOf, nameOfXattr } from "../../../../src/master/state/core/keys.ts";
import { locksOf } from "../../../../src/master/state/content/locks.ts";
import { conflictKey, conflictPrefix } from "../../../../src/master/state/core/keys.ts";
import * as model from "../../../../src/master/state/core/model.ts";
import * as treeOpModel from "../../../../src/master/state/core/records/tree-ops.ts";
import * as writebackModel from "../../../../src/master/state/core/records/writeback.ts";
import {
  accessAclName,
  aclOfMode,
  defaultAclName,
  encodeAcl,
} from "../../../../src/rpc/inode-rules/acl.ts";
import type { ClientCommand } from "../../../../src/rpc/protocol/client-commands.ts";
import { endless } from "../../../../src/rpc/inode-rules/locks.ts";
import type { Extent } from "../../../../src/rpc/protocol/types/layouts.ts";
import type { FileKind, WriteType } from "../../../../src/rpc/protocol/namespace.ts";
import { inodeOf, mountOf, sessionOf } from "../../../../src/master/state/core/queries.ts";
import { reservationOf } from "../../../../src/master/state/core/block-file-queries.ts";
import { noPolicy, type PathPolicy, policyKeys } from "../../../../src/rpc/protocol/path-policy.ts";
import {
  blockSizeBytes,
  commitCommand,
  createCommand,
  extentsOver,
  nameOf,
} from "../machine-fixture.ts";
import { type Makers, names, type Present } from "./present.ts";
import { uploadPart } from "../../../../src/rpc/protocol/multipart.ts";
import { appended } from "../upload-fixture.ts";
import {
  draftOf,
  isPersisted,
  persistenceOf,
} from "../../../../src/master/state/core/file-states.ts";
import { mountMakers } from "./mount-commands.ts";

const kinds: readonly FileKind[] = [
  ...(["file", "file", "file", "directory", "directory"] as const),
  ...(["symlink", "fifo", "charDevice"] as const),
];
const writeTypes: readonly (WriteType | undefined)[] = [
  ...([undefined, undefined, "MUST_CACHE", "ASYNC_THROUGH", "THROUGH"] as const),
];

const isDirectory = ({ kind }: model.Inode) => kind === "directory";
const isFile = ({ kind }: model.Inode) => kind === "file";

function bucketDirectory(present: Present): InodeId {
  const isInBucket = (inode: model.Inode) =>
    isDirectory(inode) &&
    mountOf(present.machine.state, inode.mountId)?.uri.startsWith("s3:") === true;
  const found = present.inodes(isInBucket);
  return found.length === 0 ? present.directory() : present.one(found);
}

/** Generates a write of either one range or many small ones. */
function written(present: Present, writeId: WriteId, before: number) {
  if (present.once(5)) {
    const extents = Array.from({ length: 1001 }, (_, i): Extent => {
      const [blockIndex, offset] = [Math.floor(i / blockSizeBytes), i % blockSizeBytes];
      return { fileOffset: 2 * i, length: 1, writeId, blockIndex, offset };
    });
    return { extents, size: 2002 };
  }
  const from = present.below(250);
  const to = from + 1 + present.below(250);
  // Sometimes start deep in the block file, as if the earlier bytes were overwritten.
  const skipped = present.once(6) ? 1000 : 0;
  const extents = extentsOver(writeId, from, to).map((each) => ({
    ...each,
    blockIndex: each.blockIndex + skipped,
  }));
  return { extents, size: Math.max(to, before) };
}

/** Generates the fields that make a `create` start a part or a join. */
function ofUpload(present: Present) {
  const role = present.once(2) ? { partOf: present.upload() } : { joins: present.upload() };
  return { ...role, unnamed: true, exclusive: true, draft: present.once(20) };
}

function policy(present: Present): PathPolicy {
  const all: PathPolicy = {
    pin: {},
    ttl: {
      seconds: 1 + present.below(20),
      action: present.one(["free", "delete", "delete"] as const),
    },
    replication: { min: present.below(3), max: present.perhaps(1 + present.below(4)) },
    writeType: present.one(["MUST_CACHE", "THROUGH"] as const),
    readType: "NO_CACHE",
    trashSeconds: present.below(30),
    commitMarkers: ["a*"],
    cacheShare: { minBytes: present.perhaps(present.below(100)), maxBytes: present.perhaps(50) },
    writeReplicas: present.below(4),
    syncIntervalMs: present.below(100),
    owner: { uid: 7, gid: undefined, mode: undefined, umask: 0o22 },
    quota: { bytes: present.perhaps(5000 + present.below(5000)), inodes: 10 + present.below(40) },
  };
  const key = present.one(policyKeys);
  return { ...noPolicy, [key]: all[key] };
}

/** Picks an id, used or not, from one of the session's reservations. */
function reservedId(present: Present) {
  const { state } = present.machine;
  const writeId = present.id(sessionOf(state, present.session)?.reservations ?? []);
  const first = reservationOf(state, writeId)?.first ?? 1;
  return { inode: (first + present.below(8)) as InodeId, writeId };
}

export const clientMakers: Makers<ClientCommand["kind"]> = {
  create: (present) => {
    const fileKind = present.one(kinds);
    const isPlain = fileKind === "file";
    return createCommand(present.directory(), present.name(), {
      fileKind,
      mode: present.one([0o644, 0o755, 0o777, 0o4755]),
      uid: present.one([7, 1000]),
      target: fileKind === "symlink" ? "target" : undefined,
      lease: isPlain && present.session !== 0 && !present.once(3),
      draft: present.once(2),
      leaseDirectory: present.once(4),
      exclusive: !isPlain || present.once(2),
      writeType: present.one(writeTypes),
      ...(fileKind === "charDevice" ? { rdev: 5 } : {}),
      ...(isPlain && present.once(4) && { unnamed: true, exclusive: true, draft: false }),
      ...(isPlain && present.once(5) && ofUpload(present)),
    });
  },
  reserveInodes: () => ({ kind: "reserveInodes" }),
  releaseInodes: (present) => ({ kind: "releaseInodes", writeId: reservedId(present).writeId }),
  createFile: (present) => {
    const time = { sec: present.machine.wallSeconds, nsec: 0 };
    const size = 1 + present.below(blockSizeBytes);
    const changes = [
      { kind: "setXattr", name: "user.x", value: Buffer.from("value"), how: "set" },
      { kind: "setAttributes", mode: 0o600, uid: present.perhaps(7), gid: undefined },
    ] as const;
    return {
      kind: "createFile",
      parent: present.directory(),
      name: present.name(),
      reserved: reservedId(present),
      mode: 0o644,
      uid: 1000,
      gid: 1000,
      umask: undefined,
      byDefault: undefined,
      writeType: present.one(writeTypes),
      content: present.once(4) ? undefined : { size, holders: present.holders(), wanted: 2 },
      changes: present.some(changes, 2),
      times: { atime: time, mtime: time, ctime: time },
      staysOpen: present.once(4),
      withoutLease: present.once(2),
    };
  },
  publish: (present) => {
    const inode = present.file(
      ({ unpublished, lease }) => unpublished?.session === present.session && !lease,
    );
    const { unpublished, multipart, version = 1 } = inodeOf(present.machine.state, inode) ?? {};
    const upload = multipart?.kind === "whole" ? multipart.upload : undefined;
    const parent = unpublished?.parent ?? present.directory();
    const expected = present.once(5) ? { inode: undefined, version: undefined } : undefined;
    const below = present.perhaps(present.some(names, 2));
    const completed = present.once(8) ? present.perhaps(present.upload()) : upload;
    const completes =
      completed === undefined ? undefined : { upload: completed, version, result: "" };
    const isConditional = present.once(3);
    return {
      kind: "publish",
      completes,
      inode,
      parent,
      name: present.name(),
      below,
      expected,
      isConditional,
    };
  },
  unlinkConditionally: (present) => {
    const { parent, name } = present.edge((inode) => !isDirectory(inode));
    const inode = present.file(({ unpublished }) => unpublished?.session === present.session);
    return { kind: "unlinkConditionally", inode, parent, name };
  },
  putMarkerConditionally: (present) => ({
    kind: "putMarkerConditionally",
    inode: present.file(({ unpublished }) => unpublished?.session === present.session),
    properties: { headers: {}, tags: { a: "b" } },
    uid: 7,
    parent: present.directory(),
    name: present.name(),
    below: present.some(names, 2),
    exclusive: !present.once(4),
    maxMode: present.once(4) ? 0o700 : undefined,
  }),
  putMarker: (present) => ({
    kind: "putMarker",
    properties: { headers: {}, tags: { a: "b" } },
    uid: 7,
    parent: present.directory(),
    name: present.name(),
    below: present.some(names, 2),
    exclusive: present.once(4),
  }),
  startUpload: (present) => ({
    kind: "startUpload",
    directory: present.directory(),
    targetParent: present.directory(),
    key: present.name(),
    initiator: { uid: 7, name: "ann" },
    attributes: "",
  }),
  putPart: (present) => {
    const inode = present.file(
      ({ unpublished, lease, multipart }) =>
        unpublished?.session === present.session && !lease && multipart?.kind === "part",
    );
    const upload = inodeOf(present.machine.state, inode)?.multipart?.upload ?? present.upload();
    return { kind: "putPart", upload, number: present.below(4), inode, attributes: "" };
  },
  joinParts: (present) => {
    const inode = present.file(
      ({ unpublished, multipart }) =>
        unpublished?.session === present.session && multipart?.kind === "whole",
    );
    const { multipart, version = 1 } = inodeOf(present.machine.state, inode) ?? {};
    const upload = multipart?.upload ?? present.upload();
    const parts = present
      .records("uploadPart/", uploadPart)
      .filter((part) => inodeOf(present.machine.state, part.inode)!.multipart!.upload === upload)
      .map((part) => ({ number: part.number, inode: part.inode }));
    const offset = present.once(5) ? 50 * present.below(4) : 0;
    return { kind: "joinParts", upload, inode, version, parts: present.some(parts, 3), offset };
  },
  abortUpload: (present) => ({ kind: "abortUpload", upload: present.upload() }),
  link: (present) => ({
    kind: "link",
    inode: present.file(),
    parent: present.directory(),
    name: present.name(),
  }),
  unlink: (present) => {
    const { parent, name } = present.edge((inode) => !isDirectory(inode));
    return { kind: "unlink", parent, name, held: present.once(3), prune: present.once(2) };
  },
  rmdir: (present) => {
    const { parent, name } = present.edge((inode) => isDirectory(inode) && inode.childCount === 0);
    return { kind: "rmdir", parent, name, prune: present.once(2), whenEmpty: present.once(3) };
  },
  deleteTree: (present) => {
    const { parent, name } = present.edge();
    return { kind: "deleteTree", parent, name, inSteps: present.once(2) };
  },
  rename: (present) => {
    const from = present.edge();
    const to = present.once(2)
      ? present.edge()
      : { parent: present.directory(), name: present.name() };
    const exchange = present.once(3) || undefined;
    return {
      kind: "rename",
      sourceParent: from.parent,
      sourceName: from.name,
      targetParent: to.parent,
      targetName: to.name,
      noReplace: exchange === undefined && present.once(4),
      ...(exchange === undefined ? {} : { exchange }),
    };
  },
  setAttributes: (present) => ({
    kind: "setAttributes",
    inode: present.id(present.inodes()),
    mode: present.perhaps(present.below(0o10000)),
    uid: present.once(4) ? present.one([7, 1000]) : undefined,
    gid: present.once(4) ? 7 : undefined,
    atime: present.once(4) ? { sec: present.machine.wallSeconds, nsec: 5 } : undefined,
    mtime: present.once(4) ? { sec: 0, nsec: 0 } : undefined,
  }),
  touchAtimes: (present) => ({
    kind: "touchAtimes",
    reads: present.some(present.inodes(), 5).map((inode) => ({
      inode,
      at: { sec: present.machine.wallSeconds + 1 - present.below(3), nsec: 0 },
      previous: { sec: 0, nsec: 0 },
    })),
  }),
  startTreeOp: (present) => ({
    kind: "startTreeOp",
    inode: present.once(3) ? present.id(present.inodes()) : present.directory(),
    change: {
      mode: { absolute: present.one([0o755, 0o700, 0o10000]), clauses: [] },
      uid: present.once(3) ? 7 : undefined,
      gid: undefined,
    },
  }),
  startDataJob: (present) => ({
    kind: "startDataJob",
    inode: present.once(3) ? present.id(present.inodes()) : present.directory(),
    job: {
      what: present.one(["load", "free", "persist", "replicate"] as const),
      replicas: present.below(4),
      pattern: present.once(3) ? "**/a*" : undefined,
      bytesPerSecond: present.once(3) ? present.below(3) : undefined,
    },
  }),
  startRestore: (present) => ({
    kind: "startRestore",
    from: bucketDirectory(present),
    below: present.once(3) ? `${present.name()}/${present.name()}` : present.name(),
    asOfMs: 1000,
    isDryRun: present.once(5),
    to: present.once(3) ? { parent: present.directory(), name: present.name() } : undefined,
  }),
  cancelTreeOp: (present) => ({
    kind: "cancelTreeOp",
    treeOp: present.id(present.machine.state.read(treeOpModel.treeOpIds, "meta/treeOps") ?? []),
  }),
  setXattr: (present) => {
    const acl = present.once(3);
    return {
      kind: "setXattr",
      inode: present.id(present.inodes((inode) => isFile(inode) || isDirectory(inode))),
      name: acl ? present.one([accessAclName, defaultAclName]) : present.one(["user.x", "user.y"]),
      value: acl ? encodeAcl(aclOfMode(present.below(0o777))) : Buffer.from("value"),
      how: present.one(["set", "set", "create", "replace"] as const),
    };
  },
  removeXattr: (present) => {
    const key = present.keys("xattr/");
    const of = key.length === 0 ? undefined : present.one(key);
    return {
      kind: "removeXattr",
      inode: of === undefined ? present.id(present.inodes()) : (firstIdOf(of) as InodeId),
      name: of === undefined ? "user.x" : nameOfXattr(of),
    };
  },
  setProperties: (present) => ({
    kind: "setProperties",
    inode: present.id(present.inodes()),
    properties: {
      headers: present.once(3) ? { "content-type": "x/y" } : undefined,
      tags: present.one([{}, { a: "1" }, { "": "invalid" }]),
    },
  }),
  setPathPolicy: (present) => ({
    kind: "setPathPolicy",
    inode: present.once(4) ? present.file() : present.directory(),
    policy: policy(present),
  }),
  clearPathPolicy: (present) => ({
    kind: "clearPathPolicy",
    inode: present.id(present.inodes(({ policies }) => policies !== undefined)),
    keys: present.once(3) ? [] : present.some(policyKeys, 9),
  }),
  restoreTrash: (present) => {
    const { path, id, origin } = present.trashItem();
    const isElsewhere = present.once(2);
    const place = isElsewhere
      ? { parent: present.directory(), name: present.name() }
      : { parent: origin?.parent ?? present.directory(), name: nameOf(path) };
    const force = present.once(2);
    return { kind: "restoreTrash", item: { path, id }, ...place, force, isElsewhere };
  },
  emptyTrash: (present) => {
    const { path, id } = present.trashItem();
    return { kind: "emptyTrash", items: [{ path, id }] };
  },
  lowerHeight: (present) => {
    const directory = present.directory();
    const below = present.inodes(
      (inode) => inode.kind === "directory" && inode.link?.parent === directory,
    );
    return { kind: "lowerHeight", directory, below: present.once(4) ? below.slice(1) : below };
  },
  setTtlClock: (present) => ({ kind: "setTtlClock", accept: present.once(2) }),
  truncate: (present) => ({
    kind: "truncate",
    inode: present.file(({ size }) => size > 0),
    size: present.once(3) ? 0 : present.below(600),
    draft: !present.once(3),
  }),
  endDraft: (present) => {
    const inode = present.file((file) => draftOf(file)?.session === present.session);
    const outcome = present.one(["complete", "interrupted", "discarded"] as const);
    return { kind: "endDraft", inode, version: present.versionOf(inode), outcome };
  },
  revert: (present) => ({
    kind: "revert",
    inode: present.file((file) => file.persistedVersion > 0 && file.content.kind !== "object"),
  }),
  punch: (present) => {
    const from = present.below(400);
    const inode = present.file(({ size }) => size > 0);
    return { kind: "punch", inode, from, to: from + present.below(300) };
  },
  lease: (present) => ({ kind: "lease", inode: present.file() }),
  commit: (present) => {
    const inode = present.leased();
    if (inode === undefined) {
      return commitCommand({ inode: present.file(), writeId: 1 as WriteId, size: 5 });
    }
    const writeId = inode.lease!.writeId;
    return commitCommand({
      inode: inode.id,
      writeId,
      holders: present.holders(),
      baseVersion: present.once(20) ? 0 : inode.version,
      release: present.once(2),
      sealOnly: present.once(10),
      endsDraft: present.once(4),
      leasesAgain: present.once(4),
      closes: present.once(2),
      wanted: present.perhaps(1 + present.below(3)),
      seenAt: present.perhaps({ sec: inode.ctime.sec + present.below(20) - 5, nsec: 1 }),
      ...(inode.multipart?.kind !== "part" || present.once(5)
        ? written(present, writeId, inode.size)
        : appended(writeId, inode.size, 1 + present.below(250))),
    });
  },
  releaseLease: (present) => {
    const { id, lease } = present.leased() ?? { id: present.file(), lease: undefined };
    return { kind: "releaseLease", inode: id, writeId: lease?.writeId ?? (1 as WriteId) };
  },
  retain: (present) => {
    const inode = present.file();
    const version = present.versionOf(inode);
    return { kind: "retain", inode, version: 1 + present.below(version + 1) };
  },
  release: (present) => {
    const inode = present.file(({ holds }) => holds > 0);
    return {
      kind: "release",
      inode,
      ...(present.once(2) ? {} : { version: 1 + present.below(3) }),
    };
  },
  persist: (present) => ({
    kind: "persist",
    inode: present.file(({ writeback }) => persistenceOf[writeback.kind] === "none"),
  }),
  lock: (present) => {
    const family = present.one(["flock", "fcntl", "fcntl"] as const);
    const from = family === "flock" ? 0 : present.below(20);
    return {
      kind: "lock",
      inode: present.locked(),
      family,
      from,
      owner: present.one(["p", "q"]),
      to: family === "flock" || present.once(4) ? endless : from + 1 + present.below(20),
      isExclusive: present.once(2),
      process: 1,
      waits: !present.once(3),
    };
  },
  unlock: (present) => ({
    kind: "unlock",
    inode: present.locked(),
    family: present.one(["flock", "fcntl", "fcntl"] as const),
    owner: present.one(["p", "q"]),
    from: present.once(2) ? 0 : present.below(20),
    to: present.once(2) ? endless : 30,
  }),
  delegateLocks: (present) => {
    const inode = present.locked();
    const { held } = locksOf(present.machine.state, inode);
    return { kind: "delegateLocks", inode, locks: present.once(5) ? [] : held };
  },
  recallLocks: (present) => ({ kind: "recallLocks", inode: present.locked() }),
  returnLocks: (present) => {
    const inode = present.locked();
    const { held } = locksOf(present.machine.state, inode);
    return { kind: "returnLocks", inode, locks: held.filter(() => !present.once(3)) };
  },
  acquireDirectories: (present) => ({
    kind: "acquireDirectories",
    inodes: [present.directory(), present.directory()],
    mode: present.one(["shared", "exclusive"] as const),
  }),
  releaseDirectories: (present) => ({ kind: "releaseDirectories", leases: present.recalls() }),
  resumeSession: () => ({ kind: "resumeSession", keptDrafts: [] }),
  endLockWait: (present) => {
    const inode = present.locked();
    const waits = locksOf(present.machine.state, inode).waiting;
    return { kind: "endLockWait", inode, wait: present.id(waits.map(({ position }) => position)) };
  },
  endLeaseWait: (present) => {
    const recalled = present.marked("recall/");
    const inode = recalled.length === 0 ? present.file() : present.id(recalled);
    const waiters = inodeOf(present.machine.state, inode)?.leaseQueue?.waiters ?? [];
    return { kind: "endLeaseWait", inode, wait: present.id(waiters.map(({ wait }) => wait)) };
  },
  retryWriteback: (present) => ({ kind: "retryWriteback", op: present.writebackEntry(true) }),
  discardWriteback: (present) => ({ kind: "discardWriteback", op: present.writebackEntry(true) }),
  dismissConflicts: (present) => {
    const some = present.some(present.records(conflictPrefix, writebackModel.conflict), 2);
    const ids = some.map(({ parent, name }) =>
      conflictKey(parent, name).slice(conflictPrefix.length),
    );
    return { kind: "dismissConflicts", ids };
  },
  drainWorker: (present) => ({
    kind: "drainWorker",
    worker: present.id(present.workers()),
    end: present.once(3),
    bytesPerSecond: present.perhaps(present.below(3)),
  }),
  forgetWorker: (present) => {
    const lost = present.records("worker/", model.worker).filter(({ state }) => state === "lost");
    return { kind: "forgetWorker", worker: present.id(lost.map(({ id }) => id)) };
  },
  ...mountMakers,
  addUser: (present) => ({
    kind: "addUser",
    user: {
      name: present.one(["ann", "bob"]),
      role: "user",
      uid: present.below(9),
      gid: 1,
      groups: [2],
    },
  }),
  removeUser: (present) => ({ kind: "removeUser", name: present.one(["bob", "eve"]) }),
  revokeToken: (present) => ({ kind: "revokeToken", id: `${present.one(["ann", "bob"])}-1` }),
  deleteDataPolicy: (present) => ({ kind: "deleteDataPolicy", name: dataPolicy(present) }),
  runDataPolicy: (present) => ({
    kind: "runDataPolicy",
    name: dataPolicy(present),
    isDryRun: present.once(4),
    bytesPerSecond: present.perhaps(9),
  }),
  recordLineage: (present) => {
    const input = present.file(isPersisted);
    const version = present.versionOf(input);
    const outputs = present.some(names, 2).map((name) => {
      const kind = present.once(3) ? ("directory" as const) : undefined;
      return { path: `/${name}`, parent: present.directory(), name, kind };
    });
    return {
      kind: "recordLineage",
      replaces: present.once(4) ? present.lineage().id : undefined,
      inputs: present.once(2) ? [] : [{ path: "/input", inode: input, version }],
      outputs,
      job: {
        argv: ["true"],
        environment: {},
        timeoutMs: 1000,
        captureStdout: false,
        deterministic: present.once(4) ? false : undefined,
      },
      uid: 1000,
      gid: 1000,
    };
  },
  tagRun: (present) => ({
    kind: "tagRun",
    lineage: present.lineage(({ committed, isSuperseded }) => committed && isSuperseded === true)
      .id,
    tag: present.one(["best", "old"]),
    isRemoved: present.once(2),
  }),
  configureLineage: (present) => ({
    kind: "configureLineage",
    lineage: present.lineage().id,
    labels: {},
    timeoutMs: 2000,
    name: present.once(2) ? "renamed" : undefined,
    attempts: undefined,
    checkpoint: "lazy",
  }),
  dropAttempts: (present) => {
    const rows = present.records("keptAttempts/", keptAttempts);
    const none = { place: { uid: 0, isAdmin: true, path: "/" }, attempts: [] };
    const { place, attempts } = rows.length === 0 ? none : present.one(rows);
    return { kind: "dropAttempts", place, epochs: attempts.slice(0, 1).map(({ epoch }) => epoch) };
  },
  deleteLineage: (present) => ({ kind: "deleteLineage", lineage: present.lineage().id }),
};

function dataPolicy(present: Present): string {
  const known = present.records("datapolicy/", treeOpModel.dataPolicy).map(({ name }) => name);
  return known.length === 0 ? "a" : present.one(known);
}

/**
 * Keys of the replicated state: a table prefix, 8-byte big-endian ids (which sort numerically) and
 * an optional name. Keys are latin1 strings, one character per byte. model.ts has the values.
 *
 * Invariant: every scanned prefix ends in "/", so incrementing that byte gives the range's end.
 */
import type {
  DataPolicyId,
  InodeId,
  LineageId,
  MountId,
  SessionId,
  TreeOpId,
  WritebackOpId,
  WorkerId,
  WriteId,
} from "../../../lib/ids.ts";
import { type KeyRange, prefixRange } from "../../metastore/types.ts";

const idLength = 8;

/** An integer below 2^53 as 8 characters that sort like the integer. */
function id(value: number): string {
  const high = Math.floor(value / 2 ** 32);
  const low = value >>> 0;
  return String.fromCharCode(
    (high >>> 24) & 0xff,
    (high >>> 16) & 0xff,
    (high >>> 8) & 0xff,
    high & 0xff,
    low >>> 24,
    (low >>> 16) & 0xff,
    (low >>> 8) & 0xff,
    low & 0xff,
  );
}

function idAt(key: string, offset: number): number {
  let value = 0;
  for (let i = 0; i < idLength; i++) value = value * 256 + key.charCodeAt(offset + i);
  return value;
}

/** Returns the first id after a key's table prefix. */
export function firstIdOf(key: string): number {
  return idAt(key, key.indexOf("/") + 1);
}

function lastIdOf(key: string): number {
  return idAt(key, key.length - idLength);
}

/** Returns the function that builds a table's keys of the form `<prefix><id>`. */
// oxlint-disable-next-line typescript/no-unnecessary-type-parameters -- keeps kinds of ids apart
function keyById<Id extends number>(prefix: string): (value: Id) => string {
  return (value) => prefix + id(value);
}

/** Like `keyById`, for `<prefix><id>/<id>`. */
// oxlint-disable-next-line typescript/no-unnecessary-type-parameters -- keeps kinds of ids apart
function keyByIds<A extends number, B extends number>(prefix: string): (a: A, b: B) => string {
  return (a, b) => `${prefix}${id(a)}/${id(b)}`;
}

/** Like `keyById`, for `<prefix><inode>/<name>`. */
function keyByName(prefix: string): (inode: InodeId, name: string) => string {
  return (inode, name) => `${prefix}${id(inode)}/${name}`;
}

/** Returns the function that gives the range of a table's keys that begin with `<prefix><id>/`. */
// oxlint-disable-next-line typescript/no-unnecessary-type-parameters -- keeps kinds of ids apart
function rangeById<Id extends number>(prefix: string): (value: Id) => KeyRange {
  return (value) => prefixRange(`${prefix}${id(value)}/`);
}

/**
 * Number of slots in the cache of `idKeys`. It is prime because most ids are log positions, which
 * tend to be multiples of 1,024 and would collide in a table whose size is a power of two.
 */
const slots = 4093;

/**
 * Wraps a function that builds a key from an id with a small cache, because building and hashing
 * the key string costs more than the lookup that uses it.
 */
function idKeys<Id extends number>(make: (value: Id) => string): (value: Id) => string {
  const ids = new Float64Array(slots);
  const keys = new Array<string>(slots).fill("");
  return (value) => {
    const slot = value % slots;
    if (ids[slot] === value && value !== 0) return keys[slot]!;
    ids[slot] = value;
    return (keys[slot] = make(value));
  };
}

export const clusterKey = "meta/cluster";
export const termsKey = "meta/terms";
export const clockKey = "meta/clock";
export const clockStopsKey = "meta/clockStops";
/** The last committed cluster membership. */
export const configurationKey = "meta/configuration";
/** Ids of all mounts. */
export const mountIdsKey = "meta/mounts";
/**
 * The last wall-clock reading that TTL expiry accepted, paired with the cluster's monotonic time at
 * that moment. Used to detect jumps of the wall clock.
 */
export const ttlClockKey = "meta/ttlClock";
/** Counts of the path policies, such as quotas, that are set anywhere in the namespace. */
export const treeKey = "meta/tree";
/** Number of inodes that exist. */
export const inodeCountKey = "meta/inodes";

/** Exists if any directory or mount has ever had its own UFS sync interval. */
export const syncIntervalsKey = "meta/syncIntervals";
/** Key of the revoked certificates and rotated secrets, oldest first. */
export const revocationsKey = "meta/revocations";
/** Key of the join tokens, oldest first. */
export const joinTokensKey = "meta/joinTokens";

export type CounterName = keyof typeof counterKeys;
/** Key of the counter that holds the next id of a kind. */
export function counterKey(name: CounterName): string {
  return counterKeys[name];
}
export const counterKeys = {
  Inode: "meta/nextInode",
  Mount: "meta/nextMount",
  Worker: "meta/nextWorker",
  Lineage: "meta/nextLineage",
  WritebackOp: "meta/nextWritebackOp",
  TreeOp: "meta/nextTreeOp",
  TrashedFile: "meta/nextTrashedFile",
  DataPolicy: "meta/nextDataPolicy",
};

export const inodeKey: (inode: InodeId) => string = idKeys(flatInodeKey);
/**
 * Builds "inode/" plus the id with a single call. V8 stores a concatenated string in pieces and
 * must copy it when it is first used as a map key, which is slow on this hot path.
 */
function flatInodeKey(inode: number): string {
  const high = Math.floor(inode / 2 ** 32);
  const low = inode >>> 0;
  return String.fromCharCode(
    0x69,
    0x6e,
    0x6f,
    0x64,
    0x65,
    0x2f,
    (high >>> 24) & 0xff,
    (high >>> 16) & 0xff,
    (high >>> 8) & 0xff,
    high & 0xff,
    low >>> 24,
    (low >>> 16) & 0xff,
    (low >>> 8) & 0xff,
    low & 0xff,
  );
}
export function isInodeKey(key: string): boolean {
  return key.startsWith("inode/");
}

const edgePrefixLength = "edge/".length + idLength + 1;
const edgePrefix = idKeys((parent) => `edge/${id(parent)}/`);
/**
 * The most recently built directory entry key. It is cached because a command usually needs the
 * same key several times.
 */
const lastEdge = { parent: 0 as InodeId, name: "", key: edgePrefix(0) };
export function edgeKey(parent: InodeId, name: string): string {
  if (lastEdge.parent !== parent || lastEdge.name !== name) {
    lastEdge.parent = parent;
    lastEdge.name = name;
    lastEdge.key = edgePrefix(parent) + name;
  }
  return lastEdge.key;
}
export function edgeRange(parent: InodeId): KeyRange {
  return prefixRange(edgeKey(parent, ""));
}
/** Returns the file name from the key of a directory entry. */
export function nameOfEdge(key: string): string {
  return key.slice(edgePrefixLength);
}

/** Key of the policy set directly on a file or directory. */
export const policyRowKey = keyById<InodeId>("policy/");
/** Returns the key range of the policies of all inodes with an id above `after`. */
export function policyRange(after: InodeId | undefined): KeyRange {
  const all = prefixRange("policy/");
  return after === undefined ? all : { from: policyRowKey((after + 1) as InodeId), to: all.to };
}

/** Key of the list of directory entries (parent and name) that point to a hard-linked inode. */
export const parentKey = keyById<InodeId>("parent/");

/** Marks a name that a queued write-back operation will remove from the UFS. */
export const tombstoneKey = keyByName("tombstone/");
/** The name in a `tombstoneKey`. */
export function nameOfTombstone(key: string): string {
  return key.slice("tombstone/".length + idLength + 1);
}

/** Key of an extended attribute. `name` includes the namespace, as in `user.comment`. */
export const xattrKey = keyByName("xattr/");
export const xattrRange = rangeById<InodeId>("xattr/");
/** The name in an `xattrKey`. */
export function nameOfXattr(key: string): string {
  return key.slice(xattrPrefixLength);
}
const xattrPrefixLength = "xattr/".length + idLength + 1;

/** Marks the target name of a rename or hard link that has not reached the UFS yet. */
export const arrivalKey = keyByName("arrival/");
/** The name in an `arrivalKey`. */
export function nameOfArrival(key: string): string {
  return key.slice("arrival/".length + idLength + 1);
}

/** Key of the object version that Weir expects in the UFS (writeback/base-versions.ts). */
export const baseKey = keyByName("base/");

export const conflictPrefix = "conflict/";
/** Key of the write-back conflict recorded for a directory entry. */
export const conflictKey = keyByName(conflictPrefix);
/** The entry that a conflict's id names. The id is its key without the prefix. */
export function entryOfConflictId(conflict: string): { parent: InodeId; name: string } {
  return { parent: idAt(conflict, 0) as InodeId, name: conflict.slice(idLength + 1) };
}

/**
 * The inode fields that determine the key prefix of its extents. Starting a new generation changes
 * the prefix, which empties the file at once; the old extents are deleted later.
 */
export interface ExtentOwner {
  readonly id: InodeId;
  readonly cleared?: { readonly generation: number } | undefined;
}
function extentPrefix(owner: ExtentOwner): string {
  const generation = owner.cleared?.generation ?? 0;
  return generation === 0
    ? `extent/${id(owner.id)}/`
    : `extents/${id(owner.id)}/${id(generation)}/`;
}
export function extentKey(owner: ExtentOwner, fileOffset: number): string {
  return extentPrefix(owner) + id(fileOffset);
}
/** Keys of all extents that begin at `fileOffset` or later, but before `end`. */
export function extentRange(owner: ExtentOwner, fileOffset = 0, end?: number): KeyRange {
  const from = extentKey(owner, fileOffset);
  return {
    from,
    to: end === undefined ? prefixRange(extentPrefix(owner)).to : extentKey(owner, end),
  };
}
/** Returns the key ranges of all of an inode's extents, including old ones awaiting deletion. */
export function allExtents(inode: InodeId): readonly KeyRange[] {
  return [prefixRange(`extent/${id(inode)}/`), prefixRange(`extents/${id(inode)}/`)];
}
/** The file offset in an `extentKey`. */
export const offsetOfExtent = lastIdOf;

/** Returns the generation number (see `ExtentOwner`) from an extent's key. */
export function generationOfExtent(key: string): number {
  return key.startsWith("extents/") ? idAt(key, key.length - 2 * idLength - 1) : 0;
}

/** Key that marks an emptied file's old extents for deletion in the background. */
export function clearingKey(inode: InodeId, generation: number): string {
  return `clearing/${id(inode)}/${id(generation)}`;
}
export const clearingRange = prefixRange("clearing/");
/** The inode and the generation in a `clearingKey`. */
export function clearingOfKey(key: string): { inode: InodeId; generation: number } {
  return {
    inode: idAt(key, key.length - 2 * idLength - 1) as InodeId,
    generation: lastIdOf(key),
  };
}

/** Marks a file for compaction. */
export const compactKey = keyById<InodeId>("compact/");
export const compactRange = prefixRange("compact/");

/** Marks a file for block file garbage collection. */
export const sparseKey = keyById<InodeId>("sparse/");
export const sparseRange = prefixRange("sparse/");

export const blockFileKey = keyByIds<InodeId, WriteId>("blockFile/");
export const blockFileRange = rangeById<InodeId>("blockFile/");
/** The write id in a `blockFileKey`. */
export const writeIdOfBlockFile = lastIdOf as (key: string) => WriteId;

/** Index from a worker to the dirty block files that it holds. */
export function holderIndexKey(worker: WorkerId, inode: InodeId, writeId: WriteId): string {
  return `dirty/${id(worker)}/${id(inode)}/${id(writeId)}`;
}
export const holderIndexRange = rangeById<WorkerId>("dirty/");

/** Key in the index of under-replicated block files, which is sorted by current replica count. */
export function underReplicatedKey(
  writeReplicas: number,
  inode: InodeId,
  writeId: WriteId,
): string {
  return `short/${id(writeReplicas)}/${id(inode)}/${id(writeId)}`;
}
/** Returns the index range of block files held by fewer than `writeReplicas` workers. */
export function underReplicatedRange(writeReplicas: number): KeyRange {
  return { from: "short/", to: `short/${id(writeReplicas)}/` };
}

/**
 * Key of the record of a block file's staging object: a temporary UFS copy of dirty data, made when
 * tiers are full. The record may exist before the object does.
 */
export const stagingKey = keyByIds<InodeId, WriteId>("staging/");
export const allMountsRange = prefixRange("mount/");
export const allStagingRange = prefixRange("staging/");

/** Extracts the block file id from a `holderIndexKey`, `underReplicatedKey` or `stagingKey`. */
export function blockFileOfKey(key: string): { inode: InodeId; writeId: WriteId } {
  return {
    inode: idAt(key, key.length - 2 * idLength - 1) as InodeId,
    writeId: lastIdOf(key) as WriteId,
  };
}

export const sessionKey = idKeys(keyById<SessionId>("session/"));
export const sessionRange = prefixRange("session/");
export const sessionOfKey = lastIdOf as (key: string) => SessionId;

export const reservationKey = idKeys(keyById<WriteId>("reserved/"));
export const generationKey = keyById<InodeId>("generation/");
export const indexBuildKey = keyById<MountId>("indexbuild/");
/** Key of the parts that one task of a build has made. Tasks are numbered from 0. */
export function indexResultKey(mount: MountId, number: number): string {
  return `indexresult/${id(mount)}/${id(number)}`;
}

export const abandonedWriteKey = keyById<WriteId>("abandoned/");
export const abandonedWriteRange = prefixRange("abandoned/");

/** Key of the number of sessions that a user has open. */
export function sessionCountKey(owner: string): string {
  return `sessions/${owner}`;
}

export function derivedIdKey(uidOrGid: number): string {
  return `derivedid/${uidOrGid}`;
}

export function hostKey(name: string): string {
  return `host/${name}`;
}
/** Returns the key range of the joined hosts whose names sort after `after`. */
export function hostRange(after: string | undefined): KeyRange {
  const all = prefixRange("host/");
  return after === undefined ? all : { from: `${hostKey(after)}\0`, to: all.to };
}

export function userKey(name: string): string {
  return `user/${name}`;
}
/** Returns the key range of the users whose names sort after `after`. */
export function userRange(after: string | undefined): KeyRange {
  const all = prefixRange("user/");
  return after === undefined ? all : { from: `${userKey(after)}\0`, to: all.to };
}

/** Number of consecutive requests whose cached responses share a row. */
const sequencesPerRow = 16;
const answersPrefix = idKeys((session) => `answers/${id(session)}/`);
const lastAnswers = { session: 0 as SessionId, row: -1, key: "" };
/** Key of the row that holds the cached response to request `sequence`. */
export function responsesKey(session: SessionId, sequence: number): string {
  const row = Math.floor(sequence / sequencesPerRow);
  if (lastAnswers.session !== session || lastAnswers.row !== row) {
    lastAnswers.session = session;
    lastAnswers.row = row;
    lastAnswers.key = answersPrefix(session) + id(row);
  }
  return lastAnswers.key;
}
export function responsesRange(session: SessionId): KeyRange {
  return prefixRange(answersPrefix(session));
}
export function isFirstOfRow(sequence: number): boolean {
  return sequence % sequencesPerRow === 0;
}
/**
 * Returns the sequence number at which the next row of cached responses begins, after the row that
 * holds `sequence`.
 */
export function nextResponsesRow(sequence: number): number {
  return (Math.floor(sequence / sequencesPerRow) + 1) * sequencesPerRow;
}

/** Key of a cached response that is too large for a shared row. */
export function resultKey(session: SessionId, sequence: number): string {
  return `result/${id(session)}/${id(sequence)}`;
}
export const resultRange = rangeById<SessionId>("result/");

/** Index from a session to its write leases. */
export const leaseKey = keyByIds<SessionId, InodeId>("lease/");
export const leaseRange = rangeById<SessionId>("lease/");
export const allLeasesRange = prefixRange("lease/");

/**
 * Key in the index of a session's drafts: files that it created or truncated and is still writing.
 */
export const draftKey = keyByIds<SessionId, InodeId>("draft/");
export const draftRange = rangeById<SessionId>("draft/");
export const allDraftsRange = prefixRange("draft/");

/** Marks a write lease that another session is waiting for. */
export const recallKey = keyById<InodeId>("recall/");
export const recallRange = prefixRange("recall/");

/** Key of the set of leases on a directory. */
export const directoryLeasesKey = idKeys(keyById<InodeId>("dirlease/"));
/** Key of a directory's lease counts, and of its place in the tree of leased directories. */
export const leaseNodeKey = idKeys(keyById<InodeId>("dirnode/"));
/** Key of the set of subdirectories that have directory leases of a class in their trees. */
export function leasedBelowKey(directory: InodeId, leaseClass: string): string {
  return `dirbelow/${id(directory)}${leaseClass[0]}`;
}
/** Key of the set of ordinary users who may have directory leases in a directory's tree. */
export const usersBelowKey = keyById<InodeId>("dirmark/");
/** Key of a session's counts of directory leases. */
export const holdingsKey = idKeys(keyById<SessionId>("dirholder/"));
export const holdingsRange = prefixRange("dirholder/");
/** Key of the set of directories that a session has leased. */
export const heldDirectoriesKey = keyById<SessionId>("dirheld/");
/** Key of an ordinary user's counts of directory leases. */
export const userHoldingsKey = keyById<number>("diruser/");
/** Key of the set of an ordinary user's sessions that have directory leases. */
export const userSessionsKey = keyById<number>("dirsessions/");
/** The cluster's counts of directory leases. Absent if there are none. */
export const leaseSummaryKey = "meta/directoryLeases";
/** Key of the classes of leases that must not be granted on a directory or in its tree for now. */
export const bansKey = keyById<InodeId>("ban/");
/** Key of a batch in the queue from which expired bans are removed. */
export const banBatchKey = keyById<number>("banned/");
/** Key of the bounds of that queue. */
export const contentionKey = "meta/contention";

export const conditionalWritesKey = "meta/conditionalWrites";
/** Key of the records of the local files whose ids have this hash. */
export const ctimesKey = keyById<number>("ctimes/");

/** Locks on a file. */
export const lockKey = keyById<InodeId>("lock/");
/** Index from a session to the inodes on which it holds or awaits locks. */
export const lockerKey = keyByIds<SessionId, InodeId>("locker/");
export const lockerRange = rangeById<SessionId>("locker/");

/** Index from a session to the inodes that it keeps alive after unlink. */
export const retainedKey = keyByIds<SessionId, InodeId>("retained/");
/** Key of the list of a file's versions that are retained because clients still have them open. */
export const readingKey = keyById<InodeId>("reading/");
export const retainedRange = rangeById<SessionId>("retained/");
/** Returns the inode id at the end of a key such as `leaseKey` or `policyRowKey`. */
export const inodeAtEnd = lastIdOf as (key: string) => InodeId;

export const mountKey = idKeys(keyById<MountId>("mount/"));

export const workerKey = keyById<WorkerId>("worker/");
/**
 * Key that maps a worker's UUID to its id. The UUID is UTF-8 encoded, since keys are byte strings.
 */
export function workerUuidKey(uuid: string): string {
  return `uuid/${Buffer.from(uuid, "utf8").toString("latin1")}`;
}

/**
 * Key of a page of a job's input manifest, the list of files that its directory and glob inputs
 * select. Pages are numbered from 1.
 */
export function inputPageKey(manifest: number, page: number): string {
  return `inputpage/${id(manifest)}/${id(page)}`;
}
/**
 * Key that marks an unused input manifest for deletion. The value is the number of pages left to
 * delete.
 */
export const inputGarbageKey = keyById<number>("inputgc/");
export const inputGarbageRange = prefixRange("inputgc/");

export const lineageKey = keyById<LineageId>("lineage/");
/** The id in a `lineageKey`. */
export const lineageOfKey = lastIdOf as (key: string) => LineageId;
export function lineageRange(after: LineageId | undefined): KeyRange {
  const from = after === undefined ? "lineage/" : lineageKey((after + 1) as LineageId);
  return { from, to: prefixRange("lineage/").to };
}

export const jobVersionsKey = keyById<LineageId>("jobVersions/");
/**
 * Key that maps a job's name to its first version. Each owner has separate names. Admins share the
 * names under uid 0, which is safe because no ordinary user can record a job as uid 0.
 */
export function jobNameKey(owner: { uid: number; isAdmin: boolean }, name: string): string {
  return `jobName/${id(owner.isAdmin ? 0 : owner.uid)}/${Buffer.from(name).toString("latin1")}`;
}
/** Key that maps a tag to its run. Each owner has separate tags, as with `jobNameKey`. */
export function runTagKey(owner: { uid: number; isAdmin: boolean }, tag: string): string {
  return `runTag/${id(owner.isAdmin ? 0 : owner.uid)}/${Buffer.from(tag).toString("latin1")}`;
}
/** The `runTagKey`s of a tag's holds on upstream runs. */
export function runHoldRange(owner: { uid: number; isAdmin: boolean }, tag: string) {
  return prefixRange(runTagKey(owner, `${tag}/`));
}
/**
 * Marks a job version that a newer one has replaced, until the reaper has archived or deleted its
 * record.
 */
export const supersededKey = keyById<LineageId>("superseded/");
export const supersededRange = prefixRange("superseded/");

/** Key of a job's kept attempts. `path` is that of its first output. */
export function keptAttemptsKey(place: { uid: number; isAdmin: boolean; path: string }): string {
  return `keptAttempts/${id(place.isAdmin ? 0 : place.uid)}/${place.path}`;
}
export function keptAttemptsRange(owner: { uid: number; isAdmin: boolean }): KeyRange {
  return prefixRange(keptAttemptsKey({ ...owner, path: "" }));
}
export const allKeptAttemptsRange = prefixRange("keptAttempts/");

export const outputTreeKey = keyById<InodeId>("outputTree/");
export function outputEntryKey(root: InodeId, index: number): string {
  return `outputEntry/${id(root)}/${id(index)}`;
}
export const outputChargeKey = keyById<InodeId>("outputCharge/");
export const outputUsageKey = keyById<InodeId>("outputUsage/");
export const keptUsageKey = keyById<InodeId>("keptUsage/");

export const unlinkedUsageKey = keyById<InodeId>("unlinkedUsage/");
export const outputWorkKey = keyById<InodeId>("outputWork/");
export const outputWorkRange = prefixRange("outputWork/");

/** Keys of a code file's content and reference count. `codeId` is "<owner>/<hash>". */
export function codeKey(codeId: string): string {
  return `code/${codeId}`;
}
export function codeReferencesKey(codeId: string): string {
  return `coderef/${codeId}`;
}

export const writebackOpKey = keyByIds<MountId, WritebackOpId>("ufsop/");
export function writebackOpRange(mount: MountId, after?: WritebackOpId): KeyRange {
  const prefix = `ufsop/${id(mount)}/`;
  const range = prefixRange(prefix);
  return after === undefined
    ? range
    : { from: writebackOpKey(mount, (after + 1) as WritebackOpId), to: range.to };
}

/**
 * Key in the index of queued write-back operations that move UFS objects (see `isMove`). The value
 * is the operation's id.
 */
export const ufsMoveKey = keyByIds<MountId, WritebackOpId>("ufsmove/");
export const ufsMoveRange = rangeById<MountId>("ufsmove/");

/** Key of a row in a mount's hash table of places in the write-back queue (writeback/places.ts). */
export const leftPlacesKey = keyByIds<MountId, number>("ufsplace/");

export const treeOpKey = keyById<TreeOpId>("treeop/");
export const treeOpOfKey = lastIdOf as (key: string) => TreeOpId;
/** Key range of all tree operations (background jobs over a directory tree), oldest first. */
export const treeOpRange = prefixRange("treeop/");

/**
 * Key of the list of ids of all recorded tree operations (background jobs over a directory tree).
 */
export const treeOpIdsKey = "meta/treeOps";
/** Ids of all data policies. */
export const dataPolicyIdsKey = "meta/dataPolicies";
export const dataPolicyKey = keyById<DataPolicyId>("datapolicy/");

/** Key of a directory that a recursive background operation has yet to finish processing. */
export const treeDirectoryKey = keyByIds<TreeOpId, InodeId>("treedir/");
export const treeDirectoryRange = rangeById<TreeOpId>("treedir/");

const garbagePrefix = "garbage/";
const garbageKeyLength = garbagePrefix.length + 3 * idLength + 2;

/**
 * Identifies an item awaiting garbage collection: a block file, or a whole inode if `writeId` is 0.
 * `retiredAtMs` is the cluster time at which it became garbage.
 */
export interface GarbageId {
  readonly retiredAtMs: number;
  readonly inode: InodeId;
  readonly writeId: WriteId;
}
export const wholeInode = 0 as WriteId;
export function garbageKey(garbage: GarbageId): string {
  return `${garbagePrefix}${id(garbage.retiredAtMs)}/${id(garbage.inode)}/${id(garbage.writeId)}`;
}
/** Parses a `garbageKey`. Returns undefined for any other string. */
export function parseGarbageKey(key: string): GarbageId | undefined {
  if (key.length !== garbageKeyLength || !key.startsWith(garbagePrefix)) return undefined;
  const at = garbagePrefix.length;
  return {
    retiredAtMs: idAt(key, at),
    inode: idAt(key, at + idLength + 1) as InodeId,
    writeId: idAt(key, at + 2 * (idLength + 1)) as WriteId,
  };
}
/**
 * Returns the key range of items that became garbage at or before cluster time `retiredBeforeMs`.
 */
export function garbageRange(retiredBeforeMs: number): KeyRange {
  return { from: garbagePrefix, to: `${garbagePrefix}${id(retiredBeforeMs + 1)}` };
}

/** Key of a multipart upload. The row schemas for all upload keys are in multipart/rows.ts. */
export const uploadKey = keyById<number>("upload/");
export function uploadPartKey(upload: number, number: number): string {
  return `uploadPart/${id(upload)}/${id(number)}`;
}
/** Keys of an upload's parts with a number above `after`. */
export function uploadPartRange(upload: number, after: number): KeyRange {
  return { from: `${uploadPartKey(upload, after)}\0`, to: uploadPartKey(upload + 1, 0) };
}
/**
 * Key in the index that lists the open multipart uploads of user `uid`. If `uid` is undefined, the
 * key is in the superuser's index, which lists the uploads of all users.
 */
export function uploadNameKey(
  directory: InodeId,
  uid: number | undefined,
  upload: { readonly key: string; readonly id: number },
): string {
  return `${uploadNameRange(directory, uid).from}${upload.key}\0${id(upload.id)}`;
}
export function uploadNameRange(directory: InodeId, uid: number | undefined): KeyRange {
  return prefixRange(`uploadName/${id(directory)}/${id(uid === undefined ? 0 : uid + 1)}/`);
}
/**
 * Key in the index of multipart uploads sorted by the time at which they became idle, used to find
 * expired uploads. The value is the upload's id.
 */
export function uploadIdleKey(idleSinceMs: number, upload: number): string {
  return `uploadIdle/${id(idleSinceMs)}/${id(upload)}`;
}
/** Index from a block file to the part that is writing it. The value is the part's inode id. */
export const uploadLeaseKey = keyByIds<InodeId, WriteId>("uploadLease/");
export const uploadUsageKey = keyById<InodeId>("uploadUsage/");

interface TrashName {
  readonly path: string;
  readonly id: number;
}
/** Key of an item in the trash. No name begins with NUL, so a directory precedes its entries. */
export function trashKey(item: TrashName): string {
  return `trash${item.path}/\0${id(item.id)}`;
}
/** Returns the range of the items at an absolute path and, unless `isExact`, below it. */
export function trashRange(path: string, isExact: boolean): KeyRange {
  const prefix = path === "/" || !path.startsWith("/") ? "trash/" : `trash${path}/`;
  return isExact ? { from: prefix, to: `${prefix}\x01` } : prefixRange(prefix);
}
export const trashedFileKey = keyById<number>("trashedFile/");
const trashExpiryPrefix = "trashExpiry/";
/** Key in the index of the trash by the cluster time at which each item expires. */
export function trashExpiryKey(expiresAtMs: number, item: TrashName): string {
  return `${trashExpiryPrefix}${id(expiresAtMs)}${id(item.id)}${item.path}`;
}
export function trashExpiryRange(nowMs: number): KeyRange {
  return { from: trashExpiryPrefix, to: `${trashExpiryPrefix}${id(nowMs + 1)}` };
}
export function itemOfTrashExpiry(key: string): TrashName {
  const at = trashExpiryPrefix.length + idLength;
  return { path: key.slice(at + idLength), id: idAt(key, at) };
}

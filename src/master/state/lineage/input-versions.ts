/**
 * The versions that a bucket keeps of the files that jobs read. A job can run on them after the
 * files have been overwritten or deleted.
 *
 * Invariants
 * 1. An input gets a version only from a file that is known to have the input's hash, and keeps it.
 * 2. An inode's `bucketVersion` is valid only for the version of the file that it names. It saves
 *    later jobs the lookup.
 * 3. A version is used only for a user who may read it, search its surviving ancestors, and read
 *    the file that has succeeded it.
 */
import { pinFingerprint } from "../../../lib/pinned-fingerprints.ts";
import { capabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import { mayAccess, permission } from "../../../rpc/inode-rules/access.ts";
import {
  accessAclOf,
  areSameRights,
  type Rights,
  withoutAcls,
} from "../../../rpc/inode-rules/rights.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import type { PinnedObject } from "../../../rpc/protocol/lineage/bucket-versions.ts";
import type { InputFile } from "../../../rpc/protocol/lineage/inputs.ts";
import type { Caller } from "../../../rpc/protocol/namespace.ts";
import type { LineageInput } from "../../../rpc/protocol/lineage/jobs.ts";
import type { PointReader } from "../../metastore/types.ts";
import { mayTraverse } from "../access/visibility.ts";
import { type Context, patchInternal } from "../context/context.ts";
import { inputPageKey, lineageKey } from "../core/keys.ts";
import type { Inode, Mount } from "../core/model.ts";
import { lineage } from "../core/records/lineage.ts";
import {
  ancestorsOf,
  inodeOf,
  isDeleted,
  isReachable,
  linksOf,
  may,
  mountOf,
  mountsOf,
  pathOf,
} from "../core/queries.ts";
import { lineageOf } from "../core/lineage-queries.ts";
import { resolvePath } from "../namespace/path-walk.ts";
import { accessRightsOf } from "../retention/origin.ts";
import { callerOf, type Owned } from "./input-commands.ts";
import { contentHashOf } from "./input-hashes.ts";
import { inputPage, inputPageCount, inputPageOf } from "./inputs.ts";
import { pathBelow } from "./outputs.ts";

/** A manifest repeats a file's ACL for each entry, so a larger one is left out. */
const maxAclBytes = 256;

/** Returns the file from which an input can get its version id, if it has none yet. */
export function fileToPin(reader: PointReader, input: LineageInput): Inode | undefined {
  if (input.versionId !== undefined || input.hash === undefined) return undefined;
  const file = inodeOf(reader, input.inode);
  if (file?.content.kind !== "object" || file.persistedVersion !== file.version) return undefined;
  const { hasVersions } = capabilitiesOf(mountOf(reader, file.mountId));
  const isUsable = hasVersions && isReachable(reader, file.id);
  return isUsable && contentHashOf(reader, file) === input.hash ? file : undefined;
}

/** Returns whether `stored` is what a bucket, which has no ACLs, stores for the file's rights. */
export function storesRightsOf(reader: PointReader, file: Inode, stored: Rights): boolean {
  return areSameRights(withoutAcls(accessRightsOf(reader, file)), stored);
}

/** Stores the versions found for files, and gives them to the inputs on one page of a job. */
export function recordVersions(context: Context, command: CommandOf<"recordVersions">): void {
  const { state, clusterTimeMs: foundAtMs } = context;
  const { lineage: id, page, files } = command;
  for (const { inode, version, found } of files) {
    if (found === undefined || inodeOf(state, inode)?.version !== version) continue;
    patchInternal(context, inode, { lineage: { bucketVersion: { version, foundAtMs, found } } });
  }
  const record = lineageOf(state, id);
  if (record === undefined || record.history?.isArchived === true) return;
  const named = new Set(files.map(({ inode }) => inode));
  const pin = <T extends LineageInput>(input: T) =>
    named.has(input.inode) ? withVersion(state, input) : input;
  if (page === 0) {
    state.write(lineage, lineageKey(id), { ...record, inputs: record.inputs.map(pin) });
  } else if (page < inputPageCount(record)) {
    const expansion = { ...record.expansion!, hasVersions: true };
    const entries = inputPageOf(state, record, page).map(pin);
    state.write(inputPage, inputPageKey(expansion.manifest, page), entries);
    if (record.expansion!.hasVersions !== true && entries.some(({ versionId }) => versionId))
      state.write(lineage, lineageKey(id), { ...record, expansion });
  }
}

function withVersion<T extends LineageInput>(reader: PointReader, input: T): T {
  const file = fileToPin(reader, input);
  if (file === undefined || file.lineage?.bucketVersion?.version !== file.version) return input;
  const { versionId, ...found } = file.lineage?.bucketVersion.found;
  const own = accessRightsOf(reader, file);
  const keepsAcl = (own.acls?.access?.length ?? Infinity) <= maxAclBytes;
  const rights = keepsAcl && storesRightsOf(reader, file, found.rights) ? own : found.rights;
  const ancestors = [...ancestorsOf(reader, file.id)].slice(1);
  return { ...input, versionId, object: { ...found, rights, mountId: file.mountId, ancestors } };
}

function objectPathIn(reader: PointReader, { root }: Mount, path: string): string {
  return pathBelow(pathOf(reader, root) ?? "", path);
}

function mountWithVersion(reader: PointReader, { object, path }: InputFile): Mount | undefined {
  if (object === undefined) return undefined;
  // The bucket may have been mounted again at the same place.
  const isInPlace = (each: Mount) =>
    capabilitiesOf(each).hasVersions && objectPathIn(reader, each, object.path) === path;
  return mountOf(reader, object.mountId) ?? mountsOf(reader).find(isInPlace);
}

/**
 * Returns the paths at which a file may have succeeded an input: the declared one, and that of the
 * recorded version. The job's owner chose the first, and it may have led through a symbolic link.
 */
export function successorPathsOf(reader: PointReader, input: InputFile): string[] {
  const mount = mountWithVersion(reader, input);
  const own = mount ? objectPathIn(reader, mount, input.object!.path) : input.path;
  return [...new Set([input.path, own])];
}

/**
 * Returns the recorded version of an input, or why the job's owner cannot use it. The result is as
 * fresh as the metadata at its `successorPathsOf`.
 */
export function recordedVersionOf(
  reader: PointReader,
  record: Owned,
  input: InputFile,
): PinnedObject | string {
  const { versionId, object, size, hash } = input;
  if (versionId === undefined || object === undefined) {
    return "the version that the job read never reached a versioned bucket";
  }
  const { path, fingerprint } = object;
  const mount = mountWithVersion(reader, input);
  if (mount === undefined) {
    return "the bucket with its recorded version was unmounted. Hint: mount it at the same path again";
  }
  const caller = callerOf(reader, record);
  const denied = caller === "superuser" ? undefined : deniedAccess(reader, caller, input, object);
  if (denied !== undefined) return `user ${record.owner.uid} may not ${denied}`;
  const pinned = pinFingerprint(fingerprint, versionId);
  return { mountId: mount.id, path, fingerprint: pinned, size: size!, hash: hash! };
}

/** Describes the access that the user lacks for a recorded version, if any. */
function deniedAccess(
  reader: PointReader,
  user: Caller,
  input: InputFile,
  { rights, ancestors }: NonNullable<InputFile["object"]>,
): string | undefined {
  if (!mayAccess(user, { ...rights, kind: "file" }, permission.read, accessAclOf(rights))) {
    return "read its recorded version";
  }
  // The directories may have moved, and others may have taken their names. Both sets count.
  const isClosed = ancestors.some((id) => {
    const directory = inodeOf(reader, id);
    if (directory === undefined) return false;
    if (isReachable(reader, id)) return !mayTraverse(reader, user, id);
    return !may(reader, user, directory, permission.execute);
  });
  const closed = "search a directory that contained it";
  if (isClosed) return closed;
  const mayRead = (file: Inode) => may(reader, user, file, permission.read);
  for (const path of successorPathsOf(reader, input)) {
    const at = resolvePath(reader, path, { caller: user, follow: true });
    if (!at.found && at.code === "PermissionDenied") return closed;
    if (!at.found && at.unloaded !== undefined) return "use it until its path can be looked up";
    if (at.found && !mayRead(at.inode)) return "read the file that is now at its path";
  }
  const { inode } = input;
  // The file itself may have been renamed, or made private before it was deleted.
  const file = inodeOf(reader, inode);
  if (file === undefined || (isDeleted(file) && file.attributesPending === true)) return undefined;
  const parents = linksOf(reader, inode).filter(({ parent }) => isReachable(reader, parent));
  const isHidden =
    parents.length > 0 && !parents.some(({ parent }) => mayTraverse(reader, user, parent));
  return isHidden || !mayRead(file) ? "read the file any more" : undefined;
}

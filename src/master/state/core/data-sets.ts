/**
 * A data set is a mount that was declared `immutable`. Only its root is an inode row. Its entries are
 * in an index, which clients and workers read (data-sets/). It is unrelated to the path policy
 * `immutable`, which forbids changes through Weir.
 */
import { storesRights } from "../../../lib/default-rights.ts";
import type { InodeId, MountId } from "../../../lib/ids.ts";
import {
  type Generation,
  hasInode,
  type IndexPart,
  indexParts,
} from "../../../rpc/protocol/data-sets.ts";
import type { Actor, FileStatus } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type IndexBuild, indexBuild, type MountIndex } from "./index-rows.ts";
import { generationKey, indexBuildKey, indexResultKey } from "./keys.ts";
import type { Mount } from "./model.ts";
import { clusterOf, isDataSetRoot, mountOf, mountsOf } from "./queries.ts";

export type DataSet = Mount & { readonly index: MountIndex };

export interface GenerationOf {
  readonly mount: DataSet;
  readonly generation: Generation;
}

export function isDataSet(mount: Mount | undefined): mount is DataSet {
  return mount?.index !== undefined;
}

export function dataSetsOf(reader: PointReader): DataSet[] {
  return mountsOf(reader).filter(isDataSet);
}

export function buildOf(reader: PointReader, { id }: Pick<Mount, "id">): IndexBuild | undefined {
  return reader.read(indexBuild, indexBuildKey(id));
}

/** Returns the parts of the results [from, to) of a mount's build. */
export function builtPartsOf(
  reader: PointReader,
  id: MountId,
  from: number,
  to: number,
): IndexPart[] {
  const results = Array.from({ length: to - from }, (_, i) => indexResultKey(id, from + i));
  return results.flatMap((key) => reader.read(indexParts, key)!);
}

/** Finds the generation that has an inode id. */
export function generationWith(reader: PointReader, inode: InodeId): GenerationOf | undefined {
  for (const mount of dataSetsOf(reader)) {
    const found = mount.index.generations.find((each) => hasInode(each, inode));
    if (found !== undefined) return { mount, generation: found };
  }
  return undefined;
}

/** Returns the generation that a mounted one shows, and any other one itself. */
export function originOf(reader: PointReader, found: GenerationOf): GenerationOf {
  const { origin } = found.mount.index;
  if (origin === undefined) return found;
  const mount = mountOf(reader, origin.mount) as DataSet;
  return {
    mount,
    generation: mount.index.generations.find(({ first }) => first === origin.first)!,
  };
}

/** Describes a generation for a reader. Omits its parts if `known` has their revision. */
export function withParts(reader: PointReader, found: GenerationOf, known: readonly number[] = []) {
  const { mount, generation } = originOf(reader, found);
  const parts = known.includes(generation.revision)
    ? undefined
    : reader.read(indexParts, generationKey(generation.first))!;
  return { origin: mount.id, generation: { ...generation, first: found.generation.first }, parts };
}

/** Returns whether a user may read the generations that were built while the data set was private. */
export function seesPrivate({ owner }: Mount, caller: Actor): boolean {
  return caller === "superuser" || caller.uid === owner?.uid;
}

/** Returns whether a user who may read a data set may read this generation of it. */
export function seesGeneration({ mount, generation }: GenerationOf, caller: Actor): boolean {
  return (!generation.hasPrivate && generation.isClosed !== true) || seesPrivate(mount, caller);
}

/** Returns whether the files of a data set have rights that only a read of them reveals. */
export function hasHiddenRights(reader: PointReader, mount: DataSet): boolean {
  const origin = mount.index.origin ? mountOf(reader, mount.index.origin.mount)! : mount;
  return clusterOf(reader)!.version >= 18 && storesRights(origin);
}

/**
 * Returns whether a data set is cached in public copies (security/public-copies.ts). Its mounted
 * generations share its cache, so it is if any of them is shared.
 */
export function hasPublicCopies(reader: PointReader, mount: DataSet): boolean {
  const originId = ({ id, index }: DataSet) => index.origin?.mount ?? id;
  const isShared = (each: DataSet) =>
    originId(each) === originId(mount) && each.sharedMode === undefined;
  return hasHiddenRights(reader, mount) && dataSetsOf(reader).some(isShared);
}

/** Returns whether the build of a generation has looked for links and private directories. */
export function hasMarks(reader: PointReader, found: GenerationOf): boolean {
  return withParts(reader, found).parts!.every(({ writtenSum }) => writtenSum !== undefined);
}

/** Marks the status of a data set's root for a client. Its number of subdirectories is unknown. */
export function withDataSet(reader: PointReader, status: FileStatus): FileStatus {
  return isDataSetRoot(reader, status) ? { ...status, isIndexed: true, nlink: 1 } : status;
}

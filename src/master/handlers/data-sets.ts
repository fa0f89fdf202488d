/** The RPC handlers that grant a client a data set, and that report on its generations. */
import { isAsOf } from "../../lib/as-of.ts";
import { sleepOn } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import { type InodeId, isDataSetId } from "../../lib/ids.ts";
import { anyLayer, capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { mayAccess, permission } from "../../rpc/inode-rules/access.ts";
import { accessAclOf } from "../../rpc/inode-rules/rights.ts";
import { Placement } from "../../rpc/placement.ts";
import { type Generation, maxDescribed } from "../../rpc/protocol/data-sets.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import type { Segment } from "../../rpc/protocol/types/layouts.ts";
import { ordinaryUserOf } from "../../security/principal.ts";
import { rowKeyOf } from "../../security/sealed-rows.ts";
import { requireAccess, requireReachable } from "../auth/read-permissions.ts";
import { runsByGeneration } from "../data-sets/collector.ts";
import type { PointReader } from "../metastore/types.ts";
import { cacheFlagsOf } from "../reads/layouts.ts";
import { withCachedLocations } from "../reads/cached-locations.ts";
import {
  buildOf,
  type DataSet,
  type GenerationOf,
  generationWith,
  hasHiddenRights,
  hasMarks,
  hasPublicCopies,
  isDataSet,
  originOf,
  seesGeneration,
  seesPrivate,
  withDataSet,
  withParts,
} from "../state/core/data-sets.ts";
import type { Mount } from "../state/core/model.ts";
import {
  ancestorsOf,
  clusterOf,
  inodeOf,
  mountOf,
  mountTargetOf,
  pathOf,
  statusOf,
  workersOf,
} from "../state/core/queries.ts";
import { isRolledBack } from "../state/mounts/rollback.ts";
import { failureOf } from "../ufs-sync/ufs-lister.ts";
import { ownerOf } from "./access/block-tokens.ts";
import {
  existingInode,
  type MasterParts,
  type MasterServer,
  noInode,
  readBarrier,
} from "./context.ts";
import { blockInodeOf } from "../../blocks/pages.ts";

const pollMs = 50;
const maxWaitMs = 2000;
/** Bounds the lookups that one call of `locateIndexed` causes. */
const maxLocatedSegments = 16_384;

export function serveDataSets(server: MasterServer, parts: MasterParts): void {
  const { metastore, clock, blockTokens, config } = parts;

  const existing = (inode: InodeId): GenerationOf => {
    const found = generationWith(metastore, inode);
    if (found !== undefined) return found;
    throw new WeirError("NotFound", `Cannot find inode ${inode}: its generation was removed`);
  };

  /** Returns the data set with this root or entry, if the caller may read it. */
  const readable = (inode: InodeId, caller: Actor): DataSet => {
    const own = inodeOf(metastore, inode);
    const mount = isDataSetId(inode)
      ? existing(inode).mount
      : own && mountOf(metastore, own.mountId);
    if (!isDataSet(mount) || (own !== undefined && mount.root !== inode)) throw noInode(inode);
    requireReachable(metastore, caller, mount.root, "first");
    const needed = permission.read | permission.execute;
    requireAccess(
      metastore,
      caller,
      existingInode(metastore, mount.root),
      needed,
      "Cannot read the data set",
    );
    return mount;
  };

  server.handle(masterApi.openDataSet, async ({ inode, caller, known }, call) => {
    await readBarrier(parts, "linearizable", call);
    // Once a data set is shared, others wait for the generation that omits its private files.
    const currentOf = (mount: DataSet) => {
      const last = mount.index.generations.at(-1);
      return last?.hasPrivate === true && !seesPrivate(mount, caller) ? undefined : last;
    };
    const isAwaited = (mount: DataSet) => !currentOf(mount) && buildOf(metastore, mount);
    for (let ms = 0; isAwaited(readable(inode, caller)) && ms < maxWaitMs; ms += pollMs)
      await sleepOn(clock, pollMs, call.signal);
    const mount = readable(inode, caller);
    const [current, build] = [currentOf(mount), buildOf(metastore, mount)];
    const generation = isDataSetId(inode) ? existing(inode).generation : current;
    const isOpen = (each: Generation) => seesGeneration({ mount, generation: each }, caller);
    if (generation !== undefined && !isOpen(generation)) throw isPrivate(generation);
    if (!current && !build && mount.index.generations.length > 0) throw isPrivate();
    const origin = mount.index.origin?.mount ?? mount.id;
    const owner = ownerOf(parts, call.principal, caller);
    const { cache, promote } = cacheFlagsOf(metastore, mount.root);
    const isChecked = hasHiddenRights(metastore, mount) && !seesPrivate(mount, caller);
    // A mount or a gateway acts for many users, and checks them itself.
    const isPublicOnly = isChecked && ordinaryUserOf(call.principal) !== undefined;
    const limits = { isPublicOnly, isSealedOnly: isPublicOnly && isSealed(metastore, mount) };
    // The key also opens the other generations of a mounted one's data set.
    const hasKey =
      !hasHiddenRights(metastore, mount) || seesPrivate(mountOf(metastore, origin)!, caller);
    return {
      appliedIndex: metastore.appliedIndex,
      path: pathOf(metastore, mount.root)!,
      chain: Array.from(ancestorsOf(metastore, mount.root), (directory) =>
        withDataSet(metastore, statusOf(existingInode(metastore, directory))),
      ),
      origin,
      blockSizeBytes: clusterOf(metastore)!.blockSizeBytes,
      hasEtags: capabilitiesOf(mount).propertyLimits !== "none",
      cache,
      promote,
      seesPrivate: seesPrivate(mount, caller),
      graceMs: config.master.retiredGraceMs,
      current: current?.first,
      generation: undefined,
      parts: undefined,
      ...(generation && withParts(metastore, { mount, generation }, known)),
      token: blockTokens?.issue({ mode: "read", owner, grants: [], dataSet: origin, ...limits }),
      error: build ? parts.leading()?.indexBuilder.errorOf(build) : mount.index.error,
      attributes: attributesOf(mountOf(metastore, origin)!, clusterOf(metastore)!.version),
      hasPublicCopies: isChecked || hasPublicCopies(metastore, mount) || undefined,
      rowKey: hasKey ? rowKeyOf(clusterOf(metastore)!.hiddenKey, origin) : undefined,
      readable: mount.index.generations.filter(isOpen).map(({ first }) => first),
      clusterVersion: clusterOf(metastore)!.version,
    };
  });

  server.handle(masterApi.describeIndexed, async ({ first, positions, toRead, caller }, call) => {
    const { dispatcher } = await parts.leader(call.signal);
    await readBarrier(parts, "linearizable", call);
    readable(first, caller);
    const found = existing(first);
    if (!seesGeneration(found, caller)) throw isPrivate(found.generation);
    const { mount: origin, generation } = originOf(metastore, found);
    const { blockSizeBytes, version } = clusterOf(metastore)!;
    const operation = "Cannot get the attributes of a data set's files";
    if (attributesOf(origin, version) === undefined)
      throw new WeirError("NotSupported", `${operation}: it has none`);
    if (positions.length > maxDescribed || positions.some((each) => each >= generation.rows))
      throw new WeirError("InvalidArgument", `${operation}: expected up to ${maxDescribed} rows`);
    const owner =
      toRead &&
      new Placement(workersOf(metastore)).owner({ inode: toRead, offset: 0, blockSizeBytes });
    const result = await dispatcher.run(
      { kind: "describeRows", mount: mountTargetOf(origin), first: generation.first, positions },
      { urgent: true, prefer: owner === undefined ? [] : [owner] },
      call.signal,
    );
    if (result.kind !== "rowsDescribed") throw failureOf(result, operation);
    const { entries, grant } = result;
    const [stored] = toRead === undefined || grant === undefined ? [] : entries;
    const mayRead =
      stored !== undefined &&
      mayAccess(caller, { kind: "file", ...stored }, permission.read, accessAclOf(stored));
    if (!mayRead) return { entries, mayRead, token: undefined };
    const user = ownerOf(parts, call.principal, caller);
    const token = blockTokens?.issue({ mode: "read", owner: user, grants: [grant!] });
    return { entries, mayRead, token };
  });

  server.handle(masterApi.generations, async ({ root, caller, withUsers }, call) => {
    const { signal, connection } = call;
    const {
      indexBuilder,
      generations: { readers },
    } = await parts.leader(signal);
    const runs = withUsers ? await runsByGeneration(metastore) : undefined;
    await readBarrier(parts, "linearizable", { signal });
    const mount = readable(root, caller);
    const { generations, requested, ended, error } = mount.index;
    const build = buildOf(metastore, mount);
    return {
      generations: generations.map((generation) => {
        const { damage } = originOf(metastore, { mount, generation }).generation;
        return { ...generation, damage };
      }),
      requested,
      ended,
      isRolledBack: isRolledBack(mount.index) || undefined,
      build: build && { files: build.totals.files, error: indexBuilder.errorOf(build) },
      error,
      runs: generations.flatMap(({ first }) => {
        const lineage = runs?.get(first);
        return lineage === undefined ? [] : { first, lineage };
      }),
      readers:
        caller === "superuser"
          ? generations.flatMap(({ first }) => readers.of(first, connection.id))
          : undefined,
    };
  });

  server.handle(masterApi.useGenerations, async ({ firsts, by }, call) => {
    const { generations } = await parts.leader(call.signal);
    generations.use(firsts);
    if (by !== undefined) generations.readers.record(by, call);
    return {};
  });

  server.handle(masterApi.checkIndex, async ({ first, part: id }, { signal }) => {
    const { indexBuilder } = await parts.leader(signal);
    const found = originOf(metastore, existing(first));
    const part = withParts(metastore, found).parts!.find((each) => each.id === id);
    // An unknown part has been replaced by a repair.
    const isKnown = part === undefined || found.generation.damage !== undefined;
    return { isDamaged: isKnown || (await indexBuilder.check(found, part)) };
  });

  server.handle(masterApi.generationParts, async ({ inode, known }, call) => {
    await readBarrier(parts, "linearizable", call);
    const found = existing(inode);
    return {
      ...withParts(metastore, found, known),
      hasPublicCopies: hasPublicCopies(metastore, found.mount) || undefined,
    };
  });

  server.handle(masterApi.locateIndexed, async ({ layouts }, { signal }) => {
    const { lookup } = (await parts.leader(signal)).caches;
    const count = layouts.reduce((sum, { segments }) => sum + segments.length, 0);
    // Only a reader of the index knows the id of an object, so no other check is needed.
    if (count > maxLocatedSegments || !layouts.every((each) => isDataSetId(blockInodeOf(each)))) {
      const reason = `expected at most ${maxLocatedSegments} blocks of data sets`;
      throw new WeirError("InvalidArgument", `Cannot locate the files: ${reason}`);
    }
    const { blockSizeBytes } = clusterOf(metastore)!;
    const options = { lookup, isInUfs: () => true, anyChance: false };
    const isWellFormed = ({ block, length }: Segment) =>
      (block?.offset ?? 0) + length <= blockSizeBytes;
    const located = layouts.map((layout) =>
      withCachedLocations(
        { ...layout, blockSizeBytes, segments: layout.segments.filter(isWellFormed) },
        options,
      ),
    );
    return { layouts: await Promise.all(located) };
  });
}

/** An as-of mount is for restoring files, which needs their attributes even from `cp -a`. */
function attributesOf(origin: Mount, clusterVersion: number) {
  if (clusterVersion < 18 || !anyLayer(origin, ({ ownership }) => ownership !== "none"))
    return undefined;
  return isAsOf(origin) ? ("shown" as const) : ("stored" as const);
}

/** Returns whether all generations that others may read have sealed rows. Those of format 17 come first. */
function isSealed(reader: PointReader, mount: DataSet): boolean {
  const generation = mount.index.generations
    .toSorted((a, b) => a.number - b.number)
    .find(({ hasPrivate }) => !hasPrivate);
  return generation === undefined || hasMarks(reader, { mount, generation });
}

function isPrivate(generation?: Generation): WeirError {
  const reason =
    generation?.isClosed === true
      ? `its generation ${generation.number} is closed; use the current one`
      : "its index has files that not everyone may read";
  return new WeirError("PermissionDenied", `Cannot read the data set: ${reason}`);
}

/** What the leader tells about whole data sets: their sizes, their pins, their caches and their problems. */
import { decodeMessage } from "../../lib/codec/names-in-text.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import { shellWord } from "../../lib/shell-word.ts";
import type { CachedDataSet, DataSetShare } from "../../rpc/protocol/data-sets.ts";
import type { InodeUsage } from "../../rpc/protocol/namespace.ts";
import { newProblem, type Problem } from "../../rpc/protocol/problems.ts";
import type { PointReader } from "../metastore/types.ts";
import { buildOf, type DataSet, dataSetsOf, hasPublicCopies } from "../state/core/data-sets.ts";
import { nearestValue, shareOf } from "../state/core/path-policies.ts";
import { ancestorsOf, inodeUsageOf, pathOf, workersOf } from "../state/core/queries.ts";
import type { IndexBuilder } from "./index-builder.ts";

interface Reports {
  dataSetShares(worker: WorkerId): readonly DataSetShare[];
}

/** Adds the current generations of the data sets at and below each directory to its usage. */
export function withIndexedUsage(reader: PointReader, usages: readonly InodeUsage[]): InodeUsage[] {
  const sums = new Map(usages.map((each) => [each.inode, each]));
  for (const { root, index } of dataSetsOf(reader)) {
    const current = index.generations.at(-1);
    const { rows = 0, files = 0, bytes = 0 } = current ?? {};
    for (const id of ancestorsOf(reader, root)) {
      const found = sums.get(id);
      if (found === undefined) continue;
      // The rows from before the mount became a data set are hidden, but still counted.
      const [{ usage }, hidden] = [found, inodeUsageOf(reader, root)!.usage];
      const sum = {
        bytes: Math.max(0, usage.bytes + bytes - hidden.bytes),
        files: usage.files + files - hidden.files,
        directories: usage.directories + rows - files - hidden.directories,
      };
      sums.set(id, {
        ...found,
        usage: { ...usage, ...sum },
        complete: found.complete && current !== undefined,
      });
    }
  }
  return usages.map(({ inode }) => sums.get(inode)!);
}

/** Returns what workers must know about the data sets. A pinned generation that is mounted pins it. */
export function cachedDataSets(reader: PointReader): CachedDataSet[] {
  const pinOf = ({ root, index }: DataSet, origin: DataSet) => {
    // The origin's share is charged, and an owner's pin must not take space in any other than its own.
    const applying = <T extends { needsShare?: boolean | undefined }>(policy: T | undefined) =>
      policy?.needsShare && shareOf(reader, root) !== shareOf(reader, origin.root)
        ? undefined
        : policy;
    const pin = applying(nearestValue(reader, root, "pin"));
    const min = applying(nearestValue(reader, root, "replication"))?.min ?? 0;
    const replicas = Math.max(pin ? 1 : 0, min);
    const first = index.generations.at(-1)?.first;
    return replicas === 0 || first === undefined ? [] : [{ first, replicas, medium: pin?.medium }];
  };
  const all = dataSetsOf(reader);
  const shown = all.filter(({ index }) => index.origin !== undefined);
  return all
    .filter(({ index }) => index.origin === undefined)
    .map((mount) => {
      const views = shown.filter(({ index }) => index.origin!.mount === mount.id);
      const pins = [mount, ...views].flatMap((each) => pinOf(each, mount));
      return {
        id: mount.id,
        pins,
        ...(hasPublicCopies(reader, mount) && { hasPublicCopies: true }),
      };
    });
}

/**
 * Returns how much of a data set the workers cache, as `masterApi.cacheUsage` does. They count all its
 * generations together, including replaced objects that are not evicted yet.
 */
export function cacheUsageOfDataSet(reader: PointReader, reports: Reports, { id, index }: DataSet) {
  const current = index.generations.at(-1);
  const bytes = current?.bytes ?? 0;
  const workers = sharesOf(reader, reports, index.origin?.mount ?? id).map((each) => ({
    worker: each.worker,
    bytes: Math.min(bytes, each.bytes),
  }));
  const cachedBytes = Math.min(
    bytes,
    workers.reduce((sum, each) => sum + each.bytes, 0),
  );
  const subdirectories: InodeId[] = [];
  return {
    bytes,
    cachedBytes,
    workers,
    subdirectories,
    loaded: current !== undefined,
    next: undefined,
  };
}

function sharesOf(reader: PointReader, reports: Reports, id: DataSet["id"]) {
  return workersOf(reader)
    .filter(({ state }) => state === "live")
    .flatMap(({ id: worker }) =>
      reports.dataSetShares(worker).flatMap((each) => (each.id === id ? { ...each, worker } : [])),
    );
}

/** The details can name files, so they are in `examples`, which only administrators get. */
export function dataSetProblems(
  reader: PointReader,
  reports: Reports,
  builder: IndexBuilder,
): Problem[] {
  return dataSetsOf(reader).flatMap((mount) => {
    const { id: mountId, root, index } = mount;
    const path = pathOf(reader, root) ?? "/";
    const sync = `weir fs sync ${shellWord(decodeMessage(path))}`;
    const problems: Problem[] = [];
    const add = (what: string, hint: string, detail: string | undefined) => {
      if (detail === undefined) return;
      const [message, examples] = [`The data set at "${path}" ${what}`, [{ path, detail }]];
      problems.push(newProblem({ kind: "failingDataSet", message, hint, mountId, examples }));
    };
    const build = buildOf(reader, mount);
    add(
      "makes no progress in building its index",
      "Check its UFS and the root UFS",
      builder.errorOf(build),
    );
    if (build === undefined)
      add("has failed to build its index", `Fix the cause, then run \`${sync}\``, index.error);
    for (const each of index.origin === undefined ? index.generations : []) {
      const isCurrent = each === index.generations.at(-1);
      const cure = isCurrent
        ? `Run \`${sync}\``
        : "Restore the root UFS, or remove the generation's name";
      const hint = each.damage?.isFinal === true ? cure : "Wait while it is rebuilt";
      add(`has a damaged index in generation ${each.number}`, hint, each.damage?.reason);
    }
    const failure = sharesOf(reader, reports, mountId).find((each) => each.failure)?.failure;
    add(
      "is pinned, but not fully cached",
      `Add cache space, unpin it, or run \`${sync}\``,
      failure,
    );
    return problems;
  });
}

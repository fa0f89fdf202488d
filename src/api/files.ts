/** Converts file attributes and block layouts to their JSON form. */
import { cachedByWorker } from "../rpc/protocol/cached-bytes.ts";
import { posix } from "node:path";
import type { FileLocations as Layout } from "../client/admin/replicas.ts";
import type { ReadRange } from "../client/file-system.ts";
import type { WorkerId } from "../lib/ids.ts";
import type { CacheState, FileStatus } from "../rpc/protocol/namespace.ts";
import type { Segment } from "../rpc/protocol/types/layouts.ts";
import { epochMsOf, pick } from "./fields.ts";
import { toApiPath } from "./paths.ts";
import type { FileInfo, FileLocations } from "./schemas/files.ts";

/** Describes a file. `path` must already be encoded by `toApiPath`. */
export function fileInfoOf(path: string, status: FileStatus, cache?: CacheState): FileInfo {
  const { kind, target, attributesPending } = status;
  return {
    path,
    name: posix.basename(path),
    kind,
    ...pick(status, "size", "inode", "uid", "gid", "nlink", "persistence", "mountPoint", "hasAcl"),
    mode: status.mode.toString(8).padStart(4, "0"),
    atimeMs: epochMsOf(status.atime),
    mtimeMs: epochMsOf(status.mtime),
    ctimeMs: epochMsOf(status.ctime),
    etag: kind === "file" && attributesPending !== true ? etagOf(status) : undefined,
    baseEtag: status.appendBase && baseEtagOf(status),
    target: target && toApiPath(target),
    ...pick(status, "rdev", "lineageId", "writeType"),
    attributesPending,
    cachedBytes: cache?.cachedBytes,
    pinned: cache?.pinned,
  };
}

/**
 * Returns a strong entity tag that all gateways agree on. Inode and version identify the content.
 * The mtime keeps tags distinct when a restored or recreated cluster reuses those numbers.
 */
export function etagOf({ inode, version, mtime }: FileStatus): string {
  return `"${[inode, version, mtime.sec, mtime.nsec].map((part) => part.toString(36)).join("-")}"`;
}

/** Returns a tag that appends keep. Of two versions with one tag, one is a prefix of the other. */
export function baseEtagOf(status: FileStatus): string {
  return etagOf({ ...status, ...status.appendBase });
}

export function parseMode(octal: string | undefined): number | undefined {
  return octal === undefined ? undefined : parseInt(octal, 8);
}

/** Describes the blocks that overlap `range`, like Hadoop's `getFileBlockLocations`. */
export function locationsOf(layout: Layout, range: ReadRange): FileLocations {
  const { status, blockSizeBytes, ufs } = layout;
  const workers = new Map(
    layout.workers.map(({ id, host, address }) => [id, { id, host, address, bytes: 0 }]),
  );
  const blocks: FileLocations["blocks"] = [];
  for (const segments of byBlock(layout.segments)) {
    const offset = segments[0]!.fileOffset;
    const length = segments.reduce((sum, segment) => sum + segment.length, 0);
    if (offset + length <= range.offset || offset >= range.offset + range.length) continue;
    const held = new Map<WorkerId, number>();
    for (const segment of segments) {
      for (const id of segment.locations) held.set(id, (held.get(id) ?? 0) + segment.length);
      for (const [id, bytes] of cachedByWorker(segment)) {
        const worker = workers.get(id);
        if (worker !== undefined) worker.bytes += bytes;
      }
    }
    // Schedulers take each listed host to have the whole block, so omit those with little of it.
    const most = Math.max(0, ...held.values());
    const best = [...held].filter(([, bytes]) => 2 * bytes > most).sort((a, b) => b[1] - a[1]);
    const holders = best.flatMap(([id]) => workers.get(id) ?? []);
    const hosts = [...new Set(holders.map(({ host }) => host))];
    blocks.push({ offset, length, hosts, workers: holders.map(({ id }) => id) });
  }
  return {
    size: status.size,
    etag: etagOf(status),
    persistence: status.persistence,
    blockSizeBytes,
    blocks,
    workers: [...workers.values()].filter(({ bytes }) => bytes > 0),
    ufs: ufs && { mountId: ufs.mountId, path: toApiPath(`/${ufs.path}`) },
  };
}

/** Groups the consecutive segments of each block, whose stripes may be on different workers. */
function byBlock(segments: readonly Segment[]): Segment[][] {
  const groups: Segment[][] = [];
  for (const segment of segments) {
    const last = groups.at(-1)?.at(-1);
    const [before, block] = [last?.block, segment.block];
    const isSame =
      before && before.writeId === block?.writeId && before.blockIndex === block.blockIndex;
    if (isSame && before.offset + last!.length === block.offset) groups.at(-1)!.push(segment);
    else groups.push([segment]);
  }
  return groups;
}

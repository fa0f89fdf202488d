/** Converts file attributes and block layouts to the JSON objects that the REST API returns. */
import { cachedByWorker } from "../../rpc/protocol/cached-bytes.ts";
import { posix } from "node:path";
import type { FileLocations as Layout } from "../../client/admin/replicas.ts";
import type { ReadRange } from "../../client/file-system.ts";
import type { CacheState, FileStatus, Timestamp } from "../../rpc/protocol/namespace.ts";
import { etagOf } from "./conditions.ts";
import { toApiPath } from "./paths.ts";
import type { FileInfo, FileLocations } from "./schemas/files.ts";

/** Builds the REST API's description of a file. `path` must already be encoded by `toApiPath`. */
export function fileInfoOf(path: string, status: FileStatus, cache?: CacheState): FileInfo {
  const { kind, target, attributesPending } = status;
  return {
    path,
    name: posix.basename(path),
    kind,
    size: status.size,
    inode: status.inode,
    mode: status.mode.toString(8).padStart(4, "0"),
    uid: status.uid,
    gid: status.gid,
    nlink: status.nlink,
    atimeMs: millisecondsOf(status.atime),
    mtimeMs: millisecondsOf(status.mtime),
    ctimeMs: millisecondsOf(status.ctime),
    etag: kind === "file" && attributesPending !== true ? etagOf(status) : undefined,
    persistence: status.persistence,
    mountPoint: status.mountPoint,
    target: target && toApiPath(target),
    lineageId: status.lineageId,
    writeType: status.writeType,
    attributesPending,
    cachedBytes: cache?.cachedBytes,
    pinned: cache?.pinned,
  };
}

function millisecondsOf({ sec, nsec }: Timestamp): number {
  return sec * 1000 + Math.floor(nsec / 1e6);
}

export function parseMode(octal: string | undefined): number | undefined {
  return octal === undefined ? undefined : parseInt(octal, 8);
}

/** Describes the blocks that overlap `range`, like Hadoop's `getFileBlockLocations`. */
export function locationsOf(layout: Layout, range: ReadRange): FileLocations {
  const { status, blockSizeBytes } = layout;
  const workers = new Map(
    layout.workers.map(({ id, host, address }) => [id, { id, host, address, bytes: 0 }]),
  );
  const blocks: FileLocations["blocks"] = [];
  for (const segment of layout.segments) {
    const { fileOffset: offset, length, locations } = segment;
    if (offset + length <= range.offset || offset >= range.offset + range.length) continue;
    const holders = locations.flatMap((id) => workers.get(id) ?? []);
    for (const [id, bytes] of cachedByWorker(segment)) {
      const worker = workers.get(id);
      if (worker !== undefined) worker.bytes += bytes;
    }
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
  };
}

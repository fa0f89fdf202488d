/**
 * Prefetches the next files for a program that reads a data set in order, such as `cp -r`, `tar` or a
 * reader of array chunks. Inode ids are positions in the index, so "in order" and "next" need no listing.
 * A shuffled epoch prefetches nothing; its sampler can announce its files instead.
 */
import { lru } from "../../lib/collections/lru.ts";
import { type InodeId, isDataSetId } from "../../lib/ids.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import type { FetchQueue } from "./queue.ts";
import type { Grants } from "../data-sets/grants.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { piecesToKeep } from "../read/block-ranges.ts";

/** Parallel readers and directories make an ordered scan skip this many positions. */
const maxStep = 16;
/** The number of files in a row that make a scan. Chance gives that only in a data set of a few dozen. */
const minRun = 6;
const maxAhead = { files: 256, bytes: 64 * 1024 ** 2 };
/** Larger files have their own read-ahead, and are not worth fetching for a reader of headers. */
const maxFileBytes = 32 * 1024 ** 2;

interface Scan {
  /** The highest inode id that was read, and the first that is not prefetched yet. */
  readonly last: number;
  ahead: number;
  readonly files: number;
  readonly bytes: number;
}

export class Scans {
  readonly #grants: Pick<Grants, "snapshotOf">;
  readonly #queue: FetchQueue;
  /** By `last` divided by `maxStep`. */
  readonly #scans = lru<number, Scan>(64);

  constructor(grants: Pick<Grants, "snapshotOf">, queue: FetchQueue) {
    this.#grants = grants;
    this.#queue = queue;
  }

  /** Records that a user has read at least half of a file. */
  onRead(masters: MasterConnection, { inode, size }: FileStatus): void {
    if (!isDataSetId(inode)) return;
    const slot = Math.floor(inode / maxStep);
    const key = [slot, slot - 1, slot + 1].find(
      (each) => Math.abs(inode - (this.#scans.peek(each)?.last ?? 0)) <= maxStep,
    );
    const { last = 0, ahead = 0, files = 0, bytes = 0 } = (key && this.#scans.peek(key)) || {};
    if (inode === last) return;
    if (key !== undefined) this.#scans.delete(key);
    const scan = { last: Math.max(last, inode), ahead, files: files + 1, bytes: bytes + size };
    this.#scans.set(Math.floor(scan.last / maxStep), scan);
    if (scan.files < minRun) return;
    // The window grows with what was read, so a program that stops has caused at most twice its reads.
    const window = Math.floor(
      Math.min(scan.files, maxAhead.files, (maxAhead.bytes * scan.files) / Math.max(1, scan.bytes)),
    );
    const [from, to] = [Math.max(ahead, scan.last + 1), scan.last + 1 + window];
    if (2 * (to - from) < window || to === from) return;
    scan.ahead = to;
    this.#fetch(masters, inode, { from, to }).catch(() => undefined);
  }

  async #fetch(
    masters: MasterConnection,
    inode: InodeId,
    { from, to }: { from: number; to: number },
  ) {
    const snapshot = await this.#grants.snapshotOf(masters, inode);
    const { index, first, access } = snapshot;
    if (access.cache === false) return;
    const layouts = [];
    let bytes = 0;
    for await (const entries of index.between(
      from - first,
      Math.min(to - first, index.totals.rows),
    )) {
      for (const entry of entries) {
        const { kind = "symlink", size = 0 } = entry.object ?? {};
        if (kind !== "symlink" && size <= maxFileBytes && (bytes += size) <= maxAhead.bytes)
          layouts.push(snapshot.layoutOf(entry));
      }
    }
    const token = snapshot.tokenFor(layouts);
    for (const layout of layouts)
      for (const piece of piecesToKeep({ ...layout, tokens: token && [token] }, "hint"))
        void this.#queue.want(piece, { purpose: "list" });
  }
}

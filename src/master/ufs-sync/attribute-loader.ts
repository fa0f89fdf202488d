/**
 * Fetches the mode, owner and mtime of objects, which a bucket listing does not include. Concurrent
 * requests share worker tasks and log entries, and a scan such as `ls -l` gets read-ahead.
 */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { UfsEntry } from "../../rpc/protocol/leader-commands.ts";
import type { Inode, WritebackOp } from "../state/core/model.ts";
import { isInDataSet } from "../state/mounts/data-sets.ts";
import { hasPendingAttributes } from "../state/mounts/pending-attributes.ts";
import {
  ancestorsOf,
  primaryLinkOf,
  inodeOf,
  mountOf,
  pathInUfs,
  workersOf,
} from "../state/core/queries.ts";
import { ufsPathOf } from "../state/mounts/ufs-paths.ts";
import type { StateReader } from "../metastore/types.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import { namesBelow } from "../reads/listings.ts";
import { abortable } from "../runtime/signals.ts";
import type { DirectoryLoader } from "./directory-loader.ts";
import { requestsOfBatch } from "../workers/task-dispatcher.ts";
import type { Propose } from "../runtime/leader-loop.ts";

const inodesPerTask = 64;
/**
 * Limit for the UFS requests in flight, per mount and live worker. It is below the dispatcher's, so
 * that lookups need not queue behind a scan.
 */
const requestsPerWorker = 48;
const maxReadAhead = 128;
/**
 * Maximum attempts to fetch an inode's attributes. A fetch must be repeated if a rename moves the
 * UFS object while it is in flight, or if a prefix's task overtakes that of its parent.
 */
const maxAttempts = 10;
const rememberedScans = 1000;
const operation = "Cannot read attributes from the UFS";

/**
 * Resolves once the real attributes of all the inodes have been loaded from the UFS.
 * @throws WeirError the UFS's error
 */
export type LoadAttributes = (inodes: readonly InodeId[], signal: AbortSignal) => Promise<void>;

export interface AttributeLoaderOptions {
  readonly reader: StateReader;
  readonly loader: DirectoryLoader;
  readonly propose: Propose;
  /** Returns the mount's renames that are not written back yet, in order. */
  readonly renamesOf: (mount: MountId) => readonly WritebackOp[];
  readonly leaderTerm: LeaderTerm;
  readonly clusterTimeMs: () => number;
}

interface MountQueue {
  readonly waiting: { readonly inode: InodeId; readonly settle: (end: Promise<void>) => void }[];
  runningRequests: number;
}

export class AttributeLoader {
  readonly #options: AttributeLoaderOptions;
  readonly #inFlight = new Map<InodeId, Promise<void>>();
  readonly #queues = new Map<MountId, MountQueue>();
  /** Per directory: the inode that a sequential scan would need next, and the read-ahead size. */
  readonly #scans = lru<InodeId, { next: InodeId; count: number }>(rememberedScans);

  constructor(options: AttributeLoaderOptions) {
    this.#options = options;
  }

  /** Loads the attributes of the inodes and of their ancestors, which permission checks need. */
  readonly load: LoadAttributes = async (inodes, signal) => {
    const { reader } = this.#options;
    const isPending = (inode: InodeId) => hasPendingAttributes(reader, inode);
    // Parents come first, because a directory without a marker inherits their rights.
    const needed = new Set(
      inodes.filter(isPending).flatMap((id) => [...ancestorsOf(reader, id)].reverse()),
    );
    for (let attempt = 0; ; attempt++) {
      const pending = [...needed].filter(isPending);
      if (pending.length === 0) return;
      if (attempt === maxAttempts) {
        throw new WeirError("Unavailable", `${operation}: the file is being moved, try again`);
      }
      await abortable(Promise.all(pending.map((id) => this.#enqueue(id))), signal, operation);
    }
  };

  /**
   * Like `load`, but also prefetches the attributes of the following directory entries. The number
   * prefetched doubles as long as requests arrive in directory order.
   */
  async loadWithReadAhead(inode: InodeId, signal: AbortSignal): Promise<void> {
    const { reader } = this.#options;
    const link = primaryLinkOf(reader, inode);
    if (link === undefined || this.#inFlight.has(inode)) return this.load([inode], signal);
    const scan = this.#scans.get(link.parent);
    const count = scan?.next === inode ? scan.count : 1;
    const following = await namesBelow(reader, link.parent, count, link.name);
    const ahead = following.map(({ child }) => child);
    const next = ahead.length === count ? ahead.pop() : undefined;
    if (next !== undefined)
      this.#scans.set(link.parent, { next, count: Math.min(2 * count, maxReadAhead) });
    const loading = this.load([inode], signal);
    this.load(ahead, this.#options.leaderTerm.signal).catch(() => undefined);
    await loading;
  }

  #enqueue(inode: InodeId): Promise<void> {
    const known = this.#inFlight.get(inode);
    if (known !== undefined) return known;
    const { mountId } = inodeOf(this.#options.reader, inode)!;
    const queue = this.#queues.get(mountId) ?? { waiting: [], runningRequests: 0 };
    this.#queues.set(mountId, queue);
    const fetched = new Promise<void>((settle) => queue.waiting.push({ inode, settle })).finally(
      () => this.#inFlight.delete(inode),
    );
    this.#inFlight.set(inode, fetched);
    if (queue.waiting.length === 1) queueMicrotask(() => this.#drain(mountId, queue));
    return fetched;
  }

  #drain(mountId: MountId, queue: MountQueue): void {
    const live = workersOf(this.#options.reader).filter(({ state }) => state === "live");
    const limit = requestsPerWorker * Math.max(1, live.length);
    while (queue.waiting.length > 0 && queue.runningRequests < limit) {
      const batch = queue.waiting.splice(0, inodesPerTask);
      const requests = requestsOfBatch(batch.length);
      queue.runningRequests += requests;
      const end = this.#fetch(
        mountId,
        batch.map(({ inode }) => inode),
      );
      for (const { settle } of batch) settle(end);
      const next = () => {
        queue.runningRequests -= requests;
        this.#drain(mountId, queue);
      };
      end.then(next, next);
    }
  }

  async #fetch(mountId: MountId, ids: readonly InodeId[]): Promise<void> {
    const { reader, propose, renamesOf, leaderTerm, loader } = this.#options;
    const startedAtMs = this.#options.clusterTimeMs();
    const renames = renamesOf(mountId);
    const asked = ids
      .flatMap((id) => inodeOf(reader, id) ?? [])
      .map((inode) => ({ inode, paths: possiblePaths(reader, inode, renames) }));
    const wanted = asked.flatMap(({ inode, paths }) =>
      paths.map((path) => ({ path, isDirectory: inode.kind === "directory" })),
    );
    const mount = mountOf(reader, mountId);
    const entries = await loader.lister.statPaths(mount, wanted, operation, leaderTerm.signal);
    const found = new Map(entries.map((entry) => [entry.name, entry]));
    const renamesNow = renamesOf(mountId);
    const loaded = asked
      .filter(({ inode, paths }) => possiblePaths(reader, inode, renamesNow)[0] === paths[0])
      .map(async ({ inode, paths }) => {
        const best = bestEntry(
          inode,
          paths.flatMap((path) => found.get(path) ?? []),
        );
        const entry = paths.length === 1 ? await this.#syncIfChanged(inode, best) : best;
        if (entry?.kind === "directory") loader.freshness.noteRights(inode.id, startedAtMs, entry);
        // An inode missing from the UFS keeps its placeholder attributes, which grant no access.
        const { mode, uid, gid, mtime } = entry ?? inode;
        const now = inodeOf(reader, inode.id) ?? inode;
        return {
          inode: inode.id,
          version: (now.source?.fingerprint === entry?.fingerprint ? now : inode).version,
          mode,
          uid,
          gid,
          mtime,
          acls: entry?.acls,
          hasMarker: entry?.hasMarker,
          hasGuessedRights: entry?.hasGuessedRights,
        };
      });
    await propose(
      [{ kind: "loadAttributes", inodes: await Promise.all(loaded) }],
      leaderTerm.signal,
    );
  }

  /**
   * Syncs an inode whose UFS object has changed since it was listed. Otherwise the inode would
   * combine the old object's size with the new object's owner and mode. Returns `entry` if it
   * describes the inode. A data set keeps the old version, whose bytes may be cached and private.
   */
  async #syncIfChanged(inode: Inode, entry: UfsEntry | undefined): Promise<UfsEntry | undefined> {
    const { reader, loader, leaderTerm } = this.#options;
    const isSame =
      entry !== undefined &&
      (inode.kind !== "file" || entry.fingerprint === inode.source?.fingerprint);
    if (isSame) return entry;
    if (isInDataSet(reader, inode.id)) return undefined;
    const link = primaryLinkOf(reader, inode.id);
    if (link !== undefined) await loader.syncName(link.parent, link.name, leaderTerm.signal);
    return entry;
  }
}

/**
 * Picks the UFS entry to take attributes from. While an S3 directory is being renamed it exists at
 * both paths. Prefer the entry that has an mtime, because that path currently has the directory
 * marker object, which stores the attributes.
 */
function bestEntry({ kind }: Inode, entries: readonly UfsEntry[]): UfsEntry | undefined {
  const alike = entries.filter((entry) => entry.kind === kind);
  return alike.find(({ mtime }) => mtime.sec !== 0) ?? alike[0];
}

/** Returns the inode's UFS path, followed by its new path if a rename is being written back. */
export function possiblePaths(
  reader: StateReader,
  { id }: Inode,
  renames: readonly WritebackOp[],
): string[] {
  const inode = inodeOf(reader, id);
  const path = inode && ufsPathOf(reader, inode);
  if (path === undefined) return [];
  let paths = [path];
  for (const rename of renames.toReversed()) {
    const before = pathInUfs(paths[0]!, [rename]);
    if (before !== paths[0]) paths = [before, paths[0]!];
  }
  return paths;
}

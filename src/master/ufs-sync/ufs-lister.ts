/** Sends the observer's requests to a UFS, through a worker. */
import { assert } from "../../lib/assert.ts";
import { sleep } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import { knownCode, WeirError } from "../../lib/errors.ts";
import { isEscaped } from "../../lib/escaped-names.ts";
import type { InodeId, MountId, WorkerId } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { anyLayer, capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { UfsEntry } from "../../rpc/protocol/commands/leader-ufs.ts";
import type { EarlyProperties, TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import type { LookupHint, Task } from "../../rpc/protocol/tasks.ts";
import type { StateReader } from "../metastore/types.ts";
import type { Propose } from "../runtime/leader-loop.ts";
import type { Mount } from "../state/core/model.ts";
import type { WritebackOp } from "../state/core/records/writeback.ts";
import {
  clusterOf,
  edgeOf,
  inodeOf,
  mountOf,
  mountTargetOf,
  workersOf,
} from "../state/core/queries.ts";
import { disksWith } from "../state/mounts/disks.ts";
import { bucketObjectOf } from "../state/mounts/object-stores.ts";
import { ufsPathOf } from "../state/mounts/ufs-paths.ts";
import { nameOf } from "../state/conflicts/conflicts.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";
import { runListing } from "./disk-workers.ts";
import type { ReadRoute } from "./first-reads.ts";
import { pageLength } from "./prices.ts";
import { inFormat17 } from "../../rpc/protocol/older-listings.ts";
import { remainingNames, withRemaining } from "./remaining-entries.ts";
import type { WaitPolicy } from "./wait-policy.ts";
import { type MountTimers, withMountTimeout } from "../rate-limits/mount-timeout.ts";
import { isPersisted } from "../state/core/file-states.ts";
import type { QueuedMoves } from "../reads/move-index.ts";

/**
 * Timeout for a page or a lookup. Either can take minutes, in a huge directory on a disk or behind a
 * bucket's delete markers. A UFS that is silent meets the worker's timeout much earlier.
 */
const pageTimeoutMs = 600_000;
const propertiesTimeoutMs = 60_000;
/** How long a listing waits for a pending rename, which may be slow or blocked by a failure. */
const moveTimeoutMs = 600_000;
const outagePauseMs = 1000;
/** Properties wait here only until their lookup is committed. */
const maxEarlyProperties = 4096;

/**
 * One page of a UFS listing, with the log index that this master had applied when it requested the
 * page.
 */
export interface Listing {
  readonly entries: readonly UfsEntry[];
  /**
   * The name at which this page ends, or undefined for the last page. Names that had to be escaped
   * may sort differently in the UFS, and so appear on other pages.
   */
  readonly upTo: string | undefined;
  readonly listedAtIndex: number;
  /** When the request began, in cluster time. */
  readonly requestedAtMs: number;
  /** In the first page from an object store: whether the directory has a marker. */
  readonly hasMarker?: boolean | undefined;
  /** The status of the directory itself, if it was asked for. */
  readonly self?: UfsEntry | undefined;
  /** The directory does not exist in the UFS and is treated as empty. */
  readonly isGone: boolean;
  /** The directory had the same path, and no pending rename, before and after the listing. */
  readonly isSteady: boolean;
  /** The inode id for the name that a lookup has found; see first-reads.ts. */
  readonly reservedId?: InodeId | undefined;
  /** If this equals the request's `digest`, the entries are omitted. */
  readonly digest?: string | undefined;
}

export type ListedDirectory = NonNullable<
  Extract<TaskResult, { kind: "listedTree" }>["directories"]
>[number];

/** See `TreeOptions` in ufs/entries.ts. */
interface TreeRequest {
  readonly directories: readonly { readonly id: InodeId; readonly markerSec: number | undefined }[];
  readonly maxPages: number;
}

/** Asks for the page after `after`, or for the name `only`. */
export interface ListRequest extends ReadRoute {
  readonly after?: string | undefined;
  readonly only?: string | undefined;
  /** Makes a lookup cheaper. Not for names that are about to be modified. */
  readonly hint?: LookupHint | undefined;
  /** Whether a lookup in a bucket must also fetch the directory's own rights. */
  readonly withSelf?: boolean | undefined;
  /** The number of names in a page. Default: `pageLength`. */
  readonly limit?: number;
  /** The digest that the page had before, or an empty string to ask for its first. */
  readonly digest?: string;
  /** The status in the directory's marker, which a first page can confirm without reading it. */
  readonly marker?: UfsEntry | undefined;
}

export interface PathRequest extends ReadRoute {
  readonly path: string;
  readonly isDirectory: boolean;
  /** For a path that no listing has shown. It replaces `isDirectory`. */
  readonly hint?: LookupHint | undefined;
}

export type MovesOf = (mount: MountId) => QueuedMoves;

export interface UfsListerOptions extends MountTimers {
  readonly reader: StateReader;
  readonly appliedIndex: () => number;
  readonly dispatcher: TaskDispatcher;
  readonly propose: Propose;
  readonly clusterTimeMs: () => number;
  readonly waits: WaitPolicy;
  /**
   * Returns a pending rename or deletion of the directory or an ancestor, which a listing must wait
   * for. Pending changes below the directory do not matter, because a sync skips their names.
   */
  readonly moveOf: (mount: MountId, path: string) => WritebackOp | undefined;
  readonly movesOf: MovesOf;
}

/** A directory's location in a UFS. */
interface UfsLocation {
  readonly mount: Mount;
  readonly path: string;
}

export class UfsLister {
  readonly #options: UfsListerOptions;
  readonly #early = lru<InodeId, EarlyProperties & { atMs: number }>(maxEarlyProperties);

  constructor(options: UfsListerOptions) {
    this.#options = options;
  }

  /**
   * Lists a page or a single name. Returns undefined for a deleted directory. Only its own retries
   * pass `failedAtMs`.
   * @throws WeirError the UFS's error; `Unavailable` if no worker is live or a pending rename does
   *   not finish; the reason of `signal`
   */
  async list(
    directory: InodeId,
    request: ListRequest,
    signal: AbortSignal,
    failedAtMs?: number,
  ): Promise<Listing | undefined> {
    const { reader, propose, clock, moveOf } = this.#options;
    assert(!(request.after && request.only), "a request is both a page and a lookup");
    let location = this.#locationOf(directory);
    if (location !== undefined) this.#checkWorkers();
    const retry = new Retry(policies.localPoll, { clock, signal, timeoutMs: moveTimeoutMs });
    while (location !== undefined) {
      const move = moveOf(location.mount.id, location.path);
      if (move === undefined) break;
      if (move.failed !== undefined || retry.isLate) throw notMoved(location, move);
      await retry.pause();
      signal.throwIfAborted();
      location = this.#locationOf(directory);
    }
    if (location === undefined) return undefined;
    const { mount, path } = location;
    const start = this.#now();
    // Write-back may move a remaining entry from the old path to the new one at any moment. If the
    // new path were listed first, the entry could be missed at both and taken for deleted.
    const remaining = await this.#remainingIn(location, request, signal);
    const result = await this.#run(
      {
        ...listTask(mount, path),
        after: request.after,
        limit: request.limit ?? pageLength,
        digest: remaining.length === 0 ? request.digest : undefined,
        markerSec: mount.layers ? undefined : request.marker?.markerSec,
        only: request.only,
        ...this.#hintsFor(directory, mount, request),
        earlyRead: request.earlyRead,
        known: this.#knownObject(directory, request),
        withSelf: this.#needsSelf(directory, mount, request),
        findsDisks: "onPath",
      },
      signal,
      request,
    );
    const hasFallback = request.hint === "known" || inodeOf(reader, directory)?.loaded !== false;
    if (this.#awaitsOutage(mount, result, failedAtMs) && !hasFallback) {
      const firstMs = failedAtMs ?? clock.monotonicMs();
      await this.#pause(signal);
      const plain = { ...request, worker: undefined, earlyRead: undefined };
      return this.list(directory, plain, signal, firstMs);
    }
    const disks = result.kind === "listed" ? result.disks : undefined;
    if (disks !== undefined && disksWith(mount, disks)?.length !== mount.disks?.length) {
      await propose([{ kind: "recordDisks", mount: mount.id, disks }], signal);
    }
    const isSteady = this.#steadyLocationOf(directory)?.path === path;
    if (result.kind === "listed") {
      const { entries, last, hasMarker } = result;
      const upTo = last ? undefined : (result.after ?? entries.at(-1)?.name);
      const isInPage = ({ name }: UfsEntry) =>
        request.only !== undefined || upTo === undefined || name <= upTo;
      return {
        entries: withRemaining(entries, remaining.filter(isInPage)),
        upTo,
        ...start,
        hasMarker,
        self: result.hasSameMarker === true ? { ...request.marker!, name: "" } : result.self,
        digest: result.digest,
        isGone: false,
        isSteady,
      };
    }
    if (request.hint !== undefined && result.kind === "failed" && result.code === "NameTooLong") {
      return { entries: [], upTo: undefined, ...start, isGone: false, isSteady };
    }
    // A missing directory is empty, but a missing root is an outage. The lookup of a shortened name
    // that matches no key fails with the same error, so in the root it needs `#checkRoot` too.
    if ((path !== "" || isEscaped(request.only ?? "")) && isMissing(result)) {
      await this.#checkRoot(mount, signal);
      const isGone = remaining.length === 0;
      return { entries: remaining, upTo: undefined, ...start, isGone, isSteady };
    }
    if (path === "" && isMissing(result)) throw noRoot(mount, result);
    throw failureOf(result, `Cannot list "${mount.uri}/${path}"`);
  }

  /**
   * Lists directories at and below `top` at once. Omits those that are missing or being moved.
   * Returns undefined if the tree has more than `maxPages`.
   * @throws WeirError the UFS's error; `NotSupported` if its server cannot list trees
   */
  async listTree(
    top: InodeId,
    request: TreeRequest,
    signal: AbortSignal,
  ): Promise<[InodeId, ListedDirectory][] | undefined> {
    const location = this.#steadyLocationOf(top);
    if (location === undefined) return [];
    const directories = request.directories.flatMap((each) => {
      const at = this.#steadyLocationOf(each.id);
      return at === undefined ? [] : [{ ...each, path: at.path }];
    });
    const tree = await this.#runTree(location, { ...request, directories }, signal);
    const ids = new Map(directories.map((each) => [each.path, each.id]));
    return tree?.flatMap((listed): [InodeId, ListedDirectory][] => {
      const id = ids.get(listed.path)!;
      return this.#steadyLocationOf(id)?.path === listed.path ? [[id, listed]] : [];
    });
  }

  /**
   * Returns the listings of all directories at and below `top` by their UFS paths. Returns none if
   * that takes more than `maxPages`, or if a queued rename may affect them. Throws as `listTree`.
   */
  async listSmallTree(
    top: InodeId,
    maxPages: number,
    signal: AbortSignal,
  ): Promise<Map<string, Listing>> {
    const at = this.#steadyLocationOf(top);
    if (at === undefined || this.#options.movesOf(at.mount.id).hasRenames) return new Map();
    const whole = { ...this.#now(), upTo: undefined, isGone: false, isSteady: true };
    const tree = await this.#runTree(at, { directories: undefined, maxPages }, signal);
    return new Map(tree?.map((each) => [each.path, { ...each, ...whole }]));
  }

  async #runTree(
    { mount, path }: UfsLocation,
    request: Pick<Extract<Task, { kind: "listTree" }>, "directories" | "maxPages">,
    signal: AbortSignal,
  ) {
    this.#checkWorkers();
    const task = { ...request, kind: "listTree" as const, mount: mountTargetOf(mount), path };
    const result = await this.#run(task, signal);
    if (result.kind === "listedTree") return result.directories;
    throw failureOf(result, `Cannot list the tree "${mount.uri}/${path}"`);
  }

  /**
   * Lists a page or a single name at a UFS path that Weir need not know. A missing path is empty.
   * @throws WeirError the UFS's error
   */
  async listAt({ mount, path }: UfsLocation, { after, only }: ListRequest, signal: AbortSignal) {
    const task = { ...listTask(mount, path), after, only, limit: pageLength };
    const result = await this.#run(task, signal);
    if (result.kind === "listed") return result;
    const isImpossible = result.kind === "failed" && result.code === "NameTooLong";
    if (isMissing(result) || isImpossible) return { entries: [], last: true, after: undefined };
    throw failureOf(
      result,
      `Cannot look up "${[path, only].filter(Boolean).join("/")}" in the UFS`,
    );
  }

  /**
   * Returns the entries that exist, named by their paths. With `onRefused`, a path that the UFS
   * refuses does not fail the others. Waits out a short outage.
   * @throws WeirError the UFS's error
   */
  async statPaths(
    mount: Mount | undefined,
    paths: readonly PathRequest[],
    operation: string,
    signal: AbortSignal,
    onRefused?: (path: string) => void,
  ): Promise<readonly UfsEntry[]> {
    if (mount === undefined || paths.length === 0) return [];
    const task = { ...listTask(mount), skipsRefused: onRefused && paths.length > 1 };
    const byWorker = Map.groupBy(paths, ({ worker }) => worker);
    const parts = Array.from(byWorker, async ([worker, own]) => {
      const run = (asked: readonly PathRequest[], on?: WorkerId) =>
        this.#run({ ...task, paths: asked }, signal, { worker: on });
      let result = await run(own, worker);
      const firstMs = this.#options.clock.monotonicMs();
      while (this.#awaitsOutage(mount, result, firstMs)) {
        await this.#pause(signal);
        result = await run(own.map((each) => ({ ...each, earlyRead: undefined })));
      }
      if (result.kind !== "listed") throw failureOf(result, operation);
      for (const path of result.refused ?? []) onRefused?.(path);
      return result.entries;
    });
    return (await Promise.all(parts)).flat();
  }

  hasWorkers(): boolean {
    return workersOf(this.#options.reader).some((worker) => worker.state === "live");
  }

  /** Returns whether a mount's UFS is behind a network, and a worker exists to ask it. */
  isRemote(mountId: MountId): boolean {
    const mount = mountOf(this.#options.reader, mountId);
    return this.hasWorkers() && anyLayer(mount, (can) => !can.usesSystemCalls);
  }

  /** Returns the properties of the first path that exists. @throws WeirError the UFS's error */
  async readProperties(
    mount: Mount,
    request: { paths: readonly string[]; of: "file" | "directory" },
    operation: string,
    signal: AbortSignal,
  ) {
    const task = { ...request, kind: "readProperties" as const, mount: mountTargetOf(mount) };
    const result = await this.#run(task, signal, { timeoutMs: propertiesTimeoutMs });
    if (result.kind !== "properties") throw failureOf(result, operation);
    return result.found;
  }

  /** Removes and returns the properties that a lookup has fetched, with its cluster time. */
  takeEarlyProperties(inode: InodeId) {
    const found = this.#early.get(inode);
    this.#early.delete(inode);
    return found;
  }

  #now(): Pick<Listing, "listedAtIndex" | "requestedAtMs"> {
    const { appliedIndex, clusterTimeMs } = this.#options;
    return { listedAtIndex: appliedIndex(), requestedAtMs: clusterTimeMs() };
  }

  /** Like `#locationOf`, unless a rename or deletion of the directory is pending. */
  #steadyLocationOf(directory: InodeId): UfsLocation | undefined {
    const at = this.#locationOf(directory);
    return at && this.#options.moveOf(at.mount.id, at.path) === undefined ? at : undefined;
  }

  /** Records a result, and returns whether a caller that has nothing cached should ask again. */
  #awaitsOutage(mount: Mount, result: TaskResult, failedAtMs: number | undefined): boolean {
    const error = result.kind === "failed" ? knownCode(result.code) : undefined;
    return (
      this.#options.waits.noteOutcome(mount.id, error, failedAtMs) &&
      anyLayer(mount, (can) => !can.usesSystemCalls)
    );
  }

  #pause(signal: AbortSignal): Promise<void> {
    return sleep(outagePauseMs, signal, this.#options.clock);
  }

  /** Looks up the requested entries that a rename of the directory has not been able to move. */
  async #remainingIn(
    { mount, path }: UfsLocation,
    { after = "", only }: ListRequest,
    signal: AbortSignal,
  ): Promise<UfsEntry[]> {
    const { partialRenames } = this.#options.movesOf(mount.id);
    const paths = remainingNames(partialRenames, path).filter(({ name }) =>
      only === undefined ? name > after : name === only,
    );
    const entries = await this.statPaths(
      mount,
      paths,
      `Cannot list "${mount.uri}/${path}"`,
      signal,
    );
    return entries.map((entry) => ({ ...entry, name: nameOf(entry.name) }));
  }

  /**
   * Returns whether to fetch the directory's own rights, which can take further requests in a bucket.
   * A listing makes all its names fresh, and with them the rights that guard them, so it must fetch
   * those. A first listing need not if the rights are still to be loaded.
   */
  #needsSelf(directory: InodeId, mount: Mount, { after, only, withSelf }: ListRequest): boolean {
    if (only === "" || withSelf === true || capabilitiesOf(mount).hasDirectories) return true;
    if (only === undefined && withSelf === false) return false;
    const inode = inodeOf(this.#options.reader, directory)!;
    const { mountPoint, loaded, attributesPending } = inode;
    if (mountPoint)
      return only === undefined ? after === undefined : !loaded && withSelf === undefined;
    if (!isPersisted(inode)) return true;
    const mayBeOld = after === undefined && attributesPending !== true;
    return only === undefined && (loaded || mayBeOld);
  }

  /**
   * The lookup of a directory in a bucket is a list request, followed by a HEAD request if that shows
   * a marker. Where Weir knows of a marker, the hint lets the worker read it at once, so that the
   * revalidation takes one round trip.
   */
  #hintsFor(directory: InodeId, mount: Mount, { only, hint }: ListRequest) {
    if (!only || hint !== "known" || capabilitiesOf(mount).hasDirectories) return { hint };
    const { reader } = this.#options;
    const isMarked = (id: InodeId | undefined) => {
      const inode = id && inodeOf(reader, id);
      return inode?.hasMarker ?? inode?.baseRights?.markerSec !== undefined;
    };
    return {
      hint: isMarked(edgeOf(reader, directory, only)?.child) ? "likelyMarked" : hint,
      selfHint: isMarked(directory) ? "likelyMarked" : "directory",
    } as const;
  }

  #knownObject(directory: InodeId, { only }: ListRequest) {
    const { reader } = this.#options;
    const edge = only === undefined ? undefined : edgeOf(reader, directory, only);
    return edge && bucketObjectOf(reader, inodeOf(reader, edge.child));
  }

  /** Returns the UFS location that corresponds to the directory's current path. */
  #locationOf(directory: InodeId): UfsLocation | undefined {
    const { reader } = this.#options;
    const found = inodeOf(reader, directory);
    if (found?.kind !== "directory") return undefined;
    const mount = mountOf(reader, found.mountId);
    const path = ufsPathOf(reader, found);
    return mount === undefined || path === undefined ? undefined : { mount, path };
  }

  /**
   * Throws if the mount's root is missing from the UFS. A missing root is treated as an outage, so
   * that a sync does not conclude that all files were deleted.
   */
  async #checkRoot(mount: Mount, signal: AbortSignal): Promise<void> {
    const result = await this.#run(listTask(mount), signal);
    if (result.kind !== "listed") throw noRoot(mount, result);
  }

  async #run(
    task: Parameters<TaskDispatcher["run"]>[0],
    signal: AbortSignal,
    {
      timeoutMs = pageTimeoutMs,
      worker,
    }: { timeoutMs?: number; worker?: WorkerId | undefined } = {},
  ) {
    const atMs = this.#options.clusterTimeMs();
    const running = withMountTimeout(
      this.#options,
      { mount: "mount" in task ? task.mount.id : undefined, timeoutMs },
      signal,
      (limit) =>
        task.kind === "listDirectory" && worker === undefined
          ? runListing(this.#options, task, limit)
          : this.#options.dispatcher.run(
              task,
              { urgent: true, prefer: worker ? [worker] : [] },
              limit,
            ),
    );
    const result = await this.#options.waits.awaitTask(running);
    if (result.kind === "listed")
      for (const found of result.properties ?? []) this.#early.set(found.inode, { ...found, atMs });
    return (clusterOf(this.#options.reader)?.version ?? 0) >= 18 ? result : inFormat17(result);
  }

  #checkWorkers(): void {
    if (this.hasWorkers()) return;
    throw new WeirError(
      "Unavailable",
      `Cannot list a UFS directory: no worker is registered; ${this.#options.dispatcher.noWorkerHint}`,
    );
  }
}

/** Returns a task that only opens a directory, unless the caller adds a `limit` or `paths`. */
function listTask(mount: Mount, path = "") {
  const kind = "listDirectory" as const;
  return { kind, mount: mountTargetOf(mount), path, after: undefined, limit: 0 };
}

/** Reports a missing mount root as `Unavailable` rather than `NotFound`. */
function noRoot(mount: Mount, result: TaskResult): WeirError {
  const { message } = failureOf(result, `Cannot list "${mount.uri}"`);
  return new WeirError("Unavailable", message);
}

/**
 * Returns the error for a listing blocked by a pending rename. The code is always `Unavailable`,
 * because passing on the rename's `NotFound` would make the directory look deleted.
 */
function notMoved({ mount, path }: UfsLocation, { id, failed }: WritebackOp): WeirError {
  const reason =
    failed === undefined ? "has not reached the UFS yet" : `failed permanently: ${failed.error}`;
  return new WeirError(
    "Unavailable",
    `Cannot list "${mount.uri}/${path}": it is waiting for write-back operation ${id}, which ${reason}. Hint: weir writeback ls`,
  );
}

function isMissing(result: TaskResult): boolean {
  return result.kind === "failed" && ["NotFound", "NotDirectory"].includes(result.code);
}

/** Converts a failed or unexpected task result to an error. */
export function failureOf(result: TaskResult, operation: string): WeirError {
  if (result.kind !== "failed") {
    return new WeirError("Internal", `${operation}: unexpected result "${result.kind}"`);
  }
  return new WeirError(knownCode(result.code), `${operation}: ${result.message}`);
}

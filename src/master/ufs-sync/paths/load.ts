/**
 * Loads whole paths from buckets. All unknown names of all paths are looked up at once, in tasks of
 * many names, and commit.ts adds them with few log entries.
 *
 * Invariant: this is only a shortcut. Unusual names, directories that are being moved and all
 * failures are left to the lookups of single names that follow (../lookups.ts).
 */
import { batchesOf } from "../../../lib/collections/batches.ts";
import { mayListOutOfOrder } from "../../../lib/escaped-names.ts";
import type { InodeId, WorkerId } from "../../../lib/ids.ts";
import { temporaryPrefix } from "../../../lib/reserved-names.ts";
import { capabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import { abortable } from "../../runtime/signals.ts";
import type { Inode, Mount } from "../../state/core/model.ts";
import { inodeOf, mountOf, remainingPathsOf, type UnloadedName } from "../../state/core/queries.ts";
import { freshSinceMs } from "../../state/mounts/sync-interval.ts";
import { isValidName } from "../../state/namespace/links.ts";
import { type PathOptions, resolvePath } from "../../state/namespace/path-walk.ts";
import { loadAttributes } from "../attributes.ts";
import { hasOldRights, isUnknown, type SyncContext } from "../context.ts";
import { expectsFile, shortened, type WillRead } from "../first-reads.ts";
import { nameKey } from "../flights.ts";
import type { PathRequest } from "../ufs-lister.ts";
import { stoppedWaiting } from "../wait-policy.ts";
import { commitTrees, type NameNode, steadyPathOf, type NameTree } from "./commit.ts";

/** A worker sends 16 requests of a task at once. Where nobody waits, longer tasks save messages. */
const namesPerTask = { demand: 16, background: 32 };
/** Limits the requests that one path costs if its first unknown name turns out to be missing. */
const maxUnknownNames = 8;
/** Pending attributes, another caller's lookup and a very deep path each take a further round. */
const maxRounds = 4;

export interface PathToLoad {
  readonly path: string;
  readonly willRead?: WillRead;
}

export interface LoadPathsOptions extends PathOptions {
  /** Nobody is waiting for these paths, so other lists go first. */
  readonly isBackground?: boolean | undefined;
}

type Probe = PathRequest & { readonly node: NameNode };

/** Implements `UfsObserver.loadPaths`. */
export async function loadPaths(
  sync: SyncContext,
  paths: readonly PathToLoad[],
  options: LoadPathsOptions,
  signal: AbortSignal,
): Promise<void> {
  const isList = paths.length > 1 || options.isBackground === true;
  let left = isList
    ? paths.map(({ path, willRead }) => ({ path, willRead: shortened(willRead) }))
    : paths;
  for (let count = 0; count < maxRounds && left.length > 0; count++) {
    const round = new Round(sync, { ...options, isList }, signal);
    left = left.filter((each) => round.add(each) === "unfinished");
    await abortable(round.run(), signal, stoppedWaiting);
  }
}

class Round {
  readonly #sync: SyncContext;
  readonly #options: LoadPathsOptions & { readonly isList: boolean };
  readonly #signal: AbortSignal;
  readonly #trees = new Map<InodeId, NameTree>();
  readonly #pending = new Map<InodeId, WillRead>();
  /** The keys of the Weir paths that end in `#trees`. */
  readonly #paths = new Set<string>();
  readonly #awaited: Promise<unknown>[] = [];

  constructor(
    sync: SyncContext,
    options: LoadPathsOptions & { isList: boolean },
    signal: AbortSignal,
  ) {
    this.#sync = sync;
    this.#options = options;
    this.#signal = signal;
  }

  /** Plans the requests for a path, and returns whether it needs another round after them. */
  add({ path, willRead }: PathToLoad): "unfinished" | undefined {
    const { reader } = this.#sync;
    const found = resolvePath(reader, path, this.#options);
    if (found.found) {
      if (found.inode.attributesPending === true) this.#pending.set(found.inode.id, willRead);
      return undefined;
    }
    const directory =
      found.pending ?? (found.unloaded && inodeOf(reader, found.unloaded.directory));
    if (directory?.attributesPending !== true)
      return directory && this.#addNames(directory, found.unloaded!, { path, willRead });
    this.#pending.set(directory.id, undefined);
    return "unfinished";
  }

  run(): Promise<unknown> {
    const [sync, pending] = [this.#sync, this.#pending];
    const ended = this.#loadTrees([...this.#trees.values()]);
    // A single lookup does not wait for a list, which ends only with its slowest name.
    const kind = this.#options.isList ? "list" : "name";
    for (const [parent, { children }] of this.#trees)
      for (const name of children.keys())
        sync.flights.add(kind, nameKey({ parent, name }), { ended });
    if (kind === "list") for (const path of this.#paths) sync.flights.add("path", path, { ended });
    const attributes = loadAttributes(sync, [...pending.keys()], this.#signal, pending);
    return Promise.allSettled([ended, attributes, ...this.#awaited]);
  }

  #addNames(directory: Inode, { name, below = [] }: UnloadedName, { path, willRead }: PathToLoad) {
    const { flights } = this.#sync;
    const { isList } = this.#options;
    const names = [name, ...below];
    if (!isUnknown(this.#sync, directory.id, name) || !names.every(isOrdinary)) return undefined;
    // A loader's batch read often overlaps the prefetch of the same files.
    const pathKey = `${this.#options.start} ${path}`;
    const same = isList ? flights.ends("path", pathKey) : [];
    this.#awaited.push(...same);
    if (same.length > 0) return "unfinished";
    // For a list, repeating the lookup of an ancestor is cheaper than a further round.
    if (!isList || below.length === 0) {
      const key = nameKey({ parent: directory.id, name });
      const running = [...flights.ends("name", key), ...(isList ? flights.ends("list", key) : [])];
      this.#awaited.push(...running);
      if (running.length > 0) return "unfinished";
    }
    const tree = this.#treeAt(directory);
    if (tree === undefined) return undefined;
    let node: NameNode = tree;
    for (const each of names.slice(0, maxUnknownNames)) {
      const childPath: string = node.path === "" ? each : `${node.path}/${each}`;
      const child: NameNode = node.children.get(each) ?? { path: childPath, children: new Map() };
      node.children.set(each, child);
      node = child;
    }
    if (names.length > maxUnknownNames) return "unfinished";
    if (!path.endsWith("/")) node.end ??= { willRead, depth: below.length };
    this.#paths.add(pathKey);
    return undefined;
  }

  #treeAt(directory: Inode): NameTree | undefined {
    const sync = this.#sync;
    const known = this.#trees.get(directory.id);
    if (known !== undefined) return known;
    const mount = mountOf(sync.reader, directory.mountId);
    if (!mount || capabilitiesOf(mount).hasDirectories || !sync.lister.hasWorkers())
      return undefined;
    const path = steadyPathOf(sync, directory);
    if (path === undefined || sync.renamesOf(mount.id).some(remainingPathsOf)) return undefined;
    const sinceMs = freshSinceMs(sync.reader, directory, sync.syncIntervalMs, sync.clusterTimeMs());
    const needsRights = hasOldRights(sync, directory.id, sinceMs);
    const tree = { directory, mount, path, needsRights, children: new Map<string, NameNode>() };
    this.#trees.set(directory.id, tree);
    return tree;
  }

  async #loadTrees(trees: readonly NameTree[]): Promise<void> {
    if (trees.length === 0) return;
    const sync = this.#sync;
    const { caller, isList } = this.#options;
    const seen = { caller, listedAtIndex: sync.appliedIndex(), startedAtMs: sync.clusterTimeMs() };
    const groups = new Map<string, { mount: Mount; probes: Probe[] }>();
    for (const tree of trees) {
      const probes: Probe[] = [];
      const worker = await this.#plan(tree, tree, probes);
      if (tree.needsRights) probes.push({ node: tree, path: tree.path, isDirectory: true, worker });
      for (const probe of probes) {
        const key = `${tree.mount.id} ${probe.worker}`;
        if (!groups.has(key)) groups.set(key, { mount: tree.mount, probes: [] });
        groups.get(key)!.probes.push(probe);
      }
    }
    const size = namesPerTask[this.#options.isBackground === true ? "background" : "demand"];
    const tasks = [...groups.values()].flatMap(({ mount, probes }) =>
      batchesOf(probes, size).map((batch) => {
        const slot = { ...this.#options, mount: mount.id, worker: batch[0]!.worker };
        const send = () => this.#send(mount, batch);
        return isList ? sync.listSlots.run(slot, send) : send();
      }),
    );
    const ended = Promise.allSettled(tasks);
    await (isList ? ended : sync.batcher.join(ended));
    await commitTrees(sync, trees, seen);
  }

  /** Adds the requests for the names below `above`. Returns a worker that gets one of them. */
  async #plan(tree: NameTree, above: NameNode, probes: Probe[]): Promise<WorkerId | undefined> {
    const { firstReads, history } = this.#sync;
    for (const node of above.children.values()) {
      const { path, end } = node;
      node.id = await firstReads.takeId();
      if (end === undefined || node.children.size > 0) {
        const worker = await this.#plan(tree, node, probes);
        probes.push({ node, path, isDirectory: true, hint: "unknown", worker });
        continue;
      }
      const hint = expectsFile(end.willRead)
        ? "likelyFile"
        : history.hintFor(tree.directory, end.depth);
      const route = firstReads.routeOf(tree.mount, node.id, end.willRead);
      probes.push({ node, path, isDirectory: false, hint, ...route });
    }
    return probes.at(-1)?.worker;
  }

  async #send(mount: Mount, probes: readonly Probe[]): Promise<void> {
    const operation = `Cannot look up paths in "${mount.uri}"`;
    const refused = new Set<string>();
    const entries = await this.#sync.lister.statPaths(
      mount,
      probes,
      operation,
      this.#signal,
      (path) => refused.add(path),
    );
    const found = new Map(entries.map((entry) => [entry.name, entry]));
    for (const { node, path } of probes)
      if (!refused.has(path)) node.found = found.get(path) ?? "missing";
  }
}

function isOrdinary(name: string): boolean {
  return isValidName(name) && !name.startsWith(temporaryPrefix) && !mayListOutOfOrder(name);
}

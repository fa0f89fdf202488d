/**
 * Loads whole paths from buckets. All unknown names of all paths are looked up at once, in tasks of
 * many names, and commit.ts adds them with few log entries.
 *
 * Invariant: this is only a shortcut. Unusual names, directories that are being moved and all
 * failures are left to the lookups of single names that follow (../lookups.ts).
 */
import { assert } from "../../../lib/assert.ts";
import { batchesOf } from "../../../lib/collections/batches.ts";
import { mayListOutOfOrder } from "../../../lib/escaped-names.ts";
import type { InodeId, WorkerId } from "../../../lib/ids.ts";
import { temporaryPrefix } from "../../../lib/reserved-names.ts";
import { capabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import { Slots } from "../../../lib/slots.ts";
import { abortable } from "../../runtime/signals.ts";
import type { Inode, Mount } from "../../state/core/model.ts";
import { inodeOf, mountOf, type UnloadedName } from "../../state/core/queries.ts";
import { isValidName } from "../../state/namespace/links.ts";
import { type PathOptions, resolvePath } from "../../state/namespace/path-walk.ts";
import type { Attributes } from "../attributes.ts";
import { expectsFile, type FirstReads, shortened, type WillRead } from "../first-reads.ts";
import { type Flights, nameKey } from "../flights.ts";
import type { LookupBatcher } from "../lookup-batcher.ts";
import type { PathRequest, MovesOf, UfsLister } from "../ufs-lister.ts";
import { stoppedWaiting } from "../wait-policy.ts";
import { type CommitSources, commitTrees, type NameNode, type NameTree } from "./commit.ts";

/** A worker sends 16 requests of a task at once. Where nobody waits, longer tasks save messages. */
const namesPerTask = { demand: 16, background: 32 };
/**
 * Lists have this many tasks per worker and mount. Together they stay below the dispatcher's limit,
 * so that single lookups need not queue behind them.
 */
const tasksPerWorker = 3;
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

export interface PathSources extends CommitSources {
  readonly flights: Flights;
  /** Limits the tasks of lists, by mount and worker. An idle entry is removed. */
  readonly slots: Map<string, Slots>;
  readonly firstReads: FirstReads;
  readonly batcher: LookupBatcher;
  readonly lister: UfsLister;
  readonly attributes: Attributes;
  readonly clusterTimeMs: () => number;
  readonly appliedIndex: () => number;
  readonly movesOf: MovesOf;
}

type Probe = PathRequest & { readonly node: NameNode };

/** Implements `UfsObserver.loadPaths`. */
export async function loadPaths(
  sources: PathSources,
  paths: readonly PathToLoad[],
  options: LoadPathsOptions,
  signal: AbortSignal,
): Promise<void> {
  const isList = paths.length > 1 || options.isBackground === true;
  let left = isList
    ? paths.map(({ path, willRead }) => ({ path, willRead: shortened(willRead) }))
    : paths;
  for (let count = 0; count < maxRounds && left.length > 0; count++) {
    const round = new Round(sources, { ...options, isList }, signal);
    left = left.filter((each) => round.add(each) === "unfinished");
    await abortable(round.run(), signal, stoppedWaiting);
  }
}

class Round {
  readonly #sources: PathSources;
  readonly #options: LoadPathsOptions & { readonly isList: boolean };
  readonly #signal: AbortSignal;
  readonly #trees = new Map<InodeId, NameTree>();
  readonly #pending = new Map<InodeId, WillRead>();
  /** The keys of the Weir paths that end in `#trees`. */
  readonly #paths = new Set<string>();
  readonly #awaited: Promise<unknown>[] = [];

  constructor(
    sources: PathSources,
    options: LoadPathsOptions & { isList: boolean },
    signal: AbortSignal,
  ) {
    this.#sources = sources;
    this.#options = options;
    this.#signal = signal;
  }

  /** Plans the requests for a path, and returns whether it needs another round after them. */
  add({ path, willRead }: PathToLoad): "unfinished" | undefined {
    const { reader } = this.#sources;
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
    const [{ flights, attributes }, pending] = [this.#sources, this.#pending];
    const ended = this.#loadTrees([...this.#trees.values()]);
    // A list ends only with its slowest name. Its flights therefore have a kind of their own, which a
    // reader of one name does not join: that reader is faster with its own request.
    const kind = this.#options.isList ? "list" : "name";
    for (const [parent, { children }] of this.#trees)
      for (const name of children.keys()) flights.add(kind, nameKey({ parent, name }), { ended });
    if (kind === "list") for (const path of this.#paths) flights.add("path", path, { ended });
    const loaded = attributes.load([...pending.keys()], this.#signal, pending);
    return Promise.allSettled([ended, loaded, ...this.#awaited]);
  }

  #addNames(directory: Inode, { name, below = [] }: UnloadedName, { path, willRead }: PathToLoad) {
    const { flights, cached } = this.#sources;
    const { isList } = this.#options;
    const names = [name, ...below];
    if (!cached.isUnknown(directory.id, name) || !names.every(isOrdinary)) return undefined;
    // A data loader often reads a batch of files while their prefetch is still in flight. The second
    // list then waits for the first, instead of looking up the same paths again.
    const pathKey = `${this.#options.start} ${path}`;
    const same = isList ? flights.ends("path", pathKey) : [];
    this.#awaited.push(...same);
    if (same.length > 0) return "unfinished";
    // Another caller may be looking up "d" when this one wants "d/f". A single path waits for that.
    // A list asks for "d" again, which is cheaper than a further round for all its paths.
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
      const child: NameNode = node.children.get(each) ?? newNode(childPath);
      node.children.set(each, child);
      node = child;
    }
    if (names.length > maxUnknownNames) return "unfinished";
    if (!path.endsWith("/")) node.end ??= { willRead, depth: below.length };
    this.#paths.add(pathKey);
    return undefined;
  }

  #treeAt(directory: Inode): NameTree | undefined {
    const { reader, cached, lister, movesOf } = this.#sources;
    const known = this.#trees.get(directory.id);
    if (known !== undefined) return known;
    const mount = mountOf(reader, directory.mountId);
    if (!mount || capabilitiesOf(mount).hasDirectories || !lister.hasWorkers()) return undefined;
    const path = cached.steadyPathOf(directory);
    if (path === undefined || movesOf(mount.id).partialRenames.length > 0) return undefined;
    const needsRights = cached.hasOldRights(directory.id, cached.sinceMsOf(directory));
    const tree = { ...newNode(path), directory, mount, needsRights };
    this.#trees.set(directory.id, tree);
    return tree;
  }

  async #loadTrees(trees: readonly NameTree[]): Promise<void> {
    if (trees.length === 0) return;
    const { slots, batcher, appliedIndex, clusterTimeMs } = this.#sources;
    const { caller, isList, isBackground = false } = this.#options;
    const seen = { caller, listedAtIndex: appliedIndex(), startedAtMs: clusterTimeMs() };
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
    const size = namesPerTask[isBackground ? "background" : "demand"];
    const tasks = [...groups].flatMap(([key, { mount, probes }]) =>
      batchesOf(probes, size).map(async (batch) => {
        if (!isList) return this.#send(mount, batch);
        const lane = slots.get(key) ?? new Slots(tasksPerWorker);
        slots.set(key, lane);
        return lane
          .run(() => this.#send(mount, batch), { isBackground })
          .finally(() => lane.count === 0 && slots.get(key) === lane && slots.delete(key));
      }),
    );
    const ended = Promise.allSettled(tasks);
    await (isList ? ended : batcher.join(ended));
    await commitTrees({ ...this.#sources, ...seen }, trees);
  }

  /** Adds the requests for the names below `above`. Returns a worker that gets one of them. */
  async #plan(tree: NameTree, above: NameNode, probes: Probe[]): Promise<WorkerId | undefined> {
    const { firstReads, history } = this.#sources;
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
    const entries = await this.#sources.lister.statPaths(
      mount,
      probes,
      operation,
      this.#signal,
      (path) => refused.add(path),
    );
    const found = new Map(entries.map((entry) => [entry.name, entry]));
    for (const { node, path } of probes) {
      assert(node.state.kind === "unanswered", "a name was requested twice");
      const entry = found.get(path);
      if (!refused.has(path))
        node.state = entry ? { kind: "found", entry, proposals: 0 } : { kind: "missing" };
    }
  }
}

function newNode(path: string): NameNode {
  return { path, children: new Map(), state: { kind: "unanswered" } };
}

function isOrdinary(name: string): boolean {
  return isValidName(name) && !name.startsWith(temporaryPrefix) && !mayListOutOfOrder(name);
}

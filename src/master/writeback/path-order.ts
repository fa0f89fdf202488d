/**
 * Orders write-back operations by path: each waits for all earlier ones on the same path, an
 * ancestor or a descendant. Millions may queue up behind a failing operation, so scanning them all
 * is too slow. Instead, each operation registers with the newest operation that blocks it, and is
 * rechecked when that blocker is removed.
 *
 * Invariant: every operation is registered with a blocker, awaits a recheck in `#unchecked`, or has
 * been found ready to start.
 */
import { SortedIds } from "../../lib/collections/sorted-ids.ts";

/** Maximum operations that one `takeFree` call rechecks, which keeps it to a few milliseconds. */
const defaultMaxChecks = 2000;
const maxChainLength = 64;

/**
 * The earlier operations that one waits for, besides those on its paths and their ancestors: those
 * `below` its paths, `none`, or all `beside` and below them. This does not affect later operations.
 */
type Reach = "below" | "none" | "beside";

interface Entry<Id extends number> {
  readonly id: Id;
  readonly nodes: readonly PathNode<Id>[];
  readonly reach: Reach;
  blocker: Entry<Id> | undefined;
  watchers: Set<Entry<Id>> | undefined;
}

/** A path that has operations on it or below it. */
interface PathNode<Id extends number> {
  readonly path: string;
  readonly parent: PathNode<Id> | undefined;
  here: SortedIds<Id> | undefined;
  below: SortedIds<Id> | undefined;
}

export class PathOrder<Id extends number> {
  readonly #entries = new Map<Id, Entry<Id>>();
  readonly #nodes = new Map<string, PathNode<Id>>();
  /** Operations whose blocker was removed and that must be rechecked. */
  readonly #unchecked: Iterator<Entry<Id>>[] = [];
  #free: Id[] = [];
  readonly #onBlocked: ((id: Id, blocker: Id) => void) | undefined;

  /** `onBlocked` is called whenever an operation registers with a blocker. */
  constructor(onBlocked?: (id: Id, blocker: Id) => void) {
    this.#onBlocked = onBlocked;
  }

  /** Adds an operation, or replaces its paths. */
  put(id: Id, paths: readonly string[], reach: Reach = "below"): void {
    this.delete(id);
    const nodes = paths.map((path) => this.#nodeOf(path));
    for (const node of nodes) {
      (node.here ??= new SortedIds()).add(id);
      for (let up = node.parent; up !== undefined; up = up.parent) {
        (up.below ??= new SortedIds()).add(id);
      }
    }
    this.#entries.set(id, { id, nodes, reach, blocker: undefined, watchers: undefined });
    this.recheck(id);
  }

  delete(id: Id): void {
    const entry = this.#entries.get(id);
    if (entry === undefined) return;
    this.#entries.delete(id);
    entry.blocker?.watchers?.delete(entry);
    if (entry.watchers !== undefined) this.#unchecked.push(entry.watchers.values());
    for (const node of entry.nodes) {
      for (let at: PathNode<Id> | undefined = node; at !== undefined; at = at.parent) {
        at.here?.delete(id);
        at.below?.delete(id);
        if ((at.here?.size ?? 0) + (at.below?.size ?? 0) === 0) this.#nodes.delete(at.path);
      }
    }
  }

  /**
   * Returns whether no earlier operation blocks this one. Otherwise registers it with its blocker, so
   * that a later `takeFree` call returns it.
   */
  checkFree(id: Id): boolean {
    const entry = this.#entries.get(id);
    if (entry === undefined) return false;
    const blocker = this.#entries.get(latestBlocker(entry));
    if (blocker === undefined) return true;
    this.waitFor(id, blocker.id);
    return false;
  }

  /** Rechecks `id` when `blockerId` is removed or replaced. Their paths need not overlap. */
  waitFor(id: Id, blockerId: Id): void {
    const [entry, blocker] = [this.#entries.get(id)!, this.#entries.get(blockerId)!];
    entry.blocker?.watchers?.delete(entry);
    entry.blocker = blocker;
    (blocker.watchers ??= new Set()).add(entry);
    this.#onBlocked?.(id, blockerId);
  }

  /** Makes `takeFree` return an operation unless an earlier one on its paths blocks it. */
  recheck(id: Id): void {
    if (this.checkFree(id)) this.#free.push(id);
  }

  /** Yields the operations below a directory that are older than `id`, newest first. */
  *below(directory: string, id: Id): Generator<Id> {
    const ids = this.#nodes.get(directory)?.below;
    for (let at = ids?.before(id); at !== undefined; at = ids!.before(at)) yield at;
  }

  countBelow(directory: string): number {
    return this.#nodes.get(directory)?.below?.size ?? 0;
  }

  /** Returns the newest operation that `id` must wait for. Unlike `checkFree`, changes nothing. */
  blockerOf(id: Id): Id | undefined {
    const entry = this.#entries.get(id);
    return entry && this.#entries.get(latestBlocker(entry))?.id;
  }

  /** Like `blockerOf`, but returns the newest one for each of the operation's paths. */
  blockersOf(id: Id): Id[] {
    const entry = this.#entries.get(id);
    if (entry === undefined) return [];
    const ids = entry.nodes.map((node) => latestBlocker({ ...entry, nodes: [node] }));
    return ids.filter((each) => this.#entries.has(each));
  }

  /** Follows an operation's blockers to one that is free. Gives up after `maxSteps`. */
  headOf(id: Id, maxSteps = maxChainLength): Id | undefined {
    for (let steps = 0; this.#entries.has(id) && steps < maxSteps; steps++) {
      const blocker = this.blockerOf(id);
      if (blocker === undefined) return id;
      id = blocker;
    }
    return undefined;
  }

  /** Returns the newest operation on exactly this path. */
  latestAt(path: string): Id | undefined {
    return this.#nodes.get(path)?.here?.before(Infinity);
  }

  /** Returns the operations on exactly this path. */
  at(path: string): Pick<SortedIds<Id>, "before" | "after"> | undefined {
    return this.#nodes.get(path)?.here;
  }

  /** Whether operations still await a recheck, so that `takeFree` should be called again. */
  get hasUnchecked(): boolean {
    return this.#unchecked.length > 0;
  }

  /**
   * Returns the operations that have been found unblocked since the last call. The result may
   * include operations that were removed in the meantime.
   */
  takeFree(maxChecks = defaultMaxChecks): Id[] {
    const free = this.#free;
    this.#free = [];
    for (let checks = 0; checks < maxChecks && this.hasUnchecked; checks++) {
      const next = this.#unchecked.at(-1)!.next();
      if (next.done === true) this.#unchecked.pop();
      else if (this.checkFree(next.value.id)) free.push(next.value.id);
    }
    return free;
  }

  #nodeOf(path: string): PathNode<Id> {
    const missing: string[] = [];
    let node = this.#nodes.get(path);
    for (let at: string | undefined = path; node === undefined && at !== undefined;) {
      missing.push(at);
      at = at === "" ? undefined : at.slice(0, Math.max(0, at.lastIndexOf("/")));
      node = at === undefined ? undefined : this.#nodes.get(at);
    }
    for (const each of missing.reverse()) {
      node = { path: each, parent: node, here: undefined, below: undefined };
      this.#nodes.set(each, node);
    }
    return node!;
  }
}

/** Returns the id of the newest operation that this one must wait for, or -1 if there is none. */
function latestBlocker<Id extends number>({ id, nodes, reach }: Entry<Id>): Id {
  let latest = -1;
  for (const node of nodes) {
    const top = reach === "beside" ? node.parent! : node;
    if (reach !== "none") latest = Math.max(latest, top.below?.before(id) ?? -1);
    for (let at: PathNode<Id> | undefined = node; at !== undefined; at = at.parent) {
      latest = Math.max(latest, at.here?.before(id) ?? -1);
    }
  }
  return latest as Id;
}

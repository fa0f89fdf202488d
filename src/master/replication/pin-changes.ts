/**
 * Lists the files whose pin may have changed, so that heartbeat responses can tell the workers to
 * ask about them again (worker/maintenance/pins.ts). A minimum replica count and a share of the cache
 * count as a pin. Runs for one leader term.
 *
 * Invariant: if a file's pin changes, the file is listed afterwards, or the list restarts. A worker
 * that misses the start of the list checks its whole cache.
 */
import type { InodeId } from "../../lib/ids.ts";
import type { PinChangeList } from "../../rpc/protocol/worker/heartbeats.ts";
import { TreeWalk } from "../reads/tree-walk.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";
import type { Changes, StateEvent } from "../state/context/context.ts";
import { crossesShares, nearest, sharesIn } from "../state/core/path-policies.ts";
import { inodeOf, treeOf } from "../state/core/queries.ts";

const maxRemembered = 100_000;
const perHeartbeat = 5000;
/** A larger tree restarts the list, because the workers' sweeps are spread over all masters. */
const maxWalked = 20_000;
const namesPerPage = 500;

type Options = Pick<LeaderContext, "reader"> & {
  readonly leaderTerm: Pick<LeaderContext["leaderTerm"], "term">;
};

export class PinChanges {
  readonly #options: Options;
  readonly #inodes: InodeId[] = [];
  /** The sequence number of `#inodes[0]`. */
  #first = 0;
  /** Directories whose files are yet to be listed. The first one is being walked. */
  readonly #directories: InodeId[] = [];
  #any: boolean;

  constructor(options: Options) {
    this.#options = options;
    this.#any = this.#hasPolicies();
  }

  /** Handles an applied log entry. */
  applied(events: readonly StateEvent[], changes: Pick<Changes, "links">): void {
    const { reader } = this.#options;
    const hadAny = this.#any;
    this.#any = this.#hasPolicies();
    // A worker may not notice the gap between the last pin and the next one.
    if (hadAny && !this.#any) this.#restart();
    if (!this.#any) return;
    // A rename within the tree can take a file from ahead of the walk to behind it.
    if (this.#directories.length > 0) for (const [, child] of changes.links) this.#note(child);
    const moves = events.filter((event) => event.kind === "parentChanged");
    for (const event of events) {
      if (event.kind === "pinChanged") this.#note(event.inode);
      else if (changesHomes.has(event.kind) && treeOf(reader)?.replications) this.#restart();
    }
    const crossing = moves.filter(
      (move) => this.#pinAt(move.from) !== this.#pinAt(move.to) || crossesShares(reader, move),
    );
    // The comparison sees the state after the whole entry. If that has also changed a directory's
    // pin, a file may have left the directory before.
    const isUncertain =
      events.some(({ kind }) => kind === "pinChanged") ||
      crossing.some(({ inode }) => inodeOf(reader, inode)?.kind !== "file");
    for (const { inode } of isUncertain ? moves : crossing) this.#note(inode);
  }

  /** Returns the next files after a position that an earlier call has returned. */
  since(after: PinChangeList["upTo"] | undefined): PinChangeList {
    const { term } = this.#options.leaderTerm;
    const kinds = { any: this.#any, ...(this.#any && !this.#hasPins() && { hasOnlyShares: true }) };
    if (after?.term !== term || after.sequence < this.#first) {
      const upTo = { term, sequence: this.#first + this.#inodes.length };
      return { ...kinds, inodes: [], upTo, hasGap: true };
    }
    const from = after.sequence - this.#first;
    const inodes = this.#inodes.slice(from, from + perHeartbeat);
    const upTo = { term, sequence: after.sequence + inodes.length };
    return { ...kinds, inodes, upTo, hasGap: false };
  }

  #hasPolicies(): boolean {
    return this.#hasPins() || sharesIn(this.#options.reader).length > 0;
  }

  #hasPins(): boolean {
    const { pins = 0, replications = 0 } = treeOf(this.#options.reader) ?? {};
    return pins + replications > 0;
  }

  /** Describes what the files of a directory inherit. That is unknown if it was deleted. */
  #pinAt(directory: InodeId | undefined): string {
    const { reader } = this.#options;
    if (directory !== undefined && inodeOf(reader, directory) === undefined) return `${directory}`;
    const found = directory && nearest(reader, directory, ["pin", "replication"]);
    const pin = found?.get("pin")?.policy.pin;
    if (pin !== undefined) return `pin ${pin.medium}`;
    return `min ${found?.get("replication")?.policy.replication?.min ?? 0}`;
  }

  #note(inode: InodeId): void {
    const node = inodeOf(this.#options.reader, inode);
    if (node?.kind !== "directory") this.#list(inode);
    else if (node.childCount === 0 || this.#directories.includes(inode, 1)) return;
    else if (this.#directories.length === namesPerPage) this.#restart();
    else if (this.#directories.push(inode) === 1) void this.#walkAll();
  }

  #list(inode: InodeId): void {
    if (this.#inodes.push(inode) > maxRemembered)
      this.#first += this.#inodes.splice(0, maxRemembered / 10).length;
  }

  #restart(): void {
    this.#first += this.#inodes.splice(0).length + 1;
    this.#directories.splice(1);
  }

  async #walkAll(): Promise<void> {
    for (; this.#directories.length > 0; this.#directories.shift()) {
      if (!(await this.#walk(this.#directories[0]!).catch(() => false))) this.#restart();
    }
  }

  /** Lists the files below a directory. Returns false if there are too many. */
  async #walk(root: InodeId): Promise<boolean> {
    const { reader } = this.#options;
    if ((inodeOf(reader, root)?.usage?.files ?? 0) > maxWalked) return false;
    const walk = new TreeWalk(reader, root, () => false);
    for (let seen = 0; seen <= maxWalked;) {
      const page = await walk.next(namesPerPage);
      if (page === undefined) return true;
      for (const { node } of page.found) if (node.kind === "file") this.#list(node.id);
      seen += page.seen;
    }
    return false;
  }
}

/** These events change which workers hold the minimum replicas of a file. */
export const changesHomes: ReadonlySet<StateEvent["kind"]> = new Set([
  "workerRegistered",
  "workerSuspect",
  "workerLost",
  "workerDrained",
] as const);

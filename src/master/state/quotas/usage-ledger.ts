/**
 * The totals of directories, kept up to date while entries are applied. What an inode weighs is charged to the directory
 * of its first name; at the end of the entry each directory that was charged is walked up from once, and the sums are
 * added to the inodes of all directories above. So a thousand creates in one directory cost one walk.
 *
 * A total is what is written, plus what was carried up in this entry, plus the charges that wait in what lies below the
 * directory *now*. So a directory that moves takes along what waits below it: only what is written and carried is charged
 * to its old and new places. While there are quotas, directories that have one know at once (quota-totals.ts), and nothing
 * waits when a directory moves.
 *
 * Invariant: after each entry `usage` of every directory is the sum of the weights of all inodes below it, each charged to
 * the directory of its first name. What has no name is charged to nobody.
 */
import type { InodeId } from "../../../lib/ids.ts";
import type { Quota, Usage } from "../../../rpc/protocol/namespace.ts";
import type { StateWriter } from "../../metastore/types.ts";
import { treeKey, inodeKey } from "../core/keys.ts";
import { type LimitedMark, LimitedTotals } from "./quota-totals.ts";
import { type Inode, inode, type Tree, tree } from "../core/model.ts";
import { countsOf, ownPolicy } from "../policies/path-policies.ts";
import { firstLinkOf, inodeOf } from "../core/queries.ts";
import {
  accumulate,
  changedUsage,
  isNothing,
  noUsage,
  type Sum,
  sumOf,
  weightOf,
} from "./usage.ts";

interface Charge {
  readonly directory: InodeId;
  readonly usage: Usage;
  readonly sign: 1 | -1;
}

const noPolicies: Tree = countsOf(undefined);

/** What was added to the total of one directory. */
interface Carried {
  readonly directory: InodeId;
  readonly usage: Usage;
}

export interface LedgerMark {
  readonly charges: number;
  readonly settled: number;
  readonly carried: number;
  readonly limited: LimitedMark;
}

/** A directory with a quota whose total a command changed. */
export interface Grown {
  readonly directory: InodeId;
  readonly quota: Quota;
  readonly total: Usage;
  /** By what the command changed it; parts may be negative. */
  readonly change: Usage;
}

export class UsageLedger {
  readonly #state: StateWriter;
  #tree: Tree;
  /** Of this entry, in order; those from `#settled` on wait. */
  readonly #charges: Charge[] = [];
  #settled = 0;
  /** What was carried up, in order, and its sums. */
  readonly #carried: Carried[] = [];
  readonly #totals = new Map<InodeId, Sum>();
  readonly #limited: LimitedTotals;

  constructor(state: StateWriter) {
    this.#state = state;
    this.#limited = new LimitedTotals(state);
    this.#tree = state.read(tree, treeKey) ?? noPolicies;
  }

  /** What is noted so far, for `undo` and `grownSince`. */
  mark(): LedgerMark {
    return {
      charges: this.#charges.length,
      settled: this.#settled,
      carried: this.#carried.length,
      limited: this.#limited.mark(),
    };
  }

  /** Forgets what was charged since the mark; the state is as it was then. */
  undo({ charges, settled, carried, limited }: LedgerMark): void {
    for (let i = this.#carried.length - 1; i >= carried; i--) {
      const { directory, usage } = this.#carried[i]!;
      accumulate(this.#totals.get(directory)!, usage, -1);
    }
    this.#carried.length = carried;
    this.#charges.length = charges;
    this.#settled = settled;
    this.#limited.undo(limited);
    this.#tree = this.#state.read(tree, treeKey) ?? noPolicies;
  }

  /** Changes what holds for the tree as a whole. */
  setTree(patch: Partial<Tree>): void {
    this.#tree = { ...this.#tree, ...patch };
    this.#state.write(tree, treeKey, this.#tree);
    this.#settleForQuotas();
  }

  /** A directory is about to get another place. */
  moves(): void {
    this.#settleForQuotas();
  }

  /** Several commands were taken back: ids of directories that they made are given again, to others. */
  forgetPlaces(): void {
    this.#limited.changed();
  }

  #settleForQuotas(): void {
    if (!this.hasQuotas) return;
    this.#settle();
    this.#limited.changed();
  }

  get tree(): Tree {
    return this.#tree;
  }

  get hasQuotas(): boolean {
    return this.#tree.quotas > 0;
  }

  /** The inode was made with its first name in `directory`. */
  made(inode: Inode, directory: InodeId): void {
    this.#charge(directory, weightOf(inode), 1);
  }

  /** The inode was `before`, and is `after` now; its first name is the same. */
  changed(before: Inode, after: Inode): void {
    const directory = firstLinkOf(this.#state, after.id)?.parent;
    if (directory === undefined) return;
    this.#charge(directory, weightOf(before), -1);
    this.#charge(directory, weightOf(after), 1);
  }

  /** The first name of the inode went from one directory to another; undefined: it had none, or has none now. */
  moved(inode: Inode, from: InodeId | undefined, to: InodeId | undefined): void {
    const whole: Sum = { ...noUsage };
    accumulate(whole, this.#settledBelow(inode), 1);
    accumulate(whole, weightOf(inode), 1);
    if (isNothing(whole)) return;
    if (from !== undefined) this.#charge(from, whole, -1);
    if (to !== undefined) this.#charge(to, whole, 1);
  }

  /** The total below a directory as of now. */
  totalOf(inode: Inode): Usage {
    this.#settle();
    return this.#settledBelow(inode);
  }

  /** What is written and carried for a directory. */
  #settledBelow(inode: Inode): Usage {
    const written = inode.usage ?? noUsage;
    const carried = this.#totals.get(inode.id);
    return carried === undefined ? written : changedUsage(written, carried);
  }

  #charge(directory: InodeId, usage: Usage, sign: 1 | -1): void {
    this.#charges.push({ directory, usage, sign });
    if (this.hasQuotas) this.#limited.charge(directory, usage, sign);
  }

  /** Carries up all charges that wait. */
  #settle(): void {
    const checksums = new Map<InodeId, Sum>();
    for (; this.#settled < this.#charges.length; this.#settled++) {
      const { directory, usage, sign } = this.#charges[this.#settled]!;
      accumulate(sumOf(checksums, directory), usage, sign);
    }
    for (const [directory, sum] of checksums) {
      if (!isNothing(sum)) this.#carryUp(directory, sum);
    }
    this.#limited.carriedUp();
  }

  /** Adds to a directory and all above it. One that is gone took along what was charged to it. */
  #carryUp(directory: InodeId, usage: Usage): void {
    if (inodeOf(this.#state, directory) === undefined) return;
    for (let at: InodeId | undefined = directory; at !== undefined; ) {
      accumulate(sumOf(this.#totals, at), usage, 1);
      this.#carried.push({ directory: at, usage });
      at = firstLinkOf(this.#state, at)?.parent;
    }
  }

  /** The directories with a quota whose totals were changed since the mark; only while there are quotas. */
  grownSince({ limited }: LedgerMark): Grown[] {
    const grown: Grown[] = [];
    for (const [id, change] of this.#limited.since(limited)) {
      const directory = inodeOf(this.#state, id);
      const quota = directory === undefined ? undefined : ownPolicy(this.#state, directory)?.quota;
      if (directory === undefined || quota === undefined) continue;
      const settled = this.#settledBelow(directory);
      const waiting = this.#limited.waitingBelow(id);
      const total = waiting === undefined ? settled : changedUsage(settled, waiting);
      grown.push({ directory: id, quota, total, change });
    }
    return grown;
  }

  /** Ends the entry: writes the totals of all directories that it changed. */
  write(): void {
    if (this.#charges.length === 0) return;
    this.#settle();
    for (const [id, change] of this.#totals) {
      if (isNothing(change)) continue;
      const node = inodeOf(this.#state, id);
      if (node === undefined) continue;
      const total = changedUsage(node.usage ?? noUsage, change);
      const usage = isNothing(total) ? undefined : total;
      this.#state.write(inode, inodeKey(id), inode.with(node, { usage }));
    }
  }
}

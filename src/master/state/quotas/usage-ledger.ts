/**
 * Maintains directory usage totals. An inode is charged to the parent of its primary link. Charges
 * are batched and propagated to the ancestors at the end of the log entry, so a thousand creates in
 * one directory cost one walk.
 *
 * A total is the stored value, plus the charges propagated in this entry, plus the pending charges
 * in the current subtree. Pending charges move with their directory, so a rename transfers only the
 * first two parts. If quotas exist, charges are settled before each move (quota-totals.ts).
 *
 * Invariant: after each entry, a directory's `usage` is the sum of `weightOf` over its subtree,
 * following primary links. Unlinked inodes are not counted.
 */
import type { InodeId } from "../../../lib/ids.ts";
import type { Quota, Usage } from "../../../rpc/protocol/namespace.ts";
import type { StateWriter } from "../../metastore/types.ts";
import { treeKey, inodeKey } from "../core/keys.ts";
import { type QuotaMark, QuotaTotals } from "./quota-totals.ts";
import { type Inode, inode, type Tree, tree } from "../core/model.ts";
import { countsOf, ownPolicy } from "../policies/path-policies.ts";
import { primaryLinkOf, inodeOf } from "../core/queries.ts";
import {
  accumulate,
  changedUsage,
  isZeroUsage,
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

/** A change that was propagated to one directory's total. */
interface Carried {
  readonly directory: InodeId;
  readonly usage: Usage;
}

export interface LedgerMark {
  readonly charges: number;
  readonly settled: number;
  readonly carried: number;
  readonly limited: QuotaMark;
}

/** A directory with a quota whose total a command changed. */
export interface Grown {
  readonly directory: InodeId;
  readonly quota: Quota;
  readonly total: Usage;
  /** The command's change to the total. Fields may be negative. */
  readonly change: Usage;
}

export class UsageLedger {
  readonly #state: StateWriter;
  #tree: Tree;
  /** This entry's charges in order. Those from index `#settled` are pending. */
  readonly #charges: Charge[] = [];
  #settled = 0;
  /** Propagated changes in order, for `undo`. `#totals` holds their sums. */
  readonly #carried: Carried[] = [];
  readonly #totals = new Map<InodeId, Sum>();
  readonly #limited: QuotaTotals;

  constructor(state: StateWriter) {
    this.#state = state;
    this.#limited = new QuotaTotals(state);
    this.#tree = state.read(tree, treeKey) ?? noPolicies;
  }

  /** Returns a savepoint for `undo` and `grownSince`. */
  mark(): LedgerMark {
    return {
      charges: this.#charges.length,
      settled: this.#settled,
      carried: this.#carried.length,
      limited: this.#limited.mark(),
    };
  }

  /** Rolls back the charges made since the mark. The state must already be rolled back. */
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

  /** Updates the namespace-wide policy counts. */
  setTree(patch: Partial<Tree>): void {
    this.#tree = { ...this.#tree, ...patch };
    this.#state.write(tree, treeKey, this.#tree);
    this.#settleForQuotas();
  }

  /** Must be called before a directory changes its parent. */
  moves(): void {
    this.#settleForQuotas();
  }

  /** Clears caches after an atomic request is rolled back, as its inode ids will be reused. */
  invalidateAncestors(): void {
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

  /** Charges a new inode to its parent. */
  created(inode: Inode, directory: InodeId): void {
    this.#charge(directory, weightOf(inode), 1);
  }

  /** Charges the difference between two states of an inode with the same primary link. */
  changed(before: Inode, after: Inode): void {
    const directory = primaryLinkOf(this.#state, after.id)?.parent;
    if (directory === undefined) return;
    this.#charge(directory, weightOf(before), -1);
    this.#charge(directory, weightOf(after), 1);
  }

  /** Transfers an inode's usage when its primary link changes parent. Undefined means no parent. */
  moved(inode: Inode, from: InodeId | undefined, to: InodeId | undefined): void {
    const whole: Sum = { ...noUsage };
    accumulate(whole, this.#settledBelow(inode), 1);
    accumulate(whole, weightOf(inode), 1);
    if (isZeroUsage(whole)) return;
    if (from !== undefined) this.#charge(from, whole, -1);
    if (to !== undefined) this.#charge(to, whole, 1);
  }

  /** Returns the up-to-date usage of a directory's subtree. */
  totalOf(inode: Inode): Usage {
    this.#settle();
    return this.#settledBelow(inode);
  }

  /** Returns a directory's total without the pending charges. */
  #settledBelow(inode: Inode): Usage {
    const written = inode.usage ?? noUsage;
    const carried = this.#totals.get(inode.id);
    return carried === undefined ? written : changedUsage(written, carried);
  }

  #charge(directory: InodeId, usage: Usage, sign: 1 | -1): void {
    this.#charges.push({ directory, usage, sign });
    if (this.hasQuotas) this.#limited.charge(directory, usage, sign);
  }

  /** Propagates all pending charges. */
  #settle(): void {
    const sums = new Map<InodeId, Sum>();
    for (; this.#settled < this.#charges.length; this.#settled++) {
      const { directory, usage, sign } = this.#charges[this.#settled]!;
      accumulate(sumOf(sums, directory), usage, sign);
    }
    for (const [directory, sum] of sums) {
      if (!isZeroUsage(sum)) this.#propagate(directory, sum);
    }
    this.#limited.carriedUp();
  }

  /** Adds usage to a directory and its ancestors. Charges to a deleted directory are dropped. */
  #propagate(directory: InodeId, usage: Usage): void {
    if (inodeOf(this.#state, directory) === undefined) return;
    for (let at: InodeId | undefined = directory; at !== undefined; ) {
      accumulate(sumOf(this.#totals, at), usage, 1);
      this.#carried.push({ directory: at, usage });
      at = primaryLinkOf(this.#state, at)?.parent;
    }
  }

  /** Returns the directories with a quota whose totals changed since the mark. */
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

  /** Writes all changed totals at the end of the entry. */
  write(): void {
    if (this.#charges.length === 0) return;
    this.#settle();
    for (const [id, change] of this.#totals) {
      if (isZeroUsage(change)) continue;
      const node = inodeOf(this.#state, id);
      if (node === undefined) continue;
      const total = changedUsage(node.usage ?? noUsage, change);
      const usage = isZeroUsage(total) ? undefined : total;
      this.#state.write(inode, inodeKey(id), inode.with(node, { usage }));
    }
  }
}

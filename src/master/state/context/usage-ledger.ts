/**
 * Maintains each directory's total usage. A change in an inode's usage is recorded as a "charge" to
 * its parent directory (with hard links, the parent of the first link). Charges are added to the
 * ancestors together at the end of the log entry, so a thousand creates in one directory walk up
 * the tree only once.
 *
 * While an entry is applied, a directory's true total has three parts: the stored value, the
 * charges already added to it, and the charges still pending in its subtree. A rename transfers
 * only the first two, since pending charges will reach the new ancestors anyway. If quotas exist,
 * pending charges are added up before each move (quota-totals.ts).
 *
 * Invariant: after each entry, a directory's `usage` is the sum of `weightOf` over its subtree,
 * counting each inode under its first link only. unlinked-usage.ts counts unlinked inodes.
 */
import type { InodeId } from "../../../lib/ids.ts";
import type { Quota, Usage } from "../../../rpc/protocol/namespace.ts";
import type { StateWriter } from "../../metastore/types.ts";
import { treeKey, inodeKey } from "../core/keys.ts";
import { type QuotaMark, QuotaTotals } from "./quota-totals.ts";
import { type Inode, inode, type Tree, tree } from "../core/model.ts";
import { countsOf, ownPolicy } from "../core/path-policies.ts";
import { primaryLinkOf, inodeOf } from "../core/queries.ts";
import { trackUnlinked } from "./unlinked-usage.ts";
import {
  accumulate,
  changedUsage,
  isUnpersisted,
  isZeroUsage,
  noUsage,
  type Sum,
  sumOf,
  weightOf,
} from "../core/usage.ts";
import { isPersisted } from "../core/file-states.ts";

interface Charge {
  readonly directory: InodeId;
  readonly usage: Usage;
  readonly sign: 1 | -1;
}

const noPolicies: Tree = countsOf(undefined);

/**
 * A usage change that has been added to one directory's total, recorded so that it can be undone.
 */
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

/** Describes how a command changed the usage of a directory that has a quota. */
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
  /**
   * The usage changes made by the current log entry, in order. Those from index `#settled` on have
   * not been added to the directory totals yet.
   */
  readonly #charges: Charge[] = [];
  #settled = 0;
  /** Undo log of the changes added to `#totals`, which holds the net change per directory. */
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

  /** Undoes the usage changes recorded since the savepoint. Roll back the metastore first. */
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

  /** Updates the counters of how many policies of each kind, such as quotas, the namespace has. */
  setTree(patch: Partial<Tree>): void {
    this.#tree = { ...this.#tree, ...patch };
    this.#state.write(tree, treeKey, this.#tree);
    this.#settleForQuotas();
  }

  /**
   * Brings the usage totals for quotas up to date. Call it before moving a directory to a new
   * parent.
   */
  moves(): void {
    this.#settleForQuotas();
  }

  /**
   * Clears cached ancestor information. Call after rolling back an atomic request, because the
   * inode ids that it allocated will be reused.
   */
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

  /** Returns the directories with a quota at or above `directory`. */
  quotasAt(directory: InodeId): InodeId[] {
    return this.#limited.limitsOf(directory);
  }

  /** Adds a new inode's usage to its parent directory. */
  created(inode: Inode, directory: InodeId): void {
    this.#charge(directory, weightOf(inode), 1);
  }

  /** Updates the parent directory's usage after an inode changed in place, for example in size. */
  changed(before: Inode, after: Inode): void {
    trackUnlinked(this.#state, before, after);
    const isSame =
      after.size === before.size &&
      isPersisted(after) === isPersisted(before) &&
      after.loaded === before.loaded &&
      isUnpersisted(after) === isUnpersisted(before);
    if (isSame) return;
    const directory = primaryLinkOf(this.#state, after.id)?.parent;
    if (directory === undefined) return;
    this.#charge(directory, weightOf(before), -1);
    this.#charge(directory, weightOf(after), 1);
  }

  /**
   * Transfers the usage of an inode and its subtree from one parent directory to another. `from` or
   * `to` is undefined if the inode is unlinked before or after the change.
   */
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

  /** Returns a directory's total usage, excluding changes not yet propagated up the tree. */
  #settledBelow(inode: Inode): Usage {
    const written = inode.usage ?? noUsage;
    const carried = this.#totals.get(inode.id);
    return carried === undefined ? written : changedUsage(written, carried);
  }

  #charge(directory: InodeId, usage: Usage, sign: 1 | -1): void {
    this.#charges.push({ directory, usage, sign });
    if (this.hasQuotas) this.#limited.charge(directory, usage, sign);
  }

  /** Adds all pending usage changes to the totals of their directories and ancestors. */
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

  /** Adds usage to a directory and its ancestors. Does nothing if the directory was deleted. */
  #propagate(directory: InodeId, usage: Usage): void {
    if (inodeOf(this.#state, directory) === undefined) return;
    for (let at: InodeId | undefined = directory; at !== undefined;) {
      accumulate(sumOf(this.#totals, at), usage, 1);
      this.#carried.push({ directory: at, usage });
      at = primaryLinkOf(this.#state, at)?.parent;
    }
  }

  /** Returns the directories that have a quota and whose usage changed since the savepoint. */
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

  /** Writes the changed directory totals to the metastore. Call at the end of each log entry. */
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

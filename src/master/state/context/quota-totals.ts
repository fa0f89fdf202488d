/**
 * Keeps quota usage current while a log entry is applied. Updating every ancestor's usage after
 * each command would be slow, so `UsageLedger` defers that. Quota checks must still see earlier
 * commands, so this module sums the deferred changes for just the directories that have a quota.
 *
 * Invariant: each sum equals the ledger's deferred changes below that directory. To keep this true,
 * the ledger applies its changes before a directory moves or a quota changes.
 */
import type { InodeId } from "../../../lib/ids.ts";
import type { Usage } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import { bitOf } from "../core/path-policies.ts";
import { primaryLinkOf, inodeOf } from "../core/queries.ts";
import { accumulate, type Sum, sumOf } from "../core/usage.ts";

interface Charge {
  readonly limit: InodeId;
  readonly usage: Usage;
  readonly sign: 1 | -1;
}

export interface QuotaMark {
  readonly charges: number;
  readonly carried: number;
  readonly changes: number;
}

const quotaBit = bitOf("quota");
/** When searching upwards for a quota, cache the result at every 16th directory on the way. */
const stride = 16;

export class QuotaTotals {
  readonly #state: PointReader;
  /**
   * All usage changes, in order. Those from index `#carried` on are not in the stored totals yet.
   */
  readonly #charges: Charge[] = [];
  #carried = 0;
  readonly #waiting = new Map<InodeId, Sum>();
  /** Caches the nearest directory with a quota at or above each directory. */
  readonly #nearest = new Map<InodeId, InodeId | undefined>();
  #changes = 0;

  constructor(state: PointReader) {
    this.#state = state;
  }

  /**
   * Adds a usage change to the pending sum of each directory that has a quota and is `directory` or
   * one of its ancestors.
   */
  charge(directory: InodeId, usage: Usage, sign: 1 | -1): void {
    for (const limit of this.limitsOf(directory)) {
      this.#charges.push({ limit, usage, sign });
      accumulate(sumOf(this.#waiting, limit), usage, sign);
    }
  }

  /** Returns the directories with a quota at or above `directory`, nearest first. */
  limitsOf(directory: InodeId): InodeId[] {
    const limits: InodeId[] = [];
    for (let at: InodeId | undefined = directory; at !== undefined;) {
      const limit = this.#limitOf(at);
      if (limit === undefined) break;
      limits.push(limit);
      at = primaryLinkOf(this.#state, limit)?.parent;
    }
    return limits;
  }

  #limitOf(directory: InodeId): InodeId | undefined {
    const path: InodeId[] = [];
    let found: InodeId | undefined;
    for (let at: InodeId | undefined = directory; at !== undefined;) {
      if (this.#nearest.has(at)) {
        found = this.#nearest.get(at);
        break;
      }
      path.push(at);
      if (((inodeOf(this.#state, at)?.policies ?? 0) & quotaBit) !== 0) {
        found = at;
        break;
      }
      at = primaryLinkOf(this.#state, at)?.parent;
    }
    for (let i = 0; i < path.length; i += stride) this.#nearest.set(path[i]!, found);
    return found;
  }

  /** Returns the pending usage change of a directory with a quota. */
  waitingBelow(limit: InodeId): Usage | undefined {
    return this.#waiting.get(limit);
  }

  /**
   * Returns how the usage of each directory with a quota has changed since a savepoint from
   * `mark()`.
   */
  since({ charges }: QuotaMark): ReadonlyMap<InodeId, Usage> {
    const sums = new Map<InodeId, Sum>();
    for (let i = charges; i < this.#charges.length; i++) {
      const { limit, usage, sign } = this.#charges[i]!;
      accumulate(sumOf(sums, limit), usage, sign);
    }
    return sums;
  }

  /** Clears the pending usage changes, after `UsageLedger` has added them to the stored totals. */
  carriedUp(): void {
    this.#carried = this.#charges.length;
    this.#waiting.clear();
  }

  /** Invalidates the ancestor cache when quotas change or a directory is about to move. */
  changed(): void {
    this.#changes++;
    this.#nearest.clear();
  }

  mark(): QuotaMark {
    return { charges: this.#charges.length, carried: this.#carried, changes: this.#changes };
  }

  /** Rolls back the usage changes made since a savepoint from `mark()`. */
  undo({ charges, carried, changes }: QuotaMark): void {
    const isUnsettled = carried === this.#carried;
    if (!isUnsettled) this.#waiting.clear();
    // Normally, subtract the changes made since the savepoint. If the pending sums have since been
    // stored and cleared, recompute them as they were at the savepoint instead.
    const [from, to, direction] = isUnsettled
      ? [charges, this.#charges.length, -1]
      : [carried, charges, 1];
    for (let i = from; i < to; i++) {
      const { limit, usage, sign } = this.#charges[i]!;
      accumulate(sumOf(this.#waiting, limit), usage, (sign * direction) as 1 | -1);
    }
    this.#charges.length = charges;
    this.#carried = carried;
    if (changes !== this.#changes) this.#nearest.clear();
  }
}

/**
 * What an entry charges below directories with a quota, told to them at once: a command has to meet what those before it did,
 * and to carry each charge up through all directories would cost the depth of the tree every time. Their totals are those
 * of the ledger and what waits here.
 *
 * Invariant: what waits here is what waits in the ledger, for each directory with a quota what is charged below it. The ledger
 * carries it up before a directory moves or quotas change, so nobody charges through places of before.
 */
import type { InodeId } from "../../../lib/ids.ts";
import type { Usage } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import { bitOf } from "../policies/path-policies.ts";
import { firstLinkOf, inodeOf } from "../core/queries.ts";
import { accumulate, type Sum, sumOf } from "./usage.ts";

interface Charge {
  readonly limit: InodeId;
  readonly usage: Usage;
  readonly sign: 1 | -1;
}

export interface LimitedMark {
  readonly charges: number;
  readonly carried: number;
  readonly changes: number;
}

const quotaBit = bitOf("quota");
/** On the way up from a directory every so many are remembered. */
const stride = 16;

export class LimitedTotals {
  readonly #state: PointReader;
  /** In order; those from `#carried` on wait. */
  readonly #charges: Charge[] = [];
  #carried = 0;
  readonly #waiting = new Map<InodeId, Sum>();
  /** The nearest directory with a quota from a directory up, itself included; undefined: there is none. */
  readonly #nearest = new Map<InodeId, InodeId | undefined>();
  #changes = 0;

  constructor(state: PointReader) {
    this.#state = state;
  }

  /** Something is charged to `directory`, and so to all above it. */
  charge(directory: InodeId, usage: Usage, sign: 1 | -1): void {
    for (let at: InodeId | undefined = directory; at !== undefined; ) {
      const limit = this.#limitOf(at);
      if (limit === undefined) return;
      this.#charges.push({ limit, usage, sign });
      accumulate(sumOf(this.#waiting, limit), usage, sign);
      at = firstLinkOf(this.#state, limit)?.parent;
    }
  }

  #limitOf(directory: InodeId): InodeId | undefined {
    const way: InodeId[] = [];
    let found: InodeId | undefined;
    for (let at: InodeId | undefined = directory; at !== undefined; ) {
      if (this.#nearest.has(at)) {
        found = this.#nearest.get(at);
        break;
      }
      way.push(at);
      if (((inodeOf(this.#state, at)?.policies ?? 0) & quotaBit) !== 0) {
        found = at;
        break;
      }
      at = firstLinkOf(this.#state, at)?.parent;
    }
    for (let i = 0; i < way.length; i += stride) this.#nearest.set(way[i]!, found);
    return found;
  }

  /** What waits below a directory with a quota. */
  waitingBelow(limit: InodeId): Usage | undefined {
    return this.#waiting.get(limit);
  }

  /** What was charged below directories with a quota since the mark. */
  since({ charges }: LimitedMark): ReadonlyMap<InodeId, Usage> {
    const checksums = new Map<InodeId, Sum>();
    for (let i = charges; i < this.#charges.length; i++) {
      const { limit, usage, sign } = this.#charges[i]!;
      accumulate(sumOf(checksums, limit), usage, sign);
    }
    return checksums;
  }

  /** All that waited was added to the totals of the directories. */
  carriedUp(): void {
    this.#carried = this.#charges.length;
    this.#waiting.clear();
  }

  /** Quotas come or go, or a directory is about to move. */
  changed(): void {
    this.#changes++;
    this.#nearest.clear();
  }

  mark(): LimitedMark {
    return { charges: this.#charges.length, carried: this.#carried, changes: this.#changes };
  }

  /** Forgets what was charged since the mark; the state is as it was then. */
  undo({ charges, carried, changes }: LimitedMark): void {
    const isAsItWaited = carried === this.#carried;
    if (!isAsItWaited) this.#waiting.clear();
    // What was charged since is taken off, or what waits again is summed up anew.
    const [from, to, turn] = isAsItWaited
      ? [charges, this.#charges.length, -1]
      : [carried, charges, 1];
    for (let i = from; i < to; i++) {
      const { limit, usage, sign } = this.#charges[i]!;
      accumulate(sumOf(this.#waiting, limit), usage, (sign * turn) as 1 | -1);
    }
    this.#charges.length = charges;
    this.#carried = carried;
    if (changes !== this.#changes) this.#nearest.clear();
  }
}

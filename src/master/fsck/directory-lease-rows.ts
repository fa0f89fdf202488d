/** fsck checks that the directory lease records agree with their indexes. Does no I/O. */
import { firstIdOf, leaseSummaryKey } from "../state/core/keys.ts";
import {
  directoryLeases,
  holdings,
  isInClass,
  leaseSummary,
} from "../state/directory-leases/table.ts";
import { type CheckContext, recordOf } from "./check-context.ts";

export const directoryLeaseTables = ["dirlease/", "dirholder/", "meta/"] as const;

const classes = ["all", "exclusive", "untrusted"] as const;

export class DirectoryLeaseRows {
  readonly #context: CheckContext;
  /**
   * For each item checked, its count in the records minus its count in the index. A nonzero value
   * at the end is an inconsistency.
   */
  readonly #excess = new Map<string, number>();

  constructor(context: CheckContext) {
    this.#context = context;
  }

  /** `table` is an index into `directoryLeaseTables`. */
  row(table: number, key: string, value: Uint8Array): void {
    if (table === 0) this.#leases(key, value);
    else if (table === 1) this.#holdings(key, value);
    else if (key === leaseSummaryKey) {
      const { sessions = [], count = 0 } = recordOf(this.#context, leaseSummary, key, value) ?? {};
      for (const session of sessions) this.#add(`lease holder ${session}`, -1);
      this.#add("the number of directory leases", -count);
    }
  }

  end(): void {
    for (const [subject, excess] of this.#excess) {
      if (excess !== 0)
        this.#report(subject, `differs from its index by ${excess}`, "no difference");
    }
  }

  #leases(key: string, value: Uint8Array): void {
    const directory = firstIdOf(key);
    const leases = recordOf(this.#context, directoryLeases, key, value) ?? [];
    if (leases.length > 1 && leases.some(({ isExclusive }) => isExclusive)) {
      this.#report(`directory ${directory}`, "has an exclusive lease among several", "one lease");
    }
    this.#add("the number of directory leases", leases.length);
    for (const lease of leases) {
      for (const which of classes) {
        if (isInClass(lease, which)) this.#add(nameOf(lease.session, directory, which), 1);
      }
    }
  }

  #holdings(key: string, value: Uint8Array): void {
    const session = firstIdOf(key);
    const held = recordOf(this.#context, holdings, key, value);
    this.#add(`lease holder ${session}`, 1);
    for (const which of classes) {
      for (const directory of held?.[which] ?? []) this.#add(nameOf(session, directory, which), -1);
    }
  }

  #add(fact: string, count: number): void {
    this.#excess.set(fact, (this.#excess.get(fact) ?? 0) + count);
  }

  #report(subject: string, is: string, wanted: string): void {
    this.#context.report({ check: "leases", inode: undefined, subject, is, wanted });
  }
}

function nameOf(session: number, directory: number, which: string): string {
  return `the lease of session ${session} on directory ${directory} (${which})`;
}

/** fsck checks that the directory lease records agree with their indexes. Does no I/O. */
import { crc32 } from "node:zlib";
import { addCount } from "../../lib/collections/counts.ts";
import { firstIdOf, leasedBelowKey, leaseSummaryKey } from "../state/core/keys.ts";
import type { InodeId } from "../../lib/ids.ts";
import {
  countsOfLease,
  directoryLeases,
  heldDirectories,
  holdings,
  leaseSummary,
  userHoldings,
  userSessions,
} from "../state/directory-leases/table.ts";
import {
  leaseClasses,
  type LeaseCounts,
  leasedBelow,
  leaseNode,
} from "../state/directory-leases/tree.ts";
import { type CheckContext, recordOf } from "./check-context.ts";

export const directoryLeaseTables = [
  "dirlease/",
  "dirnode/",
  "dirbelow/",
  "dirholder/",
  "dirheld/",
  "diruser/",
  "dirsessions/",
  "meta/",
] as const;

export class DirectoryLeaseRows {
  readonly #context: CheckContext;
  /**
   * For each item checked, its count in the records minus its count in the index. A nonzero value
   * at the end is an inconsistency. Sets are compared by the sums of their items' checksums, since
   * there can be millions of leases.
   */
  readonly #excess = new Map<string, number>();

  constructor(context: CheckContext) {
    this.#context = context;
  }

  /** `table` is an index into `directoryLeaseTables`. */
  row(table: number, key: string, value: Uint8Array): void {
    const context = this.#context;
    const id = firstIdOf(key);
    switch (directoryLeaseTables[table]!) {
      case "dirlease/":
        for (const lease of recordOf(context, directoryLeases, key, value)?.items ?? []) {
          const counts = countsOfLease(lease);
          this.#addCounts(`directory ${id}`, counts, 1);
          this.#addCounts(`session ${lease.session}`, counts, 1);
          this.#add(`the directories of session ${lease.session}`, sumOf(id, lease.isExclusive));
          this.#add("the number of directory leases", 1);
          this.#add("the number of recalled leases", counts.recalled);
        }
        return;
      case "dirnode/":
        this.#node(id, key, value);
        return;
      case "dirbelow/": {
        const which = leaseClasses.find((each) =>
          key.startsWith(leasedBelowKey(id as InodeId, each)),
        );
        for (const child of recordOf(context, leasedBelow, key, value)?.items ?? [])
          this.#add("the tree of leased directories", -sumOf(id, child, which));
        return;
      }
      case "dirholder/": {
        const held = recordOf(context, holdings, key, value);
        if (held === undefined) return;
        this.#addCounts(`session ${id}`, held.counts, -1);
        this.#add("the number of lease holders", 1);
        if (held.user === undefined) return;
        this.#add(`the leases of user ${held.user}`, held.counts.all);
        this.#add(`the exclusive leases of user ${held.user}`, held.counts.exclusive);
        this.#add(`the lease holders of user ${held.user}`, 1);
        this.#add(`the sessions of user ${held.user}`, sumOf(id));
        return;
      }
      case "dirheld/":
        for (const each of recordOf(context, heldDirectories, key, value)?.items ?? [])
          this.#add(`the directories of session ${id}`, -sumOf(each.directory, each.isExclusive));
        return;
      case "diruser/": {
        const held = recordOf(context, userHoldings, key, value);
        if (held === undefined) return;
        this.#add(`the leases of user ${id}`, -held.count);
        this.#add(`the exclusive leases of user ${id}`, -held.exclusive);
        this.#add(`the lease holders of user ${id}`, -held.sessions);
        return;
      }
      case "dirsessions/":
        for (const session of recordOf(context, userSessions, key, value)?.items ?? [])
          this.#add(`the sessions of user ${id}`, -sumOf(session));
        return;
      case "meta/": {
        const summary = key === leaseSummaryKey && recordOf(context, leaseSummary, key, value);
        if (summary === false || summary === undefined) return;
        this.#add("the number of directory leases", -summary.count);
        this.#add("the number of recalled leases", -summary.recalled);
        this.#add("the number of lease holders", -summary.sessions);
      }
    }
  }

  end(): void {
    for (const [subject, excess] of this.#excess)
      this.#report(subject, `differs from its index by ${excess}`, "no difference");
  }

  #node(directory: number, key: string, value: Uint8Array): void {
    const node = recordOf(this.#context, leaseNode, key, value);
    if (node === undefined) return;
    const { counts, parent, classes } = node;
    if (counts.all > 1 && counts.exclusive > 0)
      this.#report(`directory ${directory}`, "has an exclusive lease among several", "one lease");
    this.#addCounts(`directory ${directory}`, counts, -1);
    for (const which of parent === undefined ? [] : classes)
      this.#add("the tree of leased directories", sumOf(parent, directory, which));
  }

  #addCounts(owner: string, counts: LeaseCounts, sign: 1 | -1): void {
    for (const which of [...leaseClasses, "recalled"] as const)
      this.#add(`the count of ${which} leases of ${owner}`, sign * counts[which]);
  }

  #add(fact: string, count: number): void {
    addCount(this.#excess, fact, count);
  }

  #report(subject: string, is: string, wanted: string): void {
    this.#context.report({ check: "leases", subject, is, wanted });
  }
}

/** Returns a checksum small enough that sums of all leases stay exact. */
function sumOf(...fields: (number | string | boolean | undefined)[]): number {
  return 1 + (crc32(fields.join()) >>> 8);
}

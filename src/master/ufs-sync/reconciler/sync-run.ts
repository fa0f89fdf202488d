/**
 * The parameters, state and dependencies of a sync, which its comparison and its proposals share.
 */
import type { Clock } from "../../../lib/clock.ts";
import type { InodeId } from "../../../lib/ids.ts";
import type { UfsEntry } from "../../../rpc/protocol/commands/leader-ufs.ts";
import type { StateReader } from "../../metastore/types.ts";
import type { Propose } from "../../runtime/leader-loop.ts";
import type { ChangedNames } from "../changed-names.ts";
import type { LinkSightings } from "../link-sightings.ts";
import type { Flights, SyncCounts } from "../flights.ts";
import type { FirstReads, WillRead } from "../first-reads.ts";
import type { LookupBatcher } from "../lookup-batcher.ts";
import type { Freshness } from "../freshness.ts";
import type { ResponseOrder } from "../response-order.ts";
import type { ListRequest, UfsLister } from "../ufs-lister.ts";

/** Concurrent lookups of changed entries. */
export const lookups = { concurrency: 16 };

/** Parameters and progress of one directory sync. */
export interface SyncRun extends Pick<ListRequest, "hint" | "withSelf"> {
  readonly directory: InodeId;
  /** Start of the sync, in cluster time. */
  readonly startedAtMs: number;
  readonly counts: SyncCounts;
  /** To resume an interrupted sync: the last name that it loaded. */
  readonly after?: string | undefined;
  /** The names up to `after` may not be loaded, so the last page does not complete the directory. */
  readonly isPartial?: boolean;
  /** For single-name syncs: retain the entry even if it is missing from the UFS. */
  readonly keepsMissing?: boolean | undefined;
  /** Leaves the loaded entries as they are, except for a file that hides a directory. */
  readonly addsOnly?: boolean | undefined;
  /** Marks a reader's lookup of an unknown name, which shares its log entry and may fetch bytes. */
  readonly first?: { readonly willRead: WillRead } | undefined;
  /** Called when all entries up to this name are loaded. Returning false stops the sync. */
  onPage?(upTo: string): boolean;
  /**
   * Set by the sync if some entry did not equal the UFS's. The next sync must then compare the page
   * again, even if the UFS has not changed, so its digest is not kept.
   */
  isUnsettled?: boolean;
}

export type LookupOptions = Partial<
  Pick<SyncRun, "counts" | "hint" | "withSelf" | "addsOnly" | "keepsMissing" | "first">
>;

/** Result of a single-name sync. `unsure` means that the directory was moved meanwhile. */
export type NameEnd = "known" | "unsure";

export interface ReconcilerOptions {
  readonly reader: StateReader;
  readonly lister: UfsLister;
  readonly changed: ChangedNames;
  readonly sightings: LinkSightings;
  readonly freshness: Freshness;
  readonly order: ResponseOrder;
  readonly flights: Flights;
  readonly firstReads: FirstReads;
  readonly batcher: LookupBatcher;
  readonly propose: Propose;
  readonly leaderTerm: { readonly signal: AbortSignal };
  readonly clock: Clock;
  readonly clusterTimeMs: () => number;
}

/** The differences between a UFS listing and the metastore. */
export interface Difference {
  readonly entries: UfsEntry[];
  readonly missing: { name: string; inode: InodeId }[];
  readonly omitsChanged?: true;
}

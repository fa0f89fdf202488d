/**
 * Builds the heartbeat reports that tell one master which tracked block files this worker has: first
 * a full report, then only the changes.
 */
import type { BlockFileReport } from "../../rpc/protocol/worker/heartbeats.ts";
import type { BlockStore } from "../storage/block-store.ts";
import { type BlockFileId, blockFileName } from "../../blocks/types.ts";

/** Block files per report; small enough to process in one event loop iteration. */
const pageSize = 1000;
/**
 * Number of tracked replicas that each heartbeat reports again, round-robin. The leader responds
 * with those that this worker no longer has to retain or to report.
 */
const dirtyPerHeartbeat = 500;

interface Reported extends Pick<BlockStore, "isScanned"> {
  readonly tracked: Pick<BlockStore["tracked"], "changes" | "report" | "reports">;
}

export class Reporter {
  readonly #blockStore: Reported;
  /** Sequence number of the latest block store change that the master has acknowledged. */
  #acknowledged = 0;
  /** Sequence number of the block store's latest change at the time that the full report began. */
  #begunAt = 0;
  #sequence = 0;
  /** Sequence number of the latest block store change that was sent but is not yet acknowledged. */
  #pending = 0;
  /** Round-robin cursor over the dirty replicas. */
  #dirty: Iterator<BlockFileReport, undefined> | undefined;
  /** The master has allowed this worker to send a multi-page full report. */
  #hasSlot = false;

  constructor(blockStore: Reported) {
    this.#blockStore = blockStore;
  }

  /**
   * Builds the next report: the changed block files and, unless `repeatsDirty` is false, some of
   * the unchanged dirty replicas.
   */
  next({ repeatsDirty = true } = {}): {
    sequence: number;
    full: boolean;
    /** Another page should be sent immediately. */
    more: boolean;
    /** This report brings the master fully up to date. */
    complete: boolean;
    changed: BlockFileReport[];
    removed: BlockFileId[];
    /**
     * A full report that takes several pages needs the master's permission. `wanted` asks for it
     * (pass the answer to `slotAnswered`), and `held` means that such a report is in progress.
     */
    slot: "wanted" | "held" | undefined;
  } {
    const log = this.#blockStore.tracked.changes;
    const isBegun = this.#sequence > 0;
    let changes = isBegun ? log.since(this.#acknowledged, pageSize, this.#begunAt) : undefined;
    if (changes === undefined) {
      this.#begin();
      this.#begunAt = log.sequence;
      changes = log.first(pageSize);
    }
    const full = this.#sequence === 0;
    const more = changes.length >= pageSize;
    if (full && more && !this.#hasSlot) {
      const nothing = { full: false, more: false, complete: false, changed: [], removed: [] };
      return { sequence: 0, ...nothing, slot: "wanted" };
    }
    const last = changes[changes.length - 1];
    // Once the last page is acknowledged, the master is up to date with the whole change log.
    this.#pending = more && last !== undefined ? last.sequence : log.sequence;
    const changed = new Map<string, BlockFileReport>();
    const removed: BlockFileId[] = [];
    for (const { blockFile } of changes) {
      const report = this.#blockStore.tracked.report(blockFile);
      if (report === undefined) removed.push(blockFile);
      else changed.set(blockFileName(report), report);
    }
    if (!more && repeatsDirty) {
      for (const report of this.#nextDirty()) {
        changed.set(blockFileName(report), report);
      }
    }
    const slot = more && this.#hasSlot ? "held" : undefined;
    this.#hasSlot &&= more;
    return {
      sequence: this.#sequence,
      full,
      more,
      complete: !more && this.#blockStore.isScanned,
      changed: [...changed.values()],
      removed,
      slot,
    };
  }

  /** Records whether the master allowed this worker to send a multi-page full report. */
  slotAnswered(isGiven: boolean | undefined): void {
    this.#hasSlot = isGiven === true;
  }

  acknowledged(): void {
    this.#acknowledged = this.#pending;
    this.#sequence += 1;
  }

  /**
   * Starts over with a full report. If that takes several pages, the master must allow it again.
   */
  reset(): void {
    this.#begin();
    this.#hasSlot = false;
  }

  #nextDirty(): readonly BlockFileReport[] {
    const found: BlockFileReport[] = [];
    this.#dirty ??= this.#blockStore.tracked.reports();
    while (found.length < dirtyPerHeartbeat) {
      const next = this.#dirty.next();
      if (next.done === true) {
        this.#dirty = undefined;
        break;
      }
      found.push(next.value);
    }
    return found;
  }

  #begin(): void {
    this.#acknowledged = 0;
    this.#sequence = 0;
  }
}

/** What one master is to be told next of the block files that this worker holds. */
import type { BlockFileReport } from "../../rpc/protocol/tasks.ts";
import type { BlockStore } from "../storage/block-store.ts";
import { ChangeReader } from "./change-log.ts";

/** Block files in one report: what a master, and the worker, take in one turn. */
const pageSize = 1000;
/** Kept block files that are reported again with each heartbeat, in turn, to learn which may go. */
const keptPerBeat = 500;

type Reported = Pick<BlockStore, "changes" | "isScanned" | "report" | "keptInTurn">;

export class Reporter {
  readonly #blockStore: Reported;
  readonly #changes: ChangeReader;
  /** The last change that the master has. */
  #told = 0;
  /** The last change when the full report began. */
  #begunAt = 0;
  #sequence = 0;
  #pending = { told: 0 };
  /** Those that are reported again, from the next one on. */
  #kept: Iterator<BlockFileReport, undefined> | undefined;
  /** The master takes the full report. */
  #hasSlot = false;

  constructor(blockStore: Reported) {
    this.#blockStore = blockStore;
    this.#changes = new ChangeReader(blockStore.changes);
  }

  next(): {
    sequence: number;
    full: boolean;
    /** There is more to tell at once. */
    more: boolean;
    /** The master knows all that is here once it has this one. */
    complete: boolean;
    changed: BlockFileReport[];
    removed: { inode: BlockFileReport["inode"]; writeId: BlockFileReport["writeId"] }[];
    /** See `heartbeat`; `wanted`: to be followed by `slotAnswered`, and no other answer. */
    slot: "wanted" | "held" | undefined;
  } {
    const log = this.#blockStore.changes;
    const isBegun = this.#sequence > 0;
    let changes = isBegun ? this.#changes.since(this.#told, pageSize, this.#begunAt) : undefined;
    if (changes === undefined) {
      this.#begin();
      this.#begunAt = log.sequence;
      changes = this.#changes.first(pageSize);
    }
    const full = this.#sequence === 0;
    const more = changes.length >= pageSize;
    if (full && more && !this.#hasSlot) {
      const nothing = { full: false, more: false, complete: false, changed: [], removed: [] };
      return { sequence: 0, ...nothing, slot: "wanted" };
    }
    const last = changes[changes.length - 1];
    // Without a next page the master has everything up to now.
    this.#pending = {
      told: more && last !== undefined ? last.sequence : log.sequence,
    };
    const changed = new Map<string, BlockFileReport>();
    const removed: { inode: BlockFileReport["inode"]; writeId: BlockFileReport["writeId"] }[] = [];
    for (const { blockFile } of changes) {
      const report = this.#blockStore.report(blockFile);
      if (report === undefined) removed.push(blockFile);
      else changed.set(`${report.inode}.${report.writeId}`, report);
    }
    if (!more) {
      for (const report of this.#nextKept()) {
        changed.set(`${report.inode}.${report.writeId}`, report);
      }
    }
    const slot = more && this.#hasSlot ? "held" : undefined;
    this.#hasSlot &&= more;
    return {
      ...{ sequence: this.#sequence, full, more, complete: !more && this.#blockStore.isScanned },
      ...{ changed: [...changed.values()], removed },
      slot,
    };
  }

  /** What the master said to who wanted a slot. */
  slotAnswered(isGiven: boolean | undefined): void {
    this.#hasSlot = isGiven === true;
  }

  acknowledged(): void {
    this.#told = this.#pending.told;
    this.#sequence += 1;
  }

  /** Begins anew, with a slot of its own if it takes one. */
  reset(): void {
    this.#begin();
    this.#hasSlot = false;
  }

  #nextKept(): readonly BlockFileReport[] {
    const found: BlockFileReport[] = [];
    this.#kept ??= this.#blockStore.keptInTurn();
    while (found.length < keptPerBeat) {
      const next = this.#kept.next();
      if (next.done === true) {
        this.#kept = undefined;
        break;
      }
      found.push(next.value);
    }
    return found;
  }

  #begin(): void {
    this.#told = 0;
    this.#sequence = 0;
  }
}

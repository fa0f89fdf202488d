/**
 * Replays journal records into the state that a node starts with. Pure.
 *
 * Invariants
 * 1. Entries are contiguous and start right after the base, the index up to which the log was
 *    compacted. A gap makes opening fail.
 * 2. After old segments are deleted, replay may see a gap between the base and the first entry. A
 *    later `base` record must close that gap.
 */
import {
  type Entry,
  type HardState,
  type Index,
  type Term,
  zeroIndex,
  zeroTerm,
} from "../raft/types.ts";
import type { JournalRecord } from "./format.ts";
import type { JournalIdentity, JournalState } from "../raft/journal.ts";

export class Replay {
  #identity: JournalIdentity | undefined;
  #hardState: HardState = { term: zeroTerm, vote: undefined };
  #entries: Entry[] = [];
  #baseIndex = zeroIndex;
  #baseTerm = zeroTerm;

  /** Applies the next record. Returns an error message if it conflicts with earlier records. */
  add(record: JournalRecord): string | undefined {
    switch (record.type) {
      case "identity":
        if (this.#identity !== undefined && this.#identity.nodeId !== record.identity.nodeId) {
          return `the segment belongs to node "${record.identity.nodeId}", the previous one to "${this.#identity.nodeId}"`;
        }
        this.#identity = record.identity;
        return undefined;
      case "hardState":
        if (record.term < this.#hardState.term) {
          return `term ${record.term} is below ${this.#hardState.term}`;
        }
        this.#hardState = { term: record.term, vote: record.vote };
        return undefined;
      case "entry":
        return this.#addEntry(record.entry);
      case "base":
        this.#setBase(record.index, record.term);
        return undefined;
      case "reset":
        this.#entries = [];
        this.#baseIndex = record.index;
        this.#baseTerm = record.term;
        return undefined;
      case "link":
      case "next":
        return undefined;
    }
  }

  #addEntry(entry: Entry): string | undefined {
    if (entry.index <= this.#baseIndex) {
      return `entry ${entry.index} is at or before the base ${this.#baseIndex}`;
    }
    const first = this.#entries[0];
    if (first === undefined || entry.index < first.index) {
      this.#entries = [entry];
      return undefined;
    }
    const last = this.#entries[this.#entries.length - 1]!;
    if (entry.index > last.index + 1) {
      return `entry ${entry.index} follows entry ${last.index}`;
    }
    this.#entries.length = entry.index - first.index;
    this.#entries.push(entry);
    return undefined;
  }

  #setBase(index: Index, term: Term): void {
    const first = this.#entries[0];
    if (first !== undefined && index >= first.index) {
      this.#entries.splice(0, index - first.index + 1);
    }
    this.#baseIndex = index;
    this.#baseTerm = term;
  }

  /** Returns the replayed state, or an error message if the log has a gap. */
  finish(): JournalState | string {
    const first = this.#entries[0];
    if (first !== undefined && first.index !== this.#baseIndex + 1) {
      return `the first entry is ${first.index}, expected ${this.#baseIndex + 1}: the log has a gap`;
    }
    return {
      nodeId: this.#identity?.nodeId,
      clusterId: this.#identity?.clusterId,
      members: this.#identity?.members,
      admittedAt: this.#identity?.admittedAt,
      hardState: this.#hardState,
      entries: this.#entries,
      baseIndex: this.#baseIndex,
      baseTerm: this.#baseTerm,
    };
  }
}

/**
 * Tracks the configurations in the log, so that truncation can restore an earlier one.
 *
 * Invariants
 * 1. The list is never empty and its indexes increase. The first item is the base configuration.
 * 2. The last configuration is active as soon as its entry is appended.
 */
import { isVoter, membersOf } from "./configuration.ts";
import { decodeConfiguration } from "./configuration-codec.ts";
import { type Configuration, type Entry, type Index, type NodeId, zeroIndex } from "../types.ts";

/** A configuration and its log index (0 for the bootstrap configuration). */
export interface IndexedConfiguration {
  readonly index: Index;
  readonly configuration: Configuration;
}

export class ConfigurationHistory {
  #history: IndexedConfiguration[];

  /** Starts from the configuration stored in the state machine or the journal. */
  constructor(base: Configuration, index: Index = zeroIndex) {
    this.#history = [{ index, configuration: base }];
  }

  get active(): Configuration {
    return this.#history[this.#history.length - 1]!.configuration;
  }
  /** Log index of the active configuration, or 0 for the bootstrap configuration. */
  get activeIndex(): Index {
    return this.#history[this.#history.length - 1]!.index;
  }

  /**
   * Returns the latest superseded configuration that includes the node, if any. It must be
   * committed, because a leader starts a change only after the previous one commits.
   */
  settledWith(id: NodeId): IndexedConfiguration | undefined {
    const settled = this.#history.slice(0, -1);
    return settled.findLast(({ configuration }) => membersOf(configuration).includes(id));
  }

  /** Returns whether the node is a voter now, or could be again after a log truncation. */
  mayVote(id: NodeId, commitIndex: number): boolean {
    for (let position = this.#history.length - 1; position >= 0; position--) {
      const { index, configuration } = this.#history[position]!;
      if (isVoter(configuration, id)) return true;
      if (index <= commitIndex) return false;
    }
    return false;
  }

  /**
   * Records a configuration entry, unless it is already known from the state machine.
   * @throws WeirError `ProtocolError` (fatal) if the payload is invalid
   */
  append(entry: Entry): void {
    if (entry.index <= this.activeIndex) return;
    const configuration = decodeConfiguration(entry.payload);
    this.#history.push({ index: entry.index, configuration });
  }

  /** Drops the configurations at or after `index`. */
  truncateFrom(index: number): void {
    let count = this.#history.length;
    while (count > 1 && this.#history[count - 1]!.index >= index) count--;
    this.#history.length = count;
  }

  /**
   * Forgets old configurations that a log truncation can no longer restore, given that entries up
   * to `index` are final.
   */
  settle(index: number): void {
    let count = 0;
    while (count + 1 < this.#history.length && this.#history[count + 1]!.index <= index) count++;
    if (count > 0) this.#history.splice(0, count);
  }

  /** Resets to a snapshot's configuration or, if it has none, to the last committed one. */
  reset(commitIndex: number, known: IndexedConfiguration | undefined): void {
    this.settle(commitIndex);
    this.#history = [known ?? this.#history[0]!];
  }
}

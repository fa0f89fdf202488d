/**
 * Entries that follow each other, in one piece of memory. As they come, each is two objects for the collector to visit, and its payload
 * keeps a buffer that it shares with messages of long ago: a log that was held for a snapshot weighed three times its bytes, and its
 * collections stopped the leader for a tenth of a second.
 */
import type { Entry, EntryKind, Index, Term } from "./types.ts";

const kinds: readonly EntryKind[] = ["command", "noop", "configuration"];
/** The numbers of an entry, by their place among its own. */
const field = { term: 0, kind: 1, end: 2 } as const;
const fieldCount = 3;

export class PackedEntries {
  readonly firstIndex: number;
  readonly lastIndex: number;
  readonly #numbers: Float64Array;
  readonly #payloads: Buffer;

  /** Copies at least one entry. */
  constructor(entries: readonly Entry[]) {
    this.firstIndex = entries[0]!.index;
    this.lastIndex = this.firstIndex + entries.length - 1;
    const numberBytes = entries.length * fieldCount * Float64Array.BYTES_PER_ELEMENT;
    const payloadBytes = entries.reduce((sum, { payload }) => sum + payload.length, 0);
    const memory = Buffer.allocUnsafeSlow(numberBytes + payloadBytes);
    this.#numbers = new Float64Array(memory.buffer, 0, entries.length * fieldCount);
    this.#payloads = memory.subarray(numberBytes);
    let end = 0;
    for (const [place, { term, kind, payload }] of entries.entries()) {
      this.#payloads.set(payload, end);
      end += payload.length;
      this.#numbers[place * fieldCount + field.term] = term;
      this.#numbers[place * fieldCount + field.kind] = kinds.indexOf(kind);
      this.#numbers[place * fieldCount + field.end] = end;
    }
  }

  /** `index`: from `firstIndex` to `lastIndex`. */
  termAt(index: number): Term {
    return this.#number(index, field.term) as Term;
  }

  /** `index` as above. The payload is a view. */
  at(index: number): Entry {
    const start = index === this.firstIndex ? 0 : this.#number(index - 1, field.end);
    return {
      index: index as Index,
      term: this.termAt(index),
      kind: kinds[this.#number(index, field.kind)]!,
      payload: this.#payloads.subarray(start, this.#number(index, field.end)),
    };
  }

  #number(index: number, place: number): number {
    return this.#numbers[(index - this.firstIndex) * fieldCount + place]!;
  }
}

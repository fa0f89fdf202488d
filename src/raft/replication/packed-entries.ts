/**
 * Packs consecutive Raft log entries into one buffer. Stored separately, each entry would need two
 * heap objects and keep its whole network buffer alive, which wastes memory and lengthens garbage
 * collection pauses.
 */
import type { Entry, EntryKind, Index, Term } from "../types.ts";

const kinds: readonly EntryKind[] = ["command", "noop", "configuration"];
/** Offsets of the numeric fields stored for each entry. */
const field = { term: 0, kind: 1, end: 2 } as const;
const fieldCount = 3;

export class PackedEntries {
  readonly firstIndex: number;
  readonly lastIndex: number;
  readonly #numbers: Float64Array;
  readonly #payloads: Buffer;

  /** Copies a non-empty list of entries. */
  constructor(entries: readonly Entry[]) {
    this.firstIndex = entries[0]!.index;
    this.lastIndex = this.firstIndex + entries.length - 1;
    const numberBytes = entries.length * fieldCount * Float64Array.BYTES_PER_ELEMENT;
    const payloadBytes = entries.reduce((sum, { payload }) => sum + payload.length, 0);
    const memory = Buffer.allocUnsafeSlow(numberBytes + payloadBytes);
    this.#numbers = new Float64Array(memory.buffer, 0, entries.length * fieldCount);
    this.#payloads = memory.subarray(numberBytes);
    let end = 0;
    for (const [position, { term, kind, payload }] of entries.entries()) {
      this.#payloads.set(payload, end);
      end += payload.length;
      this.#numbers[position * fieldCount + field.term] = term;
      this.#numbers[position * fieldCount + field.kind] = kinds.indexOf(kind);
      this.#numbers[position * fieldCount + field.end] = end;
    }
  }

  /** Returns the term at `index`, which must be within this pack. */
  termAt(index: number): Term {
    return this.#number(index, field.term) as Term;
  }

  /** Returns the entry at `index`. Its payload is a view of the shared buffer. */
  at(index: number): Entry {
    const start = index === this.firstIndex ? 0 : this.#number(index - 1, field.end);
    return {
      index: index as Index,
      term: this.termAt(index),
      kind: kinds[this.#number(index, field.kind)]!,
      payload: this.#payloads.subarray(start, this.#number(index, field.end)),
    };
  }

  #number(index: number, position: number): number {
    return this.#numbers[(index - this.firstIndex) * fieldCount + position]!;
  }
}

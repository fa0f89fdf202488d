/**
 * Tells the main thread of the requests that a reader has answered: a ring in shared memory, with one
 * writer and one consumer. An answer is logged before it is sent, so a crash loses none.
 */
import type { InodeId } from "../../../lib/ids.ts";

const kinds = ["lookup", "getattr", "getxattr", "open", "read", "flush", "release"] as const;
const capacity = 2048;
const fieldCount = 7;
const [written, consumed] = [0, 1];

export interface Answer {
  readonly kind: (typeof kinds)[number];
  readonly node: InodeId;
  /** 0 if the request concerns none. */
  readonly handle: number;
  /** The bytes that were read. */
  readonly size: number;
  readonly errno: number;
  readonly ms: number;
  readonly uid: number;
}

export interface AnswerLogMemory {
  readonly counts: Int32Array;
  readonly fields: Float64Array;
}

export class AnswerLog {
  readonly memory: AnswerLogMemory;

  constructor(memory?: AnswerLogMemory) {
    this.memory = memory ?? {
      counts: new Int32Array(new SharedArrayBuffer(8)),
      fields: new Float64Array(new SharedArrayBuffer(8 * fieldCount * capacity)),
    };
  }

  get length(): number {
    const { counts } = this.memory;
    return (Atomics.load(counts, written) - Atomics.load(counts, consumed)) | 0;
  }

  get isFull(): boolean {
    return this.length === capacity;
  }

  add({ kind, node, handle, size, errno, ms, uid }: Answer): void {
    const { counts, fields } = this.memory;
    let at = (counts[written]! & (capacity - 1)) * fieldCount;
    for (const value of [kinds.indexOf(kind), node, handle, size, errno, ms, uid])
      fields[at++] = value;
    Atomics.add(counts, written, 1);
  }

  /** Removes the answers, oldest first, and returns their number. */
  drain(take: (answer: Answer) => void): number {
    const { counts, fields } = this.memory;
    const { length } = this;
    for (let i = 0; i < length; i++) {
      const at = ((counts[consumed]! + i) & (capacity - 1)) * fieldCount;
      take({
        kind: kinds[fields[at]!]!,
        node: fields[at + 1] as InodeId,
        handle: fields[at + 2]!,
        size: fields[at + 3]!,
        errno: fields[at + 4]!,
        ms: fields[at + 5]!,
        uid: fields[at + 6]!,
      });
    }
    Atomics.add(counts, consumed, length);
    return length;
  }
}

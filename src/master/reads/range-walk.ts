/** Walks a key range of the state in bounded pages, starting over at its end. */
import type { KeyRange, StateReader } from "../metastore/types.ts";

const pageSize = 500;

export class RangeWalk {
  readonly #reader: StateReader;
  #from: string | undefined;

  constructor(reader: StateReader) {
    this.#reader = reader;
  }

  /** Returns the next keys of `range`, whose end may advance between calls. */
  async next({ from, to }: KeyRange): Promise<string[]> {
    const page = await this.#reader.iterate({ from: this.#from ?? from, to }, pageSize);
    const keys = page.map(([key]) => key);
    this.#from = keys.length < pageSize ? undefined : `${keys.at(-1)!}\0`;
    return keys;
  }
}

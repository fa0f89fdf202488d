/** Finds the files in which two generations of a data set differ, in one pass over both indexes. */
import type { Entry, IndexReader } from "./index-reader.ts";

export interface Difference {
  readonly key: string;
  readonly kind: "added" | "changed" | "removed";
}

/** Yields the differences in key order. @throws WeirError as the readers */
export async function* differences(
  before: IndexReader,
  after: IndexReader,
): AsyncGenerator<Difference> {
  const [left, right] = [new Files(before), new Files(after)];
  for (;;) {
    const old = left.pending.at(-1) ?? (await left.refill());
    const now = right.pending.at(-1) ?? (await right.refill());
    if (old === undefined && now === undefined) return;
    const key = old !== undefined && (now === undefined || old.key < now.key) ? old.key : now!.key;
    if (old?.key === key) left.pending.pop();
    if (now?.key === key) right.pending.pop();
    if (old?.key !== key) yield { key, kind: "added" };
    else if (now?.key !== key) yield { key, kind: "removed" };
    else if (old.object!.id !== now.object!.id) yield { key, kind: "changed" };
  }
}

class Files {
  /** The rest of the current page, last file first. */
  pending: Entry[] = [];
  readonly #pages: AsyncIterator<Entry[]>;

  constructor(index: IndexReader) {
    this.#pages = index.between(0, index.totals.rows);
  }

  /** Returns the first file of the next page, or undefined at the end. */
  async refill(): Promise<Entry | undefined> {
    while (this.pending.length === 0) {
      const page = await this.#pages.next();
      if (page.done === true) break;
      this.pending = page.value.filter(({ object }) => object !== undefined).reverse();
    }
    return this.pending.at(-1);
  }
}

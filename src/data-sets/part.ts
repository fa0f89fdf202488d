/**
 * A part is one immutable file of a data set's index, with the rows of one key range. Its pages are
 * followed by a footer that lists them. A generation is a list of parts. Pure.
 *
 * The format is Weir's own. SQLite cannot be built from independent ranges, and has no n-th row.
 * Parquet must decode a whole column chunk for one lookup.
 */
import { assert } from "../lib/assert.ts";
import { decode, encode, type Infer, list, struct, unsigned } from "../lib/codec/schema.ts";
import { spanFields } from "../rpc/protocol/data-sets.ts";
import { PageWriter, type Row, verified, withChecksum } from "./page.ts";
import { noRows, sum, sumAll, totalsOf } from "./totals.ts";

const pageSpan = struct({ ...spanFields, length: unsigned() });
export type PageSpan = Infer<typeof pageSpan>;
const footer = list(pageSpan);

export class PartWriter {
  rowCount = 0;
  readonly #page = new PageWriter();
  readonly #pages: Buffer[] = [];
  readonly #spans: PageSpan[] = [];
  /** The first key and the totals of the unfinished page. */
  #firstKey = "";
  #totals = noRows;
  #lastKey = "";

  /** Appends a row, whose key must exceed all earlier ones. */
  add(row: Row): void {
    assert(row.key > this.#lastKey, "the rows of an index are out of order");
    if (this.#page.rowCount === 0) this.#firstKey = row.key;
    this.#lastKey = row.key;
    this.#page.add(row);
    this.#totals = sum(this.#totals, totalsOf(row));
    this.rowCount++;
    if (this.#page.isFull) this.#endPage();
  }

  /** Returns the bytes of a part that has rows, and its description. */
  finish() {
    if (this.#page.rowCount > 0) this.#endPage();
    const end = withChecksum(encode(footer, this.#spans));
    const content = Buffer.concat([...this.#pages.splice(0), end]);
    const keys = { firstKey: this.#spans[0]!.firstKey, lastKey: this.#lastKey };
    const size = content.length;
    return {
      content,
      span: { ...keys, ...sumAll(this.#spans), size, footerOffset: size - end.length },
    };
  }

  #endPage(): void {
    const page = this.#page.finish();
    this.#pages.push(page);
    this.#spans.push({ firstKey: this.#firstKey, ...this.#totals, length: page.length });
    this.#totals = noRows;
  }
}

/** Verifies the checksums of a whole part. @throws WeirError `Corrupt` */
export function verifyPart(content: Buffer, footerOffset: number): void {
  let end = 0;
  for (const { length } of decodeFooter(content.subarray(footerOffset)))
    verified(content.subarray(end, (end += length)));
}

/** @throws WeirError `Corrupt` */
export function decodeFooter(bytes: Buffer): readonly PageSpan[] {
  return decode(footer, verified(bytes), "index footer");
}

/** A sparse bitmap of a file's pages, with one word per stripe. */
import { pageBytes, stripeBytes } from "../../blocks/pages.ts";
import type { ReadRange } from "../file-system.ts";

const pagesPerStripe = stripeBytes / pageBytes;

export class PageSet {
  bytes = 0;
  readonly #words = new Map<number, number>();

  /** Adds every page that a range touches. */
  addTouched({ offset, length }: ReadRange): void {
    this.#add(Math.floor(offset / pageBytes), Math.ceil((offset + length) / pageBytes));
  }

  /** Adds about as many bytes as a range has: the pages whose middle it covers. */
  addRounded({ offset, length }: ReadRange): void {
    this.#add(Math.round(offset / pageBytes), Math.round((offset + length) / pageBytes));
  }

  /** Returns the first run of absent pages that starts in the bytes [from, to), of at most a stripe. */
  gapIn(from: number, to: number): ReadRange | undefined {
    let first = Math.floor(Math.max(0, from) / pageBytes);
    while (first * pageBytes < to && this.#has(first))
      first += this.#wordOf(first) === -1 ? pagesPerStripe - (first % pagesPerStripe) : 1;
    if (first * pageBytes >= to) return undefined;
    let end = first + 1;
    while (end % pagesPerStripe !== 0 && !this.#has(end)) end++;
    return { offset: first * pageBytes, length: (end - first) * pageBytes };
  }

  #has(page: number): boolean {
    return (this.#wordOf(page) & (1 << (page % pagesPerStripe))) !== 0;
  }

  #add(from: number, to: number): void {
    for (let page = from; page < to; page++) {
      if (this.#has(page)) continue;
      const word = this.#wordOf(page) | (1 << (page % pagesPerStripe));
      this.#words.set(Math.floor(page / pagesPerStripe), word);
      this.bytes += pageBytes;
    }
  }

  #wordOf(page: number): number {
    return this.#words.get(Math.floor(page / pagesPerStripe)) ?? 0;
  }
}

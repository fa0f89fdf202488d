/** The containers that this worker has to keep, and how many bytes they have: there may be a million of them. */
import type { Container } from "./block-file.ts";
import type { TierDirectory } from "../tiers/directory.ts";

export class KeptContainers implements Iterable<Container> {
  readonly #all = new Set<Container>();
  #bytes = 0;

  /** What is charged for all of them. */
  get bytes(): number {
    return this.#bytes;
  }

  /** In the order of their coming; those that come meanwhile are there as well. */
  [Symbol.iterator](): Iterator<Container> {
    return this.#all.values();
  }

  add(container: Container): void {
    if (this.#all.has(container)) return;
    this.#all.add(container);
    this.#bytes += container.bytes;
  }

  delete(container: Container): void {
    if (this.#all.delete(container)) this.#bytes -= container.bytes;
  }

  /** So many bytes more are charged for a container, kept or not. */
  charged(container: Container, bytes: number): void {
    if (this.#all.has(container)) this.#bytes += bytes;
  }

  countIn(directory: TierDirectory): number {
    let count = 0;
    for (const container of this.#all) if (container.directory === directory) count++;
    return count;
  }
}

/**
 * Lets a read leave bytes in the buffers in which they were received. A caller that passes them on
 * with a vectored write then saves a copy.
 */
import { copyBytes, recycle, retain } from "../../lib/memory/buffer-pool.ts";

export class Gather {
  /** Set if the file had no writer in this client, so that the bytes may be passed on later. */
  isStable = false;
  /** The copies that were not made, in the order of their targets. */
  readonly #copies: { readonly source: Uint8Array; readonly target: Uint8Array }[] = [];

  /** Records that `source` belongs at the start of `target`, and keeps it from being reused. */
  add(source: Uint8Array, target: Uint8Array): void {
    this.#copies.push({ source: retain(source), target });
  }

  /** Returns the content of `whole`, which contains all targets. It is valid until `clear`. */
  piecesOf(whole: Uint8Array): Uint8Array[] {
    const pieces: Uint8Array[] = [];
    let at = 0;
    for (const { source, target } of this.#copies) {
      const offset = target.byteOffset - whole.byteOffset;
      if (offset > at) pieces.push(whole.subarray(at, offset));
      pieces.push(source);
      at = offset + source.length;
    }
    if (at < whole.length) pieces.push(whole.subarray(at));
    return pieces;
  }

  /** Makes the copies after all. */
  fill(): void {
    for (const { source, target } of this.#copies) copyBytes(source, target);
    this.clear();
  }

  /** Gives up the sources. */
  clear(): void {
    this.isStable = false;
    for (const { source } of this.#copies.splice(0)) recycle(source);
  }
}

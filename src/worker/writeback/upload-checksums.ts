/** Computes the checksum of an upload to a local UFS, which can later prove it intact (change-times.ts). */
import { combineChecksums, hasChunkChecksums } from "../../lib/codec/chunk-checksums.ts";
import type { ObjectVersion } from "../../rpc/protocol/conflicts.ts";
import type { ByteRange } from "../../ufs/types.ts";
import { extendChecksum } from "./change-times.ts";

/** Large chunks come with their checksums, but holes do not. A sparse terabyte must not be read for one. */
const maxReadBytes = 16 * 1024 ** 2;

export class UploadChecksum {
  #checksum = 0;
  #bytes = 0;
  #readBytes = 0;

  add(chunk: Uint8Array): void {
    if (!hasChunkChecksums(chunk)) this.#readBytes += chunk.length;
    if (this.#readBytes > maxReadBytes) return;
    this.#checksum = extendChecksum(this.#checksum, chunk);
    this.#bytes += chunk.length;
  }

  /** Returns the CRC-32 of a file of `size` bytes, if it is known. An append has omitted the `old` bytes. */
  of(
    size: number,
    { omitted, old }: { omitted: readonly ByteRange[]; old: ObjectVersion | undefined },
  ): number | undefined {
    if (this.#bytes === size) return this.#checksum;
    if (old?.checksum === undefined || old.size + this.#bytes !== size) return undefined;
    const isAppend = omitted[0]?.from === 0 && omitted[0].to === old.size;
    // `combineChecksums` takes lengths below 2 GiB.
    if (!isAppend || this.#bytes >= 2 ** 31) return undefined;
    return combineChecksums(old.checksum, this.#checksum, this.#bytes);
  }
}

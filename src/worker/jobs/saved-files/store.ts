/** Reads and writes the saved files of attempts (rpc/protocol/lineage/saved-files.ts) in the UFS. */
import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { crc32 } from "node:zlib";
import pMap from "p-map";
import { decode, encode } from "../../../lib/codec/schema.ts";
import { hasCode, undefinedOn } from "../../../lib/errors.ts";
import { savedObjectPath } from "../../../lib/reserved-names.ts";
import { policies } from "../../../lib/retry/policies.ts";
import { withRetries } from "../../../lib/retry/retry.ts";
import { verified } from "../../../rpc/saved-entries.ts";
import {
  type SavedEntry,
  type SavedIndex,
  savedIndex,
  savedPageBytes,
} from "../../../rpc/protocol/lineage/saved-files.ts";
import type { UnderFileSystem } from "../../../ufs/types.ts";

/** Only the worker's own user may read them. */
const attributes = { mode: 0o600 };
export const objectsAtOnce = 8;

/** `index` is always the UFS path of a set's index. All methods throw the errors of the UFS. */
export class SavedStore {
  readonly #root: () => Promise<UnderFileSystem>;

  constructor(root: () => Promise<UnderFileSystem>) {
    this.#root = root;
  }

  /** Returns undefined if the set does not exist. */
  async readIndex(index: string, signal: AbortSignal): Promise<SavedIndex | undefined> {
    const { bytes } = await this.page(index, 0, signal, Infinity);
    return bytes && decode(savedIndex, bytes, index);
  }

  async writeIndex(index: string, value: SavedIndex, signal: AbortSignal): Promise<void> {
    const bytes = encode(savedIndex, value);
    const options = { size: bytes.length, attributes, signal };
    await (await this.#root()).write(index, Readable.from([bytes]), options);
  }

  /** Stores the content of `entry` as its object, and returns the entry with its checksum. */
  async write(
    index: string,
    entry: SavedEntry,
    content: AsyncIterable<Uint8Array>,
    signal: AbortSignal,
  ): Promise<SavedEntry> {
    if (entry.object === undefined) return entry;
    let checksum = 0;
    const summed = async function* () {
      for await (const chunk of content) {
        checksum = crc32(chunk, checksum);
        yield chunk;
      }
    };
    const options = { size: entry.size, attributes, signal };
    await (await this.#root()).write(savedObjectPath(index, entry.object), summed(), options);
    return { ...entry, crc32: checksum };
  }

  /** Yields a file's content. @throws WeirError `NotFound`; `Corrupt` */
  async *read(index: string, entry: SavedEntry, signal: AbortSignal): AsyncGenerator<Uint8Array> {
    if (entry.object === undefined) return;
    const [ufs, range] = [await this.#root(), { offset: 0, length: entry.size, signal }];
    yield* verified(entry, ufs.read(savedObjectPath(index, entry.object), range));
  }

  /** Reads a part of an object or of an index. `bytes` is undefined if it does not exist. */
  page(path: string, offset: number, signal: AbortSignal, maxBytes = savedPageBytes) {
    // A running attempt may replace its index during the read.
    const retryIf = (error: unknown) => hasCode(error, "Stale", "NotFound");
    return withRetries(policies.costlyRace, { retryIf }, async () => {
      const ufs = await this.#root();
      const stat = await ufs.stat(path, "likelyFile");
      if (stat === undefined) return { bytes: undefined, more: false };
      const length = Math.min(maxBytes, stat.size - offset);
      if (length <= 0) return { bytes: Buffer.alloc(0), more: false };
      const range = { offset, length, fingerprint: stat.fingerprint, signal };
      return { bytes: await buffer(ufs.read(path, range)), more: offset + length < stat.size };
    });
  }

  /** Deletes objects of a set, which need not exist. */
  async delete(index: string, objects: Iterable<number>, signal: AbortSignal): Promise<void> {
    const ufs = await this.#root();
    const remove = (object: number) =>
      ufs.delete(savedObjectPath(index, object), { of: "file", signal });
    await pMap(objects, remove, { concurrency: objectsAtOnce });
  }

  /** Deletes a set, which need not exist. */
  async drop(index: string, signal: AbortSignal): Promise<void> {
    const found = await this.readIndex(index, signal).catch(undefinedOn("Corrupt"));
    await this.delete(index, found?.entries.flatMap(({ object }) => object ?? []) ?? [], signal);
    await (await this.#root()).delete(index, { of: "file", signal });
  }
}

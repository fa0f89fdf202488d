/** Reads ranges of one version of a UFS object, and counts their bytes. */
import { LRUCache } from "lru-cache";
import { pageBytes } from "../../blocks/pages.ts";
import type { UfsSource } from "../../blocks/types.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
import { ActivityCounters } from "../../rpc/activity-counters.ts";
import { MountCounters } from "../../rpc/mount-counters.ts";
import { unlinkedPath } from "../../lib/reserved-names.ts";
import { isRefusal } from "../../lib/ufs-failures.ts";
import type { Keyring } from "../../security/keyring.ts";
import { openFingerprint, openPath } from "../../security/sealed-fingerprints.ts";
import type { ReadOptions, UnderFileSystem } from "../../ufs/types.ts";
import { EarlyReads } from "./early-reads.ts";

export interface UfsReadsOptions {
  /** Only data sets need `hiddenKey`. */
  readonly mounts: { get(id: MountId): Promise<UnderFileSystem>; hiddenKey?(): Promise<string> };
  readonly clusterId: () => string;
  readonly keyring?: Keyring | undefined;
}

/** `isPreload` is set if no client is reading, so that the fetch does not count as a cache miss. */
export type Source = UfsSource &
  Pick<ReadOptions, "onAttributes" | "priority" | "into"> & { readonly isPreload?: boolean };

/**
 * How long a refused read answers for later reads of the object. The kernel, the client and other
 * workers each try again, which would turn one failing read(2) into dozens of requests.
 */
const refusalMs = 3000;

export class UfsReads {
  bytes = 0;
  /** The part of `bytes` that was not preloaded. */
  missBytes = 0;
  /** The fetches that are not reported yet. */
  readonly byMount = new MountCounters();
  readonly byFile = new ActivityCounters();
  readonly early: EarlyReads;
  readonly #options: UfsReadsOptions;
  readonly #refusals = new LRUCache<string, { ufs: UnderFileSystem; error: WeirError }>({
    max: 1024,
    ttl: refusalMs,
  });

  constructor(options: UfsReadsOptions, blockSizeBytes: number) {
    this.#options = options;
    this.early = new EarlyReads({
      blockSizeBytes,
      onFetch: (mountId, bytes) => {
        this.bytes += bytes;
        this.byMount.of(mountId).fetchRequests++;
        this.byMount.of(mountId).fetchedBytes += bytes;
      },
    });
  }

  /**
   * Reads from the UFS. If the file was deleted, tries the hidden UFS copy that Weir keeps for
   * clients that still have the file open.
   */
  async *read(
    inode: InodeId,
    source: Source,
    range: Pick<ReadOptions, "offset" | "length" | "size">,
    signal: AbortSignal,
  ): AsyncIterable<Uint8Array> {
    if (range.length === 0) return;
    const ufs = await this.#options.mounts.get(source.mountId);
    const { onAttributes, priority, into } = source;
    const fingerprint = openFingerprint(this.#options.keyring, source);
    const { mountId } = source;
    const ownPath = openPath(this.#options.keyring, { mountId, fingerprint, path: source.path });
    const object = `${mountId} ${fingerprint} ${ownPath}`;
    const refusal = this.#refusals.get(object);
    // A mount that has got new credentials is another `ufs`.
    if (refusal?.ufs === ufs) throw refusal.error;
    // Only a read in steps can reuse the memory of its chunks.
    const buffered = range.length <= pageBytes && into === undefined;
    const { offset, length, size } = range;
    // These bytes join others that were cached earlier, so the file must not have changed at all.
    const version = { fingerprint, isExact: true, size };
    const options = { signal, buffered, onAttributes, priority, into, offset, length, ...version };
    const file = { inode, mountId: source.mountId };
    const countMiss = (bytes: number) => {
      if (source.isPreload === true) return;
      this.missBytes += bytes;
      this.byFile.add("missBytes", source.uid, file, bytes);
    };
    const start = await this.early.take({ ufs, mountId, path: ownPath }, options);
    if (start !== undefined) {
      // Several reads take their bytes from one early request, which begins at 0.
      if (offset === 0) this.byFile.add("fetchRequests", source.uid, file, 1);
      countMiss(start.length);
      yield start;
      const rest = { offset: offset + start.length, length: length - start.length };
      yield* this.read(inode, source, rest, signal);
      return;
    }
    let got = 0;
    let failure: unknown;
    for (let path = ownPath; ;) {
      try {
        this.byMount.of(source.mountId).fetchRequests++;
        this.byFile.add("fetchRequests", source.uid, file, 1);
        for await (const chunk of ufs.read(path, options)) {
          got += chunk.length;
          this.bytes += chunk.length;
          this.byMount.of(source.mountId).fetchedBytes += chunk.length;
          countMiss(chunk.length);
          yield chunk;
        }
        break;
      } catch (thrown) {
        const isMissing = got === 0 && hasCode(thrown, "NotFound", "Stale");
        // If there is no hidden copy either, report the original error.
        if (failure !== undefined)
          throw isMissing || (got === 0 && isRefusal(thrown)) ? failure : thrown;
        if (isRefusal(thrown)) this.#refusals.set(object, { ufs, error: thrown as WeirError });
        path = unlinkedPath(inode, this.#options.clusterId());
        if (!isMissing || path === ownPath) throw thrown;
        failure = thrown;
      }
    }
    if (got !== range.length) {
      throw new WeirError(
        "Stale",
        `Cannot read "${ownPath}" of ${ufs.uri}: got ${got} bytes at ${range.offset}, expected ${range.length}`,
      );
    }
  }
}

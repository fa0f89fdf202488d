/**
 * Lists a versioned bucket as it is or was, with the version id of each object. A key has its newest
 * version that is not later than the time, and does not exist if that is a delete marker or there is none.
 */
import { ignoreRefusal } from "../../../lib/ufs-failures.ts";
import type { OneVersion } from "../../object-store/key-listing.ts";
import type { Head, ListedPage } from "../../object-store/responses.ts";
import { type KeyRange, pageLimit } from "../../object-store/store.ts";
import { canPinVersions, type VersionedBucket } from "./check.ts";
import type { Connection } from "../requests.ts";
import { listVersions, type VersionCursor, type Version } from "./versions.ts";

/** A request asks for this many versions per wanted key, and each further one for so many times more. */
const growth = 8;
/** Versioning can be turned on at any time, but one build should not ask for every page. */
const pinningKnownMs = 5000;

export class Snapshots {
  readonly #connection: Connection;
  readonly #bucket: VersionedBucket;
  readonly #asOfMs: number | undefined;
  #pinning: { readonly untilMs: number; readonly answer: Promise<boolean> } | undefined;

  /** @param asOfMs The time of an as-of mount. */
  constructor(connection: Connection, bucket: VersionedBucket, asOfMs: number | undefined) {
    this.#connection = connection;
    this.#bucket = bucket;
    this.#asOfMs = asOfMs;
  }

  /** Implements `ObjectStore.listSnapshot`. */
  async list(
    { prefix, startAfter, limit: wanted }: KeyRange,
    control: OneVersion,
    operation: string,
  ): Promise<ListedPage | undefined> {
    if (control.versionId !== undefined) return this.#one(prefix, control.versionId, operation);
    if (this.#asOfMs === undefined && !(await this.#canPin(operation))) return undefined;
    const untilMs = this.#asOfMs ?? control.untilMs ?? Infinity;
    // The last key whose state is known. Its remaining versions are older, and Ceph lists them again.
    let decided = startAfter;
    let after: VersionCursor | undefined =
      startAfter === undefined ? undefined : { key: startAfter };
    for (let limit = growth * wanted; ; limit *= growth) {
      const range = { prefix, after, limit: Math.min(limit, pageLimit) };
      const page = await listVersions(this.#connection, range, operation, control.signal);
      control.onProgress?.();
      const [keys, before] = [[] as Version[], decided];
      for (const version of page.versions) {
        if (version.key === decided || (version.modified?.getTime() ?? 0) > untilMs) continue;
        decided = version.key;
        if (!version.isDeleteMarker) keys.push(version);
      }
      if (keys.length > 0 || !page.isTruncated) {
        const lastKey = keys.at(-1)?.key ?? "";
        return { keys, prefixes: [], lastKey, token: page.isTruncated ? lastKey : undefined };
      }
      const last = page.versions.at(-1);
      // Try once to skip the older versions of a key, of which there may be thousands.
      const skips = last?.key === decided && decided !== before;
      after = last
        ? { key: last.key, versionId: skips ? undefined : last.pinnedVersion }
        : page.next;
      await control.pace?.();
    }
  }

  /** A version whose metadata is refused cannot be read either, and counts as missing. */
  async #one(key: string, versionId: string, operation: string): Promise<ListedPage> {
    const asking = this.#bucket.head(key, operation, undefined, versionId);
    const head = (await asking.catch(ignoreRefusal)) as Head | undefined;
    const { ETag: etag = "", ContentLength: size = 0, LastModified: modified } = head ?? {};
    const keys = head === undefined ? [] : [{ key, size, etag, modified, head }];
    return { keys, prefixes: [], lastKey: key, token: undefined };
  }

  #canPin(operation: string): Promise<boolean> {
    if (this.#pinning === undefined || performance.now() > this.#pinning.untilMs) {
      const answer = canPinVersions(this.#connection, this.#bucket, operation);
      this.#pinning = { untilMs: performance.now() + pinningKnownMs, answer };
      answer.catch(() => (this.#pinning = undefined));
    }
    return this.#pinning.answer;
  }
}

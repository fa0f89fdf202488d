/**
 * Lists a versioned bucket as it is or was, with the version id of each object. A key has its newest
 * version that is not later than the time, and does not exist if that is a delete marker or there is none.
 */
import { WeirError } from "../../../lib/errors.ts";
import { ignoreRefusal } from "../../../lib/ufs-failures.ts";
import type { OneVersion } from "../../object-store/key-listing.ts";
import type { Head, ListedObject, ListedPage } from "../../object-store/responses.ts";
import {
  type History,
  type KeyRange,
  pageLimit,
  type SnapshotControl,
} from "../../object-store/store.ts";
import { archiveClasses } from "../options.ts";
import { canPinVersions, requireHistory, type VersionedBucket } from "./check.ts";
import type { Connection } from "../requests.ts";
import { listVersions, type VersionCursor, type Version } from "./versions.ts";

/** A request asks for this many versions per wanted key, and each further one for so many times more. */
const growth = 8;
/** Versioning can be turned on at any time, but one build should not ask for every page. */
const pinningKnownMs = 5000;

export class Snapshots implements History {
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
  async listIfPinnable(
    range: KeyRange,
    control: OneVersion,
    operation: string,
  ): Promise<ListedPage | undefined> {
    const { versionId } = control;
    if (versionId !== undefined) return this.#one(range.prefix, versionId, operation);
    if (this.#asOfMs === undefined && !(await this.#canPin(operation))) return undefined;
    return this.list(range, control, operation);
  }

  require(asOfMs: number, operation: string): Promise<void> {
    return requireHistory(this.#connection, this.#bucket, { operation, asOfMs, user: "a restore" });
  }

  async list(
    { prefix, startAfter, limit: wanted }: KeyRange,
    control: SnapshotControl,
    operation: string,
  ): Promise<ListedPage> {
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

  /** Unlike `list`, stops at the first other key. Millions of deleted ones may follow a marker. */
  async versionAt(
    key: string,
    { untilMs = Infinity, signal, onProgress, pace }: SnapshotControl,
    operation: string,
  ): Promise<ListedObject | undefined> {
    let after: VersionCursor | undefined;
    for (let limit = growth; ; limit = Math.min(limit * growth, pageLimit)) {
      await pace?.();
      const range = { prefix: key, after, limit };
      const page = await listVersions(this.#connection, range, operation, signal);
      onProgress?.();
      const found = page.versions.find(
        (each) => each.key !== key || (each.modified?.getTime() ?? 0) <= untilMs,
      );
      if (found !== undefined || !page.isTruncated)
        return found?.key === key && !found.isDeleteMarker ? found : undefined;
      const last = page.versions.at(-1);
      after = last ? { key, versionId: last.pinnedVersion } : page.next;
    }
  }

  async head(key: string, versionId: string, operation: string): Promise<Head | undefined> {
    const head = (await this.#bucket.head(key, operation, undefined, versionId)) as
      | Head
      | undefined;
    return head && { ...head, pinnedVersion: versionId };
  }

  async requireCopyable(key: string, versionId: string, operation: string): Promise<Head> {
    const head = await this.head(key, versionId, operation);
    const refusal = (reason: string) => new WeirError("UfsRejected", `${operation}: ${reason}`);
    if (head === undefined) throw refusal("its old version has expired or was deleted meanwhile");
    // Intelligent-Tiering keeps its class, and tells of its archive tiers in a header of their own.
    const isArchived =
      archiveClasses.includes(head.StorageClass) || head.ArchiveStatus !== undefined;
    if (!isArchived || head.Restore?.includes('ongoing-request="false"') === true) return head;
    const hint = "retrieve it with the store's RestoreObject, and restore again";
    throw refusal(`its old version ${versionId} is archived; ${hint}`);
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

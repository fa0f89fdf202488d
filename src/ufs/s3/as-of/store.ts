/**
 * Shows a versioned bucket as it was at one time. A key has its newest version that is not later
 * than that time, and does not exist if that is a delete marker or there is none.
 *
 * Invariants
 * 1. Every object has a pinned fingerprint. A read with it takes one request, and returns that
 *    version or fails.
 * 2. Weir's hidden objects do not exist here. They belong to the live mount.
 * 3. A directory whose rights at the time are unknown admits only the superuser.
 */
import { type Lru, lru } from "../../../lib/collections/lru.ts";
import { WeirError } from "../../../lib/errors.ts";
import { unpinFingerprint } from "../../../lib/pinned-fingerprints.ts";
import { temporaryPrefix } from "../../../lib/reserved-names.ts";
import { below, compareKeys, toMetadata } from "../../object-store/keys.ts";
import {
  type Head,
  type ListedPage,
  listedFingerprint,
  statOf,
} from "../../object-store/responses.ts";
import {
  type Download,
  type KeyRange,
  ObjectStore,
  pageLimit,
  type ScanControl,
} from "../../object-store/store.ts";
import type { ReadOptions } from "../../types.ts";
import type { Bucket } from "../bucket.ts";
import { describeObject } from "../describe.ts";
import { mayHaveLostMarker } from "./lost-markers.ts";
import { type Connection, listVersions, type Marker, type Version } from "./versions.ts";

/** A request asks for this many versions per wanted key, and each further one for so many times more. */
const growth = 8;
/** Enough for the directories that are being read at one time. An entry takes about 400 bytes. */
const maxRememberedKeys = 20_000;

/** The state of a listing between two requests. */
interface Cursor {
  readonly after?: Marker | undefined;
  /** The last key whose state is known. Its remaining versions are older. */
  readonly decided?: string | undefined;
}

function cursorAfter(key: string | undefined): Cursor {
  return key === undefined ? {} : { after: { key }, decided: key };
}

interface View {
  readonly connection: Connection;
  readonly bucket: Bucket;
  readonly asOfMs: number;
  /** Saves a listing before the HEAD request for a key. The past does not change, so nothing expires. */
  readonly versions: Lru<string, Version>;
  /** The first key of a prefix, which shows whether a directory existed. That can take a long scan. */
  readonly starts: Lru<string, ListedPage>;
  /** The results of `mayHaveLostMarker`, by prefix. */
  readonly lost: Lru<string, boolean>;
}

export function asOfStore(connection: Connection, bucket: Bucket, asOfMs: number): ObjectStore {
  const versions = lru<string, Version>(maxRememberedKeys);
  const starts = lru<string, ListedPage>(maxRememberedKeys);
  const lost = lru<string, boolean>(maxRememberedKeys);
  return new AsOfStore({ connection, bucket, asOfMs, versions, starts, lost }, {});
}

function readOnly(): Promise<never> {
  return Promise.reject(new WeirError("ReadOnly", "Cannot change the past of a bucket"));
}

class AsOfStore extends ObjectStore {
  readonly root;
  readonly options;
  readonly properties;
  readonly toError;
  readonly hasBatchDelete = false;
  override readonly asOf: Date;
  readonly #view: View;
  readonly #control: ScanControl;

  constructor(view: View, control: ScanControl) {
    super();
    this.#view = view;
    this.#control = control;
    this.asOf = new Date(view.asOfMs);
    this.root = view.bucket.root;
    this.options = view.bucket.options;
    this.properties = view.bucket.properties;
    this.toError = view.bucket.toError;
  }

  put = readOnly;
  putEmpty = readOnly;
  copy = readOnly;
  delete = readOnly;
  checkWritable = readOnly;

  close(): void {
    this.#view.bucket.close();
  }

  override withControl(control: ScanControl): ObjectStore {
    return new AsOfStore(this.#view, control);
  }

  override unsafeNames(): RegExp | undefined {
    return this.#view.bucket.unsafeNames();
  }

  override async learnNames(path: string, operation: string): Promise<void> {
    await this.#view.bucket.learnNames?.(path, operation);
  }

  override describesDownloads(): boolean {
    return true;
  }

  /** A common prefix is listed if anything was ever below it. */
  override listsEmptyPrefixes(): Promise<boolean> {
    return Promise.resolve(true);
  }

  override async hasBelow(key: string, operation: string, signal?: AbortSignal): Promise<boolean> {
    if (key !== this.root) return super.hasBelow(key, operation, signal);
    // The root always exists. Health checks ask for it, and must not scan the bucket.
    await listVersions(this.#view.connection, { prefix: below(key), limit: 1 }, operation, signal);
    return true;
  }

  async head(key: string, operation: string, signal?: AbortSignal): Promise<Head | undefined> {
    const pinnedVersion = (await this.#versionOf(key, operation, signal))?.pinnedVersion;
    if (pinnedVersion === undefined) return undefined;
    const head = await this.#view.bucket.head(key, operation, signal, pinnedVersion);
    // A write while versioning is suspended replaces the version "null".
    const isReplaced = pinnedVersion === "null" && !this.#isPast(head?.LastModified);
    return head === undefined || isReplaced ? undefined : { ...head, pinnedVersion };
  }

  override describe(key: string, operation: string): Promise<Head | undefined> {
    return describeObject(this, key, operation);
  }

  override async substituteMarker(key: string, operation: string): Promise<Head | undefined> {
    const { connection, bucket, lost } = this.#view;
    const past = {
      ...this.#control,
      connection,
      isPast: (time: Date | undefined) => this.#isPast(time),
      isHidden: (each: string) => this.#isHidden(each),
      keepsMarkers: () => bucket.keepsMarkerVersions(),
    };
    const isLost = lost.get(key) ?? (await mayHaveLostMarker(past, key, operation));
    lost.set(key, isLost);
    return isLost ? { Metadata: toMetadata({ mode: 0o700, uid: 0, gid: 0 }) } : undefined;
  }

  async get(key: string, wanted: ReadOptions): Promise<Download | undefined> {
    const operation = `Cannot read "${key}"`;
    let { fingerprint } = wanted;
    if (fingerprint === undefined) {
      const version = await this.#versionOf(key, operation, wanted.signal);
      fingerprint = version && listedFingerprint(version);
    }
    const pinnedVersion = unpinFingerprint(fingerprint ?? "").versionId;
    if (pinnedVersion === undefined || this.#isHidden(key))
      throw new WeirError("NotFound", `${operation}: there was no such object`);
    const { bucket } = this.#view;
    const body = await bucket.get(key, { ...wanted, fingerprint, onAttributes: undefined });
    if (body === undefined) return undefined;
    const head = { ...body.head, pinnedVersion };
    wanted.onAttributes?.(statOf(head, this.options));
    return { ...body, head };
  }

  /** Returns a page with at least one key or prefix, unless it is the last. */
  async list(range: KeyRange, operation: string, signal?: AbortSignal): Promise<ListedPage> {
    const { prefix, delimiter, startAfter, token, limit } = range;
    const isStart = limit === 1 && (delimiter ?? startAfter ?? token) === undefined;
    const known = isStart ? this.#view.starts.get(prefix) : undefined;
    if (known !== undefined) return known;
    const page = await this.#scan(range, () => false, operation, signal);
    if (!isStart) return page;
    const [first, second] = page.keys;
    const start =
      first && second
        ? {
            ...page,
            keys: [first],
            lastKey: first.key,
            token: JSON.stringify(cursorAfter(first.key)),
          }
        : page;
    this.#view.starts.set(prefix, start);
    return start;
  }

  async #versionOf(key: string, operation: string, signal: AbortSignal | undefined) {
    if (this.#isHidden(key)) return undefined;
    const known = this.#view.versions.get(key);
    if (known !== undefined) return known;
    // The key's own versions come first among those with its prefix.
    const isKnown = ({ after, decided }: Cursor) =>
      decided === key || compareKeys(after!.key, key) > 0;
    const { keys } = await this.#scan({ prefix: key, limit: 1 }, isKnown, operation, signal);
    return keys.find((each) => each.key === key);
  }

  /** Lists versions until something existed at the time, the range ends, or `isDone` says so. */
  async #scan(
    { prefix, delimiter, startAfter, token, limit: wanted }: KeyRange,
    isDone: (cursor: Cursor) => boolean,
    operation: string,
    signal: AbortSignal | undefined,
  ) {
    let cursor = token === undefined ? cursorAfter(startAfter) : (JSON.parse(token) as Cursor);
    for (let limit = growth * wanted; ; limit *= growth) {
      const { after } = cursor;
      const range = { prefix, delimiter, after, limit: Math.min(limit, pageLimit) };
      const page = await listVersions(this.#view.connection, range, operation, signal);
      this.#control.onProgress?.();
      let { decided } = cursor;
      const keys: Version[] = [];
      for (const version of page.versions) {
        if (version.key === decided || !this.#isPast(version.modified)) continue;
        decided = version.key;
        if (version.isDeleteMarker || this.#isHidden(version.key)) continue;
        keys.push(version);
        this.#view.versions.set(version.key, version);
      }
      const [last, lastPrefix] = [page.versions.at(-1), page.prefixes.at(-1)];
      let next = lastPrefix === undefined ? page.next : { key: lastPrefix };
      if (last !== undefined && compareKeys(last.key, lastPrefix ?? "") > 0) {
        // Try once to skip the older versions of a key, of which there may be thousands.
        const skips = last.key === decided && decided !== cursor.decided;
        next = { key: last.key, versionId: skips ? undefined : last.pinnedVersion };
      }
      cursor = { after: next, decided };
      const prefixes = page.prefixes.filter((each) => each !== after?.key && !this.#isHidden(each));
      if (keys.length + prefixes.length > 0 || !page.isTruncated || isDone(cursor)) {
        const ends = [keys.at(-1)?.key ?? "", prefixes.at(-1) ?? ""];
        const lastKey = ends.sort(compareKeys)[1]!;
        return {
          keys,
          prefixes,
          lastKey,
          token: page.isTruncated ? JSON.stringify(cursor) : undefined,
        };
      }
      await this.#control.pace?.();
    }
  }

  #isPast(time: Date | undefined): boolean {
    return time !== undefined && time.getTime() <= this.#view.asOfMs;
  }

  #isHidden(key: string): boolean {
    return `/${key.slice(below(this.root).length)}`.includes(`/${temporaryPrefix}`);
  }
}

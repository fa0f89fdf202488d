/**
 * The keys of a data set that is built from a list or an inventory. The source has been sorted into
 * runs, which have the format of an index's parts. This merges them for one key range.
 */
import pMap from "p-map";
import {
  type Entry,
  indexCache,
  IndexReader,
  type ReadPart,
  Spans,
} from "../../data-sets/index-reader.ts";
import { bisect } from "../../lib/collections/sorted-ids.ts";
import { undefinedOn } from "../../lib/errors.ts";
import { quoted } from "../../lib/truncate-text.ts";
import type { IndexPart } from "../../rpc/protocol/data-sets.ts";
import { requestConcurrency } from "../../ufs/resilience/retries.ts";
import { type Key, keyOf, type KeySource, type Listing, pageSize } from "./keys.ts";
import { badSource } from "./source-files.ts";

const cacheBytes = 32 * 1024 ** 2;
/** A range is divided into this many, by the pages of a sample of the runs. */
const splitCount = 8;
const sampledRuns = 32;
/** Fewer pages than this are not worth tasks of their own. */
const minPagesToSplit = 64;

/** Yields the keys as the runs have them, which is all that an inventory needs. */
export function mergedKeys(runs: readonly IndexPart[], read: ReadPart): KeySource {
  const cache = indexCache(cacheBytes);
  const readers = runs.map((run) => new IndexReader(new Spans([run]), read, cache));
  return {
    async *pagesAfter(after) {
      const cursors = runs.map((run, i) => ({ run, reader: readers[i]!, page: [] as Entry[] }));
      for (let last = after; ;) {
        const left = cursors.filter(({ run }) => run.lastKey > last);
        if (left.length === 0) return;
        // All keys up to the least end of a page are known. A run that starts later need not be read yet.
        const endOf = ({ run, page }: (typeof left)[number]) => page.at(-1)?.key ?? run.lastKey;
        const leastEnd = () => left.map(endOf).reduce((a, b) => (a < b ? a : b));
        const limit = leastEnd();
        const due = left.filter(({ run, page }) => page.length === 0 && run.firstKey <= limit);
        const fill = async (cursor: (typeof left)[number]) =>
          void (cursor.page = await cursor.reader.entriesFrom(`${last}\0`));
        await pMap(due, fill, requestConcurrency);
        last = leastEnd();
        const entries = left.flatMap(({ page }) =>
          page.splice(
            0,
            bisect(page.length, (i) => page[i]!.key <= last),
          ),
        );
        entries.sort((a, b) => (a.key < b.key ? -1 : a.key > b.key ? 1 : 0));
        yield { keys: entries.map(keyOfEntry), more: true };
      }
    },
    async splitPoints(page, upTo) {
      const last = page.at(-1)!.key;
      const step = Math.ceil(readers.length / sampledRuns);
      const sample = readers.filter((_, i) => i % step === 0);
      const keys = (await pMap(sample, (each) => each.pageKeys(0), requestConcurrency))
        .flat()
        .filter((key) => key > last && (upTo === undefined || key < upTo))
        .sort();
      if (keys.length * step < minPagesToSplit) return [];
      const bounds = Array.from(
        { length: splitCount - 1 },
        (_, i) => keys[Math.floor(((i + 1) * keys.length) / splitCount)]!,
      );
      return [...new Set(bounds)];
    },
  };
}

function keyOfEntry({ key, mtimeSec, object }: Entry): Key {
  return {
    key,
    shown: key,
    mtimeSec,
    size: object?.size ?? 0,
    fingerprint: object?.fingerprint ?? "",
  };
}

/**
 * Finds the objects that a list names. `wanted` has their line numbers as their sizes.
 * @throws WeirError `InvalidArgument`, which names the line, for an object that does not exist
 */
export function listedKeys(
  wanted: KeySource,
  listing: Listing,
  { uri, canSeek }: { readonly uri: string; readonly canSeek: boolean },
): KeySource {
  return {
    async *pagesAfter(after) {
      const find = canSeek ? inBucket(listing) : oneByOne(listing);
      for await (const { keys, more } of wanted.pagesAfter(after)) {
        const found = await find(keys);
        const missing = keys.find((_, i) => found[i] === undefined);
        if (missing === undefined) yield { keys: found as Key[], more };
        else
          throw badSource(
            uri,
            `line ${missing.size} has ${quoted(missing.key)}, which is no file of the data set`,
          );
      }
    },
    // The directories of a bound get rows, which would reveal those that are private.
    splitPoints: (page, upTo) =>
      listing.hasModes || (listing.hasMarkers && !canSeek)
        ? Promise.resolve([])
        : wanted.splitPoints(page, upTo),
  };
}

type Find = (keys: readonly Key[]) => Promise<(Key | undefined)[]>;

/** Lists the bucket from each key that the last page lacks. That costs at most a request for each. */
function inBucket({ ufs, untilMs, signal }: Listing): Find {
  let page = { keys: new Map<string, Key>(), end: "", last: false };
  return async (keys) => {
    const found: (Key | undefined)[] = [];
    for (const { key } of keys) {
      while (key > page.end && !page.last) {
        // Without its last character, a key sorts just before itself.
        const before = key.replace(/[^\x80-\xbf][\x80-\xbf]*$/, "");
        const after = before > page.end ? before : page.end;
        const listed = await ufs.listKeys!("", { after, limit: pageSize, untilMs, signal });
        const byKey = new Map(listed.keys.map((each) => [each.key, each]));
        page = { keys: byKey, end: listed.keys.at(-1)?.key ?? "", last: listed.last };
      }
      found.push(page.keys.get(key));
    }
    return found;
  };
}

function oneByOne(listing: Listing): Find {
  const statOf = (path: string) => listing.ufs.stat(path).catch(undefinedOn("NotDirectory"));
  return (keys) => {
    const directories = new Map<string, Promise<Key | undefined>>();
    const describe = async (path: string) => {
      const stat = await statOf(path);
      return stat && keyOf(listing, path, stat);
    };
    const find = async ({ key }: Key): Promise<Key | undefined> => {
      let isPrivate = false;
      for (const { index } of listing.hasModes || listing.hasMarkers ? key.matchAll(/\//g) : []) {
        const path = key.slice(0, index);
        if (!directories.has(path)) directories.set(path, describe(path));
        const above = await directories.get(path);
        if (above?.key !== `${path}/`) return undefined;
        if (above.shown !== above.key) return { ...above, key };
        isPrivate ||= above.isPrivate === true;
      }
      const own = await describe(key);
      return own?.key === key
        ? { ...own, isPrivate: isPrivate || own.isPrivate === true }
        : undefined;
    };
    return pMap(keys, find, requestConcurrency);
  };
}

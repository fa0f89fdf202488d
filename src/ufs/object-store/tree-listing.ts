/** Lists many directories at once, by listing their common prefix without a delimiter. */
import pMap from "p-map";
import { pagesOf } from "../../lib/collections/pages.ts";
import { WeirError } from "../../lib/errors.ts";
import { rootMarkerKey, temporaryPrefix } from "../../lib/reserved-names.ts";
import { joinPath, latin1Of } from "../paths.ts";
import { requestConcurrency } from "../resilience/retries.ts";
import type { TreeDirectory, TreeOptions, UfsListEntry, WantedDirectory } from "../entries.ts";
import { below } from "./keys.ts";
import { asListed, entriesOf, isSameMarker, type Parts } from "./listing.ts";
import { nameOf } from "./names.ts";
import type { ListedObject } from "./responses.ts";
import { datedBy, newerOf, statKey } from "./stat.ts";
import { type ObjectStore, pageLimit } from "./store.ts";

/** Limits the result, because one page of deep keys can imply very many directories. */
const maxUnnamedDirectories = 2000;

interface Prefix extends Parts {
  readonly key: string;
  /** The object at the prefix itself, which holds the directory's rights even if it has content. */
  marker?: ListedObject;
  /** The newest object at any depth. */
  newest: ListedObject;
}

/** Implements `UnderFileSystem.listTree` for the directory `top`. */
export async function listTreeBelow(
  store: ObjectStore,
  top: { readonly key: string; readonly path: string },
  { directories, maxPages, signal, onProgress, pace }: TreeOptions,
  operation: string,
): Promise<TreeDirectory[] | undefined> {
  const prefixes = new Map<string, Prefix>();
  const fetch = (token?: string) =>
    store.list({ prefix: below(top.key), token, limit: pageLimit }, operation, signal);
  let pageCount = 0;
  for await (const { keys, token } of pagesOf(fetch, (page) => page.token)) {
    // The kind of server may be known only from this response.
    if (store.mayHaveDirectories())
      throw new WeirError("NotSupported", `${operation}: a recursive listing may omit directories`);
    if (++pageCount >= maxPages && token !== undefined) return undefined;
    for (const object of keys) addObject(prefixes, top, object, store.unsafeNames());
    onProgress?.();
    if (token !== undefined) await pace?.();
  }
  const describe = async ({ path, markerSec }: WantedDirectory) => {
    const prefix = prefixes.get(path);
    if (prefix === undefined) return [];
    const { key, marker, objects, newest } = prefix;
    const parts = [...new Set([...objects.keys(), ...prefix.directories])];
    const entries: UfsListEntry[] = [];
    for (const { entry, object } of entriesOf(parts, prefix, store)) {
      signal?.throwIfAborted();
      entries.push(await asListed(store, entry, object, operation, pace));
      if (entries.at(-1)!.kind === "symlink") onProgress?.();
    }
    const isSame = isSameMarker(store, marker, markerSec);
    if (marker !== undefined && !isSame) await pace?.();
    const stat = isSame
      ? undefined
      : await statKey(store, { key, isObject: false }, marker ? "marked" : "unmarked", operation);
    onProgress?.();
    const hasMarker = key === store.root ? undefined : marker?.size === 0;
    return [
      { path, entries, hasMarker, self: stat && { ...datedBy(stat, newest.modified), name: "" } },
    ];
  };
  if (directories === undefined && prefixes.size > maxUnnamedDirectories) return undefined;
  const wanted = directories ?? Array.from(prefixes.keys(), (path) => ({ path }));
  return (await pMap(wanted, describe, { ...requestConcurrency, signal })).flat();
}

/** Adds an object to its directory in `prefixes`, and each directory on the way to its parent. */
function addObject(
  prefixes: Map<string, Prefix>,
  { key, path }: { key: string; path: string },
  object: ListedObject,
  unsafeNames: RegExp | undefined,
): void {
  const parts = object.key.slice(below(key).length).split("/");
  for (const [depth, part] of parts.entries()) {
    const prefix: Prefix = prefixes.get(path) ?? {
      key,
      objects: new Map(),
      directories: new Set(),
      newest: object,
    };
    prefix.newest = newerOf(prefix.newest, object);
    prefixes.set(path, prefix);
    if (key === "" && object.key === rootMarkerKey) prefix.marker = object;
    if (part.startsWith(temporaryPrefix)) return;
    if (depth < parts.length - 1) {
      prefix.directories.add(latin1Of(part));
      key = below(key) + part;
      path = joinPath(path, nameOf(part, unsafeNames));
    } else {
      if (part === "") prefix.marker = object;
      if (part !== "" || object.size > 0) prefix.objects.set(latin1Of(part), object);
    }
  }
}

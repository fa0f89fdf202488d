/** Lists a tree as it was in a versioned bucket, and copies old versions back inside the bucket. */
import pMap from "p-map";
import { maxRunFiles } from "../../lib/as-of.ts";
import { commitMarkerDepthOf } from "../../lib/commit-markers.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { isEscaped } from "../../lib/escaped-names.ts";
import { unpinFingerprint } from "../../lib/pinned-fingerprints.ts";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import { ignoreRefusal } from "../../lib/ufs-failures.ts";
import { conflictError } from "../conditions.ts";
import type { PastDirectory, PastFile, PastOptions, PastPage } from "../entries.ts";
import { requirePermit } from "../errors.ts";
import { joinPath, latin1Of, splitPath, textOf } from "../paths.ts";
import { requestConcurrency } from "../resilience/retries.ts";
import type { RestoreOptions } from "../types.ts";
import { below, compareKeys, fromMetadata, markerKey, toMetadata } from "./keys.ts";
import { locateKey } from "./locations.ts";
import { nameOf, objectNameOf } from "./names.ts";
import { grantFields } from "./properties.ts";
import { fileEntry, type ListedObject, type ListedPage, statOf } from "./responses.ts";
import { type History, type ObjectStore, pageLimit } from "./store.ts";

function historyOf({ history }: ObjectStore, operation: string): History {
  if (history !== undefined) return history;
  throw new WeirError("NotSupported", `${operation}: the store has no versions that Weir can read`);
}

/** Implements `UnderFileSystem.listPast`. */
export async function listPast(
  store: ObjectStore,
  path: string,
  options: PastOptions,
  operation: string,
): Promise<PastPage> {
  const history = historyOf(store, operation);
  const { asOfMs, after, markers } = options;
  if (after === undefined) await history.require(asOfMs, operation);
  const { key, isObject } = await locateKey(store, store.root, path, operation);
  const startAfter = after === undefined ? undefined : below(store.root) + textOf(after);
  const range = { prefix: below(key), startAfter, limit: pageLimit };
  const control = { ...options, untilMs: asOfMs };
  const none = { keys: [], prefixes: [], lastKey: "", token: undefined };
  const page = isObject ? none : await history.list(range, control, operation);
  const mayBeFile = after === undefined && page.keys.length === 0 && key !== store.root;
  const file = mayBeFile ? await history.versionAt(key, control, operation) : undefined;
  const reader = new PageReader(store, { ...range, page }, control, operation);
  const objects = (file ? [file] : page.keys).filter((each) => reader.selects(each, markers));
  const described = await pMap(objects, (each) => reader.describe(each), requestConcurrency);
  const runs: { directories: PastDirectory[]; files: PastFile[]; upTo: string }[] = [];
  for (const { directories, entry, key: upTo } of described) {
    const last = runs.at(-1);
    const files = entry ? [{ key: upTo, entry }] : [];
    const hasRoom = last !== undefined && last.files.length > 0 && last.files.length < maxRunFiles;
    if (entry && hasRoom && last.directories.at(-1) === directories.at(-1)) {
      last.files.push(...files);
      last.upTo = upTo;
    } else runs.push({ directories, files, upTo });
  }
  return { runs, after: page.token === undefined ? undefined : reader.relative(page.lastKey) };
}

interface Listed {
  readonly prefix: string;
  readonly startAfter: string | undefined;
  readonly page: ListedPage;
}

/** Adds the attributes, and the directories above them, to the objects of one page. */
class PageReader {
  readonly #store: ObjectStore;
  readonly #history: History;
  readonly #listed: Listed;
  readonly #control: PastOptions & { readonly untilMs: number };
  readonly #operation: string;
  readonly #objects: ReadonlyMap<string, ListedObject>;
  /** The keys of the page's directories, without a slash. */
  readonly #prefixes = new Set<string>();
  readonly #directories = new Map<string, Promise<PastDirectory>>();

  constructor(
    store: ObjectStore,
    listed: Listed,
    control: PastOptions & { readonly untilMs: number },
    operation: string,
  ) {
    this.#store = store;
    this.#history = historyOf(store, operation);
    this.#listed = listed;
    this.#control = control;
    this.#operation = operation;
    this.#objects = new Map(listed.page.keys.map((each) => [each.key, each]));
    for (const { key } of listed.page.keys)
      for (const { index } of key.matchAll(/\//g)) this.#prefixes.add(key.slice(0, index));
  }

  relative(key: string): string {
    return latin1Of(key.slice(below(this.#store.root).length));
  }

  selects({ key }: ListedObject, markers: PastOptions["markers"]): boolean {
    const relative = this.relative(key);
    const parts = relative.split("/");
    if (parts.some((part) => part.startsWith(temporaryPrefix))) return false;
    if (markers === undefined) return true;
    const depth = key.endsWith("/") ? undefined : commitMarkerDepthOf(relative, markers.patterns);
    return depth !== undefined && parts.length - depth === markers.level;
  }

  /** A directory's marker has no `entry`. */
  async describe(object: ListedObject) {
    const store = this.#store;
    const rootPrefix = below(store.root);
    const parts = object.key.slice(rootPrefix.length).split("/");
    const last = parts.pop()!;
    const directories = [await this.#directory(markerKey(store.root), "")];
    let marker = rootPrefix;
    for (const part of parts) {
      marker += `${part}/`;
      directories.push(await this.#directory(marker, nameOf(part, store.unsafeNames())));
    }
    const key = this.relative(object.key);
    if (last === "" && object.size === 0) return { directories, key };
    const isHidden = last === "" || (await this.#wasPrefix(object.key));
    const name = isHidden ? objectNameOf(last) : nameOf(last, store.unsafeNames());
    const head = await this.#head(object);
    const entry = head
      ? { ...statOf(head, store.options), name }
      : { ...fileEntry(name, object, store.options), hasGuessedRights: true };
    return { directories, key, entry };
  }

  /** Some tools store an empty object beside each directory. It must not take the directory's name. */
  async #wasPrefix(key: string): Promise<boolean> {
    const { token, lastKey } = this.#listed.page;
    if (this.#prefixes.has(key)) return true;
    if (token === undefined || compareKeys(lastKey, below(key)) >= 0) return false;
    const range = { prefix: below(key), limit: 1 };
    return (await this.#history.list(range, this.#control, this.#operation)).keys.length > 0;
  }

  #directory(marker: string, name: string): Promise<PastDirectory> {
    if (!this.#directories.has(marker)) this.#directories.set(marker, this.#read(marker, name));
    return this.#directories.get(marker)!;
  }

  async #read(marker: string, name: string): Promise<PastDirectory> {
    const { attributes, defaults } = this.#store.options;
    const { prefix, startAfter } = this.#listed;
    const isInPage =
      marker.startsWith(prefix) &&
      (startAfter === undefined || compareKeys(marker, startAfter) > 0);
    const object =
      isInPage && marker.endsWith("/")
        ? this.#objects.get(marker)
        : await this.#history.versionAt(marker, this.#control, this.#operation);
    if (object === undefined) return { name, rights: undefined, mtime: undefined };
    const head = await this.#head(object);
    // The marker may have been that of a private directory.
    if (head === undefined)
      return { name, rights: { mode: 0o700, uid: 0, gid: 0 }, mtime: undefined };
    const { uid, gid, mtime, hasDefaultRights } = statOf(head, this.#store.options);
    const { mode = defaults.directoryMode } = fromMetadata(head.Metadata ?? {}, "directory");
    return {
      name,
      rights: attributes && !hasDefaultRights ? { mode, uid, gid } : undefined,
      mtime,
    };
  }

  async #head({ key, pinnedVersion }: ListedObject) {
    await this.#control.pace?.();
    const asking = this.#history.head(key, pinnedVersion!, this.#operation);
    const head = await asking.catch(ignoreRefusal);
    this.#control.onProgress?.();
    return head;
  }
}

/** Implements `UnderFileSystem.restore`. */
export async function restoreVersion(
  store: ObjectStore,
  path: string,
  options: RestoreOptions,
  operation: string,
): Promise<string> {
  const { expected, attributes } = options;
  const source = below(store.root) + textOf(options.key);
  const target = await targetKeyOf(store, { path, source }, operation);
  const { versionId = "null" } = unpinFingerprint(options.fingerprint);
  const [head, replaced] = await Promise.all([
    historyOf(store, operation).requireCopyable(source, versionId, operation),
    typeof expected === "string" ? store.head(target, operation) : undefined,
  ]);
  const [old, present] = await Promise.all([
    store.properties.of({ key: source, head }, operation, { withoutGrants: true }),
    replaced && store.properties.of({ key: target, head: replaced }, operation),
  ]);
  const properties = {
    ...old,
    // The old version may have been public, and was perhaps replaced for that very reason.
    ...Object.fromEntries(grantFields.map((field) => [field, present?.[field]])),
    StorageClass: store.options.storageClass ?? old.StorageClass,
    Metadata: { ...old.Metadata, ...(store.options.attributes && toMetadata(attributes ?? {})) },
  };
  requirePermit(options, operation);
  const fingerprint = await store.copy(source, target, head, operation, properties, options);
  if (fingerprint === undefined) throw conflictError(operation);
  return fingerprint;
}

/** An abbreviated name is resolved by a listing, which lacks a deleted object. Its old key has it. */
async function targetKeyOf(
  store: ObjectStore,
  { path, source }: { readonly path: string; readonly source: string },
  operation: string,
): Promise<string> {
  try {
    return (await locateKey(store, store.root, path, operation)).key;
  } catch (thrown) {
    const { parent, name } = splitPath(path);
    if (!hasCode(thrown, "NotFound") || !isEscaped(name)) throw thrown;
    const { key } = await locateKey(store, store.root, parent, operation);
    return joinPath(key, source.slice(source.lastIndexOf("/") + 1));
  }
}

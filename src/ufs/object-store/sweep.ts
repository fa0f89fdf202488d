/** Deletes abandoned hidden objects (../sweep.ts). Only Weir's own key prefixes are listed. */
import pMap from "p-map";
import {
  notesDirectory,
  privateDirectories,
  renamesDirectory,
  uploadsDirectory,
  temporaryPrefix,
} from "../../lib/reserved-names.ts";
import { ignoreRefusal } from "../../lib/ufs-failures.ts";
import { requirePermit } from "../errors.ts";
import { joinPath, latin1Of, textOf } from "../paths.ts";
import { requestConcurrency } from "../resilience/retries.ts";
import { isAbandoned, sweepFiles, sweepPageLength } from "../sweep.ts";
import type { SweepOptions, SweepPage } from "../types.ts";
import { below, replacedKey } from "./keys.ts";
import { locateKey } from "./locations.ts";
import { isEmptyNote, readNote } from "./previous-fingerprints.ts";
import type { ListedObject } from "./responses.ts";
import type { ObjectStore } from "./store.ts";

export async function sweepPrefix(
  store: ObjectStore,
  directory: string,
  options: SweepOptions,
  operation: string,
): Promise<SweepPage> {
  const keyOf = async (path: string) => (await locateKey(store, store.root, path, operation)).key;
  const isRecords = directory === notesDirectory || directory === renamesDirectory;
  const isOwn =
    isRecords || directory === uploadsDirectory || privateDirectories.includes(directory);
  const base = below(isOwn ? joinPath(store.root, directory) : await keyOf(directory));
  const range = {
    // The delimiter skips Weir's own directories, and the trees of exchanges.
    ...(isOwn ? { prefix: base } : { prefix: base + temporaryPrefix, delimiter: "/" }),
    startAfter: options.after && base + textOf(options.after),
    limit: sweepPageLength,
  };
  const { keys, token, lastKey } = await store.list(range, operation, options.signal);
  const nameOf = (key: string) => latin1Of(key.slice(base.length));
  // A cursor that is a common prefix would list that prefix again.
  const cursor = lastKey.endsWith("/") && !isOwn ? `${lastKey.slice(0, -1)}0` : lastKey;
  const after = token === undefined ? undefined : nameOf(cursor);
  if (directory === uploadsDirectory) {
    const unused = keys.filter(({ key }) => options.unused?.includes(nameOf(key)));
    const abort = ({ key }: ListedObject) => {
      requirePermit(options, operation);
      return store.abortUpload(key, operation);
    };
    await pMap(unused, abort, requestConcurrency);
    return { candidates: keys.map(({ key }) => nameOf(key)), after };
  }
  const remove = async (name: string) => {
    await options.pace?.();
    // An upload may have written the key again since it was listed.
    const head = await store.describe(base + textOf(name), operation);
    if (!isAbandoned(head?.LastModified?.getTime(), options)) return;
    requirePermit(options, operation);
    await store.delete(base + textOf(name), operation);
  };
  if (isRecords) {
    const sweepRecord = async (record: ListedObject) => {
      const { key, size, modified } = record;
      if (size > 0 || !isAbandoned(modified?.getTime(), options)) return;
      await options.pace?.();
      const object = below(store.root) + key.slice(base.length);
      if (directory === notesDirectory && (await isNoted(store, object, operation))) return;
      await remove(nameOf(key));
    };
    await pMap(keys, (record) => sweepRecord(record).catch(ignoreRefusal), requestConcurrency);
    return { candidates: [], after };
  }
  const times = new Map(keys.map(({ key, modified }) => [nameOf(key), modified?.getTime()]));
  const replacedNameOf = async (name: string) => {
    const key = replacedKey(await keyOf(joinPath(directory, name)));
    return key && nameOf(key);
  };
  const changedMsOf = (name: string) => times.get(name);
  const files = { names: [...times.keys()], changedMsOf, remove, replacedNameOf };
  return { candidates: await sweepFiles(directory, files, options), after };
}

/** Returns whether the note that is named after `key` still describes its object. */
async function isNoted(store: ObjectStore, key: string, operation: string): Promise<boolean> {
  const head = await store.head(key, operation);
  if (head === undefined) return false;
  return !isEmptyNote(await readNote(store, { key, head }, operation));
}

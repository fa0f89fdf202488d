/** Lists a range of keys at all depths, for the index of a data set. */
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import { latin1Of, textOf } from "../paths.ts";
import type { KeyPage, KeyOptions, ListedKey } from "../types.ts";
import { below, timestampOf } from "./keys.ts";
import { nameOf } from "./names.ts";
import { type ListedObject, listedFingerprint } from "./responses.ts";
import { type ObjectStore, pageLimit } from "./store.ts";

/** Implements `UnderFileSystem.listKeys` for the directory at `key`. */
export async function listKeysBelow(
  store: ObjectStore,
  key: string,
  options: KeyOptions,
  operation: string,
): Promise<KeyPage> {
  const { after, limit, signal, onProgress, pace } = options;
  const prefix = below(key);
  const startAfter = after ? prefix + textOf(after) : undefined;
  const range = { prefix, startAfter, limit: Math.min(limit, pageLimit) };
  let page =
    (await store.listSnapshot?.(range, options, operation)) ??
    (await store.list(range, operation, signal));
  while (page.keys.length === 0 && page.token !== undefined) {
    onProgress?.();
    await pace?.();
    page = await store.list({ ...range, token: page.token }, operation, signal);
  }
  const unsafe = store.unsafeNames();
  const keys = page.keys.map((object) => listedKeyOf(object, prefix.length, unsafe));
  return { keys, last: page.token === undefined };
}

/** Names with other characters, such as a dot at the start, need a closer look. */
const plainKey = /^(?:[\w-][\w.=-]{0,254}(?:\/|$))*$/;

/** Describes an object below a prefix of this length. `unsafe` is as for `nameOf`. */
export function listedKeyOf(
  object: ListedObject,
  prefixLength: number,
  unsafe?: RegExp,
): ListedKey {
  const relative = object.key.slice(prefixLength);
  const [mtimeSec, fingerprint] = [timestampOf(object.modified).sec, listedFingerprint(object)];
  if (unsafe === undefined && plainKey.test(relative))
    return { key: relative, shown: relative, size: object.size, mtimeSec, fingerprint };
  const parts = relative.split("/");
  const hiddenAt = parts.findIndex(
    (part) => part.startsWith(temporaryPrefix) || nameOf(part, unsafe) !== latin1Of(part),
  );
  const shown = hiddenAt < 0 ? relative : [...parts.slice(0, hiddenAt), ""].join("/");
  return {
    key: latin1Of(relative),
    shown: latin1Of(shown),
    size: object.size,
    mtimeSec,
    fingerprint,
  };
}

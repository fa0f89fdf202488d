/** Lists a range of keys at all depths, for the index of a data set. */
import { unpinFingerprint } from "../../lib/pinned-fingerprints.ts";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import { latin1Of, textOf } from "../paths.ts";
import type { UnderFileSystem } from "../types.ts";
import type { KeyPage, KeyOptions, ListedKey, UfsStat } from "../entries.ts";
import { below, fromMetadata, timestampOf } from "./keys.ts";
import { nameOf } from "./names.ts";
import {
  type Head,
  type ListedObject,
  listedFingerprint,
  objectFingerprint,
  objectMatchesFingerprint,
  statOf,
} from "./responses.ts";
import { type ObjectStore, pageLimit, type SnapshotControl } from "./store.ts";

/** A key of a listing. A pinned fingerprint selects a version, and none the latest. */
type Version = Pick<ListedKey, "key"> & { readonly fingerprint?: string | undefined };

/** Narrows a listing to one object, which then has its attributes. It is answered by a HEAD request. */
interface OneKey extends KeyOptions {
  readonly only?: Version;
}

/** The same for `ObjectStore.listSnapshot`, where the object's key is the range's prefix. */
export interface OneVersion extends SnapshotControl {
  readonly versionId?: string;
}

/** Returns the attributes of a listed object or marker, or undefined if that version is gone. */
export async function describeKey(
  ufs: UnderFileSystem,
  only: Version,
  signal: AbortSignal,
): Promise<UfsStat | undefined> {
  const options: OneKey = { only, limit: 1, signal };
  const [found]: readonly DescribedKey[] = (await ufs.listKeys!("", options)).keys;
  return found?.stat;
}

interface DescribedKey extends ListedKey {
  readonly stat?: UfsStat;
}

async function describe(
  store: ObjectStore,
  prefix: string,
  { only, signal }: OneKey,
  operation: string,
): Promise<DescribedKey[]> {
  const key = prefix + textOf(only!.key);
  const { fingerprint, versionId } = unpinFingerprint(only!.fingerprint ?? "");
  let head: Head | undefined;
  if (versionId === undefined) head = await store.describe(key, operation);
  else {
    const control: OneVersion = { versionId, signal };
    const page = await store.listSnapshot?.({ prefix: key, limit: 1 }, control, operation);
    head = page?.keys[0]?.head;
  }
  if (head === undefined) return [];
  const isMarker = key.endsWith("/");
  const isOther = !objectMatchesFingerprint(objectFingerprint(head), fingerprint);
  if (isOther && !isMarker && fingerprint !== "") return [];
  const { attributes, defaults } = store.options;
  let stat = statOf(head, store.options);
  if (isMarker) {
    const { mode = defaults.directoryMode } = attributes
      ? fromMetadata(head.Metadata ?? {}, "directory")
      : {};
    stat = { ...stat, kind: "directory", mode };
  }
  return [{ ...stat, key: only!.key, shown: only!.key, mtimeSec: stat.mtime.sec, stat }];
}

/** Implements `UnderFileSystem.listKeys` for the directory at `key`. */
export async function listKeysBelow(
  store: ObjectStore,
  key: string,
  options: OneKey,
  operation: string,
): Promise<KeyPage> {
  const { after, limit, signal } = options;
  const prefix = below(key);
  if (options.only !== undefined)
    return { keys: await describe(store, prefix, options, operation), last: true };
  const startAfter = after ? prefix + textOf(after) : undefined;
  const range = { prefix, startAfter, limit: Math.min(limit, pageLimit) };
  const page =
    (await store.listSnapshot?.(range, options, operation)) ??
    (await store.list(range, operation, signal));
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

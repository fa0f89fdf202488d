/** Resolves UFS paths to object keys, and back. */
import { WeirError } from "../../lib/errors.ts";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import { internalComponentsOf, joinPath } from "../paths.ts";
import { below, requireKeyLength } from "./keys.ts";
import { nameOf, objectNameOf, type ParsedName, parseName } from "./names.ts";
import { type ObjectStore, pageLimit } from "./store.ts";
import { pagesOf } from "../../lib/collections/pages.ts";

export interface KeyLocation {
  readonly key: string;
  /** True if the path denotes the object at this key, never a directory of the same name. */
  readonly isObject: boolean;
}

/**
 * Returns the key of a path under `root`. Sends requests only to expand names that were abbreviated
 * because they exceed 255 bytes (names.ts).
 * @throws WeirError `InvalidArgument` for an invalid path, `NameTooLong`
 */
export async function locateKey(
  store: ObjectStore,
  root: string,
  path: string,
  operation: string,
): Promise<KeyLocation> {
  await store.learnNames?.(path, operation);
  let key = root;
  let isObject = false;
  for (const name of internalComponentsOf(path, operation)) {
    if (isObject)
      throw new WeirError("NotDirectory", `${operation}: a path component is not a directory`);
    const parsed = parseName(name, operation, store.unsafeNames());
    const part =
      parsed.kind === "part" ? parsed.part : await longPart(store, key, name, parsed, operation);
    // The check for reserved names has seen only the escaped form.
    if (part !== name && part.startsWith(temporaryPrefix))
      throw new WeirError("InvalidArgument", `${operation}: the name denotes a reserved key`);
    key = joinPath(key, part);
    isObject = parsed.isObject;
  }
  requireKeyLength(key, operation);
  return { key, isObject };
}

/** Returns the path under which listings show the object at `key`. */
export async function pathOfKey(
  store: ObjectStore,
  key: string,
  operation: string,
): Promise<string> {
  const parts = key.slice(below(store.root).length).split("/");
  const names = parts.map((part) => nameOf(part, store.unsafeNames()));
  if (await store.hasBelow(key, operation)) names[names.length - 1] = objectNameOf(parts.at(-1)!);
  return names.join("/");
}

/** Finds the key component that a listing shows under the abbreviated `name`. */
async function longPart(
  store: ObjectStore,
  directoryKey: string,
  name: string,
  { head, isObject }: Extract<ParsedName, { kind: "long" }>,
  operation: string,
): Promise<string> {
  const prefix = below(directoryKey);
  // A matching digest is not enough, because anyone can compute that of any component.
  const shown = (part: string) =>
    isObject ? objectNameOf(part) : nameOf(part, store.unsafeNames());
  const range = { prefix: prefix + head, delimiter: "/", limit: pageLimit };
  const fetch = (token?: string) => store.list({ ...range, token }, operation);
  for await (const page of pagesOf(fetch, ({ token }) => token)) {
    const keys = page.keys.map(({ key }) => key);
    const parts = [...keys, ...page.prefixes.map((each) => each.slice(0, -1))];
    const found = parts.find((each) => shown(each.slice(prefix.length)) === name);
    if (found !== undefined) return found.slice(prefix.length);
  }
  throw new WeirError(
    "NotFound",
    `${operation}: the name has the form that Weir uses to shorten long S3 keys, but no key matches it`,
  );
}

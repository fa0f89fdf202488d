/** Where the path of an under file system leads in its bucket. */
import { WeirError } from "../../lib/errors.ts";
import { placesOf } from "../paths.ts";
import { type Bucket, pageLimit } from "./bucket.ts";
import { below, keyBelow, needKeyLength } from "./keys.ts";
import { digestOf, type ParsedName, parseName } from "./names.ts";

export interface Place {
  readonly key: string;
  /** The object of that key alone is meant, whatever lies below it. */
  readonly isObject: boolean;
}

/**
 * The key of a path below the key `root`. The store is asked only for parts that are longer than names.
 * @throws WeirError `InvalidArgument` for a path that does not lead down, `NameTooLong`
 */
export async function placeOf(
  bucket: Bucket,
  root: string,
  path: string,
  operation: string,
): Promise<Place> {
  let key = root;
  let isObject = false;
  for (const name of placesOf(path, operation)) {
    if (isObject) throw new WeirError("NotDirectory", `${operation}: an object is on the way`);
    const parsed = parseName(name, operation);
    const part =
      parsed.kind === "part" ? parsed.part : await longPart(bucket, key, parsed, operation);
    key = keyBelow(key, part);
    isObject = parsed.isObject;
  }
  needKeyLength(key, operation);
  return { key, isObject };
}

/** The part below a key of which only the beginning and the digest are known. */
async function longPart(
  bucket: Bucket,
  directoryKey: string,
  { head, digest }: Extract<ParsedName, { kind: "long" }>,
  operation: string,
): Promise<string> {
  const prefix = below(directoryKey);
  let token: string | undefined;
  do {
    const range = { prefix: prefix + head, delimiter: "/", token, limit: pageLimit };
    const page = await bucket.list(range, operation);
    const keys = page.keys.map(({ key }) => key);
    const parts = [...keys, ...page.prefixes.map((each) => each.slice(0, -1))];
    const found = parts.find((each) => digestOf(each.slice(prefix.length)) === digest);
    if (found !== undefined) return found.slice(prefix.length);
    token = page.token;
  } while (token !== undefined);
  throw new WeirError("NotFound", `${operation}: no key begins so and has this digest`);
}

/**
 * Marks the fields, variants and words that a format adds to a released schema, and finds the
 * format that a value needs. Schemas change only by such additions. Pure.
 *
 * Invariant: a value that uses no addition of a format has the same bytes as before that format.
 */
import { type Appended, appended, type Schema, text, word } from "./schema.ts";

type Fields = Readonly<Record<string, Schema<unknown>>>;

const addedFields = new WeakMap<object, number>();
const addedWords = new WeakMap<object, ReadonlyMap<string, number>>();
/** A property and not a WeakMap entry, so that it survives a spread of the fields. */
const addedVariant = Symbol("addedVariant");

/** A field that format `version` appends to a struct or a variant. Older builds ignore it. */
export function fieldSince<T>(version: number, schema: Schema<T>): Appended<T> {
  const field = appended(schema);
  addedFields.set(field, version);
  return field;
}

/** The fields of a variant that format `version` adds to a union, such as a command. */
export function variantSince<const F extends Fields>(version: number, fields: F): F {
  return { ...fields, [addedVariant]: version };
}

/** Extends a `word` schema with the words that format `version` adds. */
export function wordsSince<Old extends string, const New extends readonly string[]>(
  version: number,
  older: Schema<Old>,
  ...words: New
): Schema<Old | New[number]> {
  const extended = word(...(older.layout.slice(1) as Old[]), ...words);
  const added = words.map((each) => [each, version] as const);
  addedWords.set(extended, new Map([...(addedWords.get(older) ?? []), ...added]));
  return extended;
}

/**
 * Like `word`, for labels in responses to which any release may add. Decoding accepts every text, so
 * readers must expect a word that is not in the type.
 */
export function openWord<const W extends readonly string[]>(..._words: W): Schema<W[number]> {
  return text;
}

/** Returns the format that added a field's schema or a variant's fields, or 0 if it is unmarked. */
export function addedIn(part: object): number {
  return addedFields.get(part) ?? (part as { [addedVariant]?: number })[addedVariant] ?? 0;
}

/** Like `addedIn`, for one word of a `word` schema. */
export function wordAddedIn(schema: object, value: string): number {
  return addedWords.get(schema)?.get(value) ?? 0;
}

/** Returns the newest format of the additions that a value uses, or 0 if it uses none. */
export function formatNeededBy<T>(schema: Schema<T>, value: T): number {
  return finderOf(schema)?.(value) ?? 0;
}

/** Visits only those parts of a value that can hold an addition. Undefined if there are none. */
type Finder = ((value: unknown) => number) | undefined;
const finders = new WeakMap<object, Finder>();

function finderOf(schema: Schema<unknown>): Finder {
  if (!finders.has(schema)) finders.set(schema, newFinder(schema));
  return finders.get(schema);
}

function newFinder(schema: Schema<unknown>): Finder {
  const [kind, first, second] = schema.layout;
  switch (kind) {
    case "word":
      return addedWords.has(schema) ? (value) => wordAddedIn(schema, value as string) : undefined;
    case "optional": {
      const [version, inner] = [addedIn(schema), finderOf(first as Schema<unknown>)];
      if (version === 0 && inner === undefined) return undefined;
      return (value) => (value === undefined ? 0 : Math.max(version, inner?.(value) ?? 0));
    }
    case "list": {
      const inner = finderOf(first as Schema<unknown>);
      return inner && ((values) => newestOf(values as unknown[], inner));
    }
    case "pair":
      return fieldsFinder({ 0: first, 1: second } as Fields);
    case "either": {
      const [ofWord, ofOther] = [first, second].map((each) => finderOf(each as Schema<unknown>));
      if (ofWord === undefined && ofOther === undefined) return undefined;
      return (value) => (typeof value === "string" ? ofWord : ofOther)?.(value) ?? 0;
    }
    case "struct":
      return fieldsFinder(first as Fields);
    case "union": {
      const all = Object.entries(first as Readonly<Record<string, Fields>>);
      const variants = new Map(all.map(([name, fields]) => [name, fieldsFinder(fields)]));
      if ([...variants.values()].every((finder) => finder === undefined)) return undefined;
      return (value) => variants.get((value as { kind: string }).kind)?.(value) ?? 0;
    }
    default:
      return undefined;
  }
}

function fieldsFinder(fields: Fields): Finder {
  const version = addedIn(fields);
  const found = Object.entries(fields).flatMap(([key, schema]) => {
    const finder = finderOf(schema);
    return finder === undefined ? [] : [{ key, finder }];
  });
  if (version === 0 && found.length === 0) return undefined;
  return (value) =>
    newestOf(found, ({ key, finder }) => finder((value as Record<string, unknown>)[key]), version);
}

function newestOf<T>(items: readonly T[], versionOf: (item: T) => number, atLeast = 0): number {
  return items.reduce((newest, item) => Math.max(newest, versionOf(item)), atLeast);
}

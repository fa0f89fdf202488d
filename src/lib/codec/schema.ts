/**
 * Schemas that encode network messages and stored records as msgpack. A struct becomes an array of
 * its fields. Decoding validates every field, so malformed input causes a `ProtocolError` naming
 * the field, never a value of the wrong type.
 *
 * Invariants
 * 1. A reader treats missing trailing `optional` fields as `undefined`, and ignores extra fields.
 * 2. A writer omits trailing `optional` fields that are `undefined`. A field that a later release
 *    appends therefore changes no bytes until it is set, and all masters hash rows alike.
 */
import { compileFunction } from "node:vm";
import { WeirError } from "../errors.ts";
import { pack, unpack } from "./packr.ts";
import { shortened } from "../truncate-text.ts";

/**
 * Converts a value to and from the plain lists and scalars that msgpackr encodes. `at` is the field
 * path for error messages.
 */
export interface Schema<T> {
  /** The kind of schema and its arguments, for comparing it with a released format. */
  readonly layout: readonly [kind: string, ...parts: unknown[]];
  toWire(value: T): unknown;
  fromWire(wire: unknown, at: string): T;
  /** Estimates the heap size of a value in bytes. */
  weigh(value: T): number;
}

export interface StructSchema<T> extends Schema<T> {
  /** Returns a patched copy of `value`. Keeps V8's object shape, so it is faster than a spread. */
  with(value: T, patch: Partial<T>): T;
}

/** The TypeScript type that a schema describes. */
export type Infer<S> = S extends Schema<infer T> ? T : never;

/** A decoding failure. The full field path is only built as the error propagates. */
class DecodeFailure {
  readonly where: string;
  readonly expected: string;
  readonly got: string;

  constructor(where: string, expected: string, got: string) {
    this.where = where;
    this.expected = expected;
    this.got = got;
  }

  get error(): WeirError {
    const message = `Cannot decode "${this.where}": got ${this.got}, expected ${this.expected}`;
    return new WeirError("ProtocolError", message, { cause: this });
  }
}

function fail(at: string, expected: string, got: unknown): never {
  throw new DecodeFailure(at, expected, describe(got)).error;
}

/** Describes an untrusted value briefly, since the value itself may be huge. */
function describe(got: unknown): string {
  if (got instanceof Uint8Array) return `${got.length} bytes`;
  if (Array.isArray(got)) return `a list of ${got.length}`;
  if (got === undefined) return "nothing";
  if (got === null) return "null";
  if (typeof got === "string") return JSON.stringify(shortened(got));
  // `JSON.stringify` throws on a bigint.
  if (typeof got === "bigint") return String(got);
  return typeof got === "object" ? "an object" : JSON.stringify(got);
}

/** Prefixes the field path of a decoding error with `at`. */
function withPathPrefix(at: string, error: unknown): unknown {
  if (!(error instanceof WeirError && error.cause instanceof DecodeFailure)) return error;
  const { where, expected, got } = error.cause;
  const separator = at === "" || where === "" || where.startsWith("[") ? "" : ".";
  return new DecodeFailure(`${at}${separator}${where}`, expected, got).error;
}

const wordBytes = 8;
/** Heap overhead of an object or array. */
const objectBytes = 24;

/** An unsigned integer below 2^53. `T` can be a more specific number type, such as `InodeId`. */
export function unsigned<T extends number = number>(): Schema<T> {
  return anyUnsigned as Schema<T>;
}

/** Throws for a value that must not be encoded because the decoder would reject it. */
function unwritable(value: unknown, expected: string): never {
  throw new WeirError("InvalidArgument", `Cannot encode "${String(value)}": expected ${expected}`);
}

const anyUnsigned: Schema<number> = {
  layout: ["unsigned"],
  toWire: (value) =>
    Number.isSafeInteger(value) && value >= 0
      ? value
      : unwritable(value, "an integer from 0 to 2^53 - 1"),
  fromWire: (wire, at) =>
    typeof wire === "number" && Number.isSafeInteger(wire) && wire >= 0
      ? wire
      : fail(at, "an integer from 0 to 2^53 - 1", wire),
  weigh: () => wordBytes,
};

/** A signed integer of at most 53 bits. */
export const signed: Schema<number> = {
  layout: ["signed"],
  toWire: (value) => (Number.isSafeInteger(value) ? value : unwritable(value, "an integer")),
  fromWire: (wire, at) =>
    typeof wire === "number" && Number.isSafeInteger(wire) ? wire : fail(at, "an integer", wire),
  weigh: () => wordBytes,
};

/** Any finite number. Use it only for statistics: the replicated state contains no floats. */
export const float: Schema<number> = {
  layout: ["float"],
  toWire: (value) => value,
  fromWire: (wire, at) =>
    typeof wire === "number" && Number.isFinite(wire) ? wire : fail(at, "a number", wire),
  weigh: () => wordBytes,
};

export const boolean: Schema<boolean> = {
  layout: ["boolean"],
  toWire: (value) => value,
  fromWire: (wire, at) => (typeof wire === "boolean" ? wire : fail(at, "true or false", wire)),
  weigh: () => wordBytes,
};

/** Human-readable text, encoded as UTF-8, in which a lone surrogate becomes U+FFFD. For file names use `name`. */
export const text: Schema<string> = {
  layout: ["text"],
  toWire: (value) => value,
  fromWire: (wire, at) =>
    typeof wire === "string" ? wire.toWellFormed() : fail(at, "a string", wire),
  weigh: (value) => objectBytes + value.length,
};

/**
 * Raw bytes. The decoded array shares memory with the message, so copy it if it must outlive the
 * message.
 */
export const bytes: Schema<Uint8Array> = {
  layout: ["bytes"],
  toWire: (value) => value,
  fromWire: (wire, at) => (wire instanceof Uint8Array ? wire : fail(at, "bytes", wire)),
  weigh: (value) => 100 + value.length,
};

/** Returns whether every character fits in one byte, as required for file names. */
function isLatin1(value: string): boolean {
  return !/[\u0100-\uffff]/.test(value);
}

/** A file name or path: bytes on the wire, and a latin1 string in memory. */
export const name: Schema<string> = {
  layout: ["name"],
  toWire: (value) =>
    isLatin1(value)
      ? Buffer.from(value, "latin1")
      : unwritable(shortened(value), "a name with one character per byte"),
  fromWire: (wire, at) =>
    Buffer.isBuffer(wire) ? wire.toString("latin1") : fail(at, "the bytes of a name", wire),
  weigh: (value) => objectBytes + value.length,
};

/** A string enumeration: one of a fixed list of values, encoded as text. */
export function word<const W extends readonly string[]>(...words: W): Schema<W[number]> {
  // Decoding returns the schema's own string, so that cached records do not each hold a copy.
  const known = new Map<unknown, W[number]>(words.map((each) => [each, each]));
  return {
    layout: ["word", ...words],
    toWire: (value) => value,
    fromWire: (wire, at) => known.get(wire) ?? fail(at, `one of ${words.join(", ")}`, wire),
    weigh: () => wordBytes,
  };
}

/** Maps each schema created by `optional` to its inner schema. */
const optionals = new WeakMap<Schema<never>, Schema<unknown>>();

/** A value that may be `undefined`, encoded as nil or as a missing trailing field. */
export function optional<T>(schema: Schema<T>): Schema<T | undefined> {
  const made: Schema<T | undefined> = {
    layout: ["optional", schema],
    toWire: (value) => (value === undefined ? null : schema.toWire(value)),
    fromWire: (wire, at) =>
      wire === null || wire === undefined ? undefined : schema.fromWire(wire, at),
    weigh: (value) => (value === undefined ? wordBytes : schema.weigh(value)),
  };
  optionals.set(made as Schema<never>, schema);
  return made;
}

declare const isAppended: unique symbol;
/** The schema of a field whose key may be omitted. */
export interface Appended<T> extends Schema<T | undefined> {
  readonly [isAppended]: true;
}

/**
 * Like `optional`, but the TypeScript type also allows the property to be left out of the object.
 */
export function appended<T>(schema: Schema<T>): Appended<T> {
  return optional(schema) as Appended<T>;
}

export function list<T>(schema: Schema<T>): Schema<readonly T[]> {
  return {
    layout: ["list", schema],
    toWire: (values) => values.map((value) => schema.toWire(value)),
    fromWire: (wire, at) => {
      if (!Array.isArray(wire)) return fail(at, "a list", wire);
      const values = new Array<T>(wire.length);
      let i = 0;
      try {
        for (; i < wire.length; i++) values[i] = schema.fromWire(wire[i], "");
      } catch (error) {
        throw withPathPrefix(`${at}[${i}]`, error);
      }
      return values;
    },
    weigh: (values) => {
      if (schema === anyUnsigned) return objectBytes + values.length * wordBytes;
      let weight = objectBytes;
      for (let i = 0; i < values.length; i++) weight += schema.weigh(values[i]!);
      return weight;
    },
  };
}

/** A small dictionary of texts (mount options, environment). */
export const textMap: Schema<Readonly<Record<string, string>>> = {
  layout: ["textMap"],
  toWire: (value) => Object.entries(value),
  fromWire: (wire, at) => Object.fromEntries(textPairs.fromWire(wire, at)),
  weigh: (value) => textPairs.weigh(Object.entries(value)),
};

export function pair<A, B>(first: Schema<A>, second: Schema<B>): Schema<readonly [A, B]> {
  return {
    layout: ["pair", first, second],
    toWire: ([a, b]) => [first.toWire(a), second.toWire(b)],
    fromWire: (wire, at) =>
      Array.isArray(wire) && wire.length === 2
        ? [first.fromWire(wire[0], `${at}[0]`), second.fromWire(wire[1], `${at}[1]`)]
        : fail(at, "a pair", wire),
    weigh: ([a, b]) => objectBytes + first.weigh(a) + second.weigh(b),
  };
}

const textPairs = list(pair(text, text));

type Fields = Readonly<Record<string, Schema<unknown>>>;
type AppendedKeys<F> = { [K in keyof F]: F[K] extends Appended<unknown> ? K : never }[keyof F];
type StructOf<F extends Fields> = {
  readonly [K in Exclude<keyof F, AppendedKeys<F> | symbol>]: Infer<F[K]>;
} & { readonly [K in AppendedKeys<F>]?: Infer<F[K]> };

/** A fixed list of fields, in this order on the wire. */
export function struct<F extends Fields>(fields: F): StructSchema<StructOf<F>> {
  return { layout: ["struct", fields], ...compiled<StructOf<F>>(fields) };
}

type Compiled<T> = Omit<StructSchema<T>, "layout">;

/** Schemas whose values take no heap beyond their slot in the struct. */
const unboxed = new Set<Schema<unknown>>([anyUnsigned, signed, boolean]);

/**
 * Generates the source of one struct's functions and compiles it. V8 can then optimize each struct
 * separately, and all its values have one object shape. A loop that added the fields one by one
 * would turn a large record into a hash table. For a union variant, `kind` is its tag.
 */
function compiled<T>(fields: Fields, kind?: string): Compiled<T> {
  const entries = Object.entries(fields);
  const tag = kind === undefined ? [] : [`kind: ${JSON.stringify(kind)}`];
  const [encoded, decoded, copied] = [[] as string[], [...tag], [...tag]];
  const lengths: string[] = [];
  const weights = [String(objectBytes + wordBytes * (entries.length + tag.length))];
  const schemas = entries.map(([field, schema], i) => {
    const inner = optionals.get(schema as Schema<never>);
    const key = JSON.stringify(field);
    const [value, wire] = [`value[${key}]`, `wire[${i}]`];
    const ifAbsent = (tested: string, result: string) =>
      inner === undefined ? "" : `${tested} === undefined ? ${result} : `;
    encoded.push(`${ifAbsent(value, "null")}schema${i}.toWire(${value})`);
    lengths.unshift(`${value} !== undefined ? ${i + 1} : `);
    decoded.push(
      `${key}: ${ifAbsent(`(${wire} ?? undefined)`, "undefined")}schema${i}.fromWire(${wire}, ${key})`,
    );
    copied.push(`${key}: ${value}`);
    if (!unboxed.has(inner ?? schema))
      weights.push(`(${ifAbsent(value, "0")}schema${i}.weigh(${value}))`);
    return inner ?? schema;
  });
  const required = entries.findLastIndex(([, each]) => !optionals.has(each as Schema<never>)) + 1;
  const code = `return {
    toWire(value) {
      const length = ${lengths.slice(0, entries.length - required).join("")}${required};
      if (length === ${required}) return [${encoded.slice(0, required).join(", ")}];
      const wire = new Array(length);
      ${encoded.map((each, i) => `${i < required ? "" : `if (length === ${i}) return wire; `}wire[${i}] = ${each};`).join("\n")}
      return wire;
    },
    fromWire(wire, at) {
      if (!Array.isArray(wire)) fail(at, "a list of fields", wire);
      try {
        return { ${decoded.join(", ")} };
      } catch (error) {
        throw withPathPrefix(at, error);
      }
    },
    weigh(value) { return ${weights.join(" + ")}; },
    with(value, patch) {
      const made = { ${copied.join(", ")} };
      for (const key in patch) made[key] = patch[key];
      return made;
    },
  };`;
  const names = ["fail", "withPathPrefix", ...schemas.map((_, i) => `schema${i}`)];
  const make = compileFunction(code, names) as (...parts: unknown[]) => Compiled<T>;
  return make(fail, withPathPrefix, ...schemas);
}

type UnionOf<V extends Readonly<Record<string, Fields>>> = {
  [K in keyof V]: { readonly kind: K } & StructOf<V[K]>;
}[keyof V];

/** A discriminated union, encoded as its `kind` followed by the variant's fields. */
export function union<V extends Readonly<Record<string, Fields>>>(variants: V): Schema<UnionOf<V>> {
  // Variants are compiled on first use, because a process needs only a few of them.
  const made = new Map<unknown, Compiled<UnionOf<V>>>();
  const variantOf = (kind: unknown) => {
    if (!made.has(kind) && typeof kind === "string" && Object.hasOwn(variants, kind))
      made.set(kind, compiled(variants[kind]!, kind));
    return made.get(kind);
  };
  return {
    layout: ["union", variants],
    toWire: (value) => [value.kind, variantOf(value.kind)!.toWire(value)],
    fromWire: (wire, at) => {
      const kind: unknown = Array.isArray(wire) ? wire[0] : undefined;
      const variant =
        variantOf(kind) ?? fail(at, `one of ${Object.keys(variants).join(", ")}`, kind);
      try {
        return variant.fromWire((wire as unknown[])[1], kind as string);
      } catch (error) {
        throw withPathPrefix(at, error);
      }
    },
    weigh: (value) => variantOf(value.kind)!.weigh(value),
  };
}

/** The encoding's version number. Every value is encoded as `[version, value]`. */
const version = 1;

/** The bytes of `value`, preceded by the version of its format. Later calls leave them intact. */
export function encode<T>(schema: Schema<T>, value: T): Buffer {
  return pack([version, schema.toWire(value)]);
}

/**
 * Decodes bytes written by `encode`.
 * @throws WeirError `ProtocolError` for invalid msgpack, a newer version or a mistyped field
 */
export function decode<T>(schema: Schema<T>, encoded: Uint8Array, at: string): T {
  const wire = wireOf(encoded, at);
  if (!Array.isArray(wire) || typeof wire[0] !== "number") fail(at, "a versioned value", wire);
  if (wire[0] > version) fail(at, `version ${version} or older`, wire[0]);
  return schema.fromWire(wire[1], at);
}

/**
 * Decodes msgpack to the argument of a schema's `fromWire`.
 * @throws WeirError `ProtocolError` for invalid msgpack
 */
export function wireOf(encoded: Uint8Array, at: string): unknown {
  try {
    return unpack(encoded);
  } catch (cause) {
    throw new WeirError("ProtocolError", `Cannot decode "${at}": the bytes are not valid msgpack`, {
      cause,
    });
  }
}

/**
 * Schemas that encode network messages and stored records as msgpack. A struct becomes an array of
 * its fields. Decoding validates every field, so malformed input causes a `ProtocolError` naming
 * the field, never a value of the wrong type.
 *
 * Invariants
 * 1. A reader treats missing trailing `optional` fields as `undefined`, and ignores extra fields.
 * 2. A writer omits trailing `optional` fields that are `undefined`. A field that a later release
 *    appends therefore changes no bytes until it is set, and all masters hash rows alike.
 * 3. The fast path (`write`, `read`) either agrees with the general path (`toWire`, `fromWire`) or
 *    throws `needsSlowPath`. The general path then takes over and produces any error message.
 */
import { compileFunction } from "node:vm";
import { Packr } from "msgpackr";
import { WeirError } from "../errors.ts";
import { isLatin1, Reader, type Span, needsSlowPath, Words, Writer } from "./msgpack.ts";
import { checked } from "./msgpack-limits.ts";
import { shortened } from "../truncate-text.ts";

/** Converts a value to and from msgpack. `at` is the field path for error messages. */
export interface Schema<T> {
  /** The kind of schema and its arguments, for comparing it with a released format. */
  readonly layout: readonly [kind: string, ...parts: unknown[]];
  toWire(value: T): unknown;
  fromWire(wire: unknown, at: string): T;
  write(writer: Writer, value: T): void;
  read(reader: Reader): T;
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
  readonly place: string;
  readonly expected: string;
  readonly got: string;

  constructor(place: string, expected: string, got: string) {
    this.place = place;
    this.expected = expected;
    this.got = got;
  }

  get error(): WeirError {
    const message = `Cannot decode "${this.place}": got ${this.got}, expected ${this.expected}`;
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
  const { place, expected, got } = error.cause;
  const separator = at === "" || place === "" || place.startsWith("[") ? "" : ".";
  return new DecodeFailure(`${at}${separator}${place}`, expected, got).error;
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
  write: (writer, value) => writer.number(value),
  read: (reader) => reader.unsigned(),
  weigh: () => wordBytes,
};

/** A signed integer of at most 53 bits. */
export const signed: Schema<number> = {
  layout: ["signed"],
  toWire: (value) => (Number.isSafeInteger(value) ? value : unwritable(value, "an integer")),
  fromWire: (wire, at) =>
    typeof wire === "number" && Number.isSafeInteger(wire) ? wire : fail(at, "an integer", wire),
  write: (writer, value) => writer.number(value),
  read: (reader) => reader.signed(),
  weigh: () => wordBytes,
};

/** Any finite number. Use it only for statistics: the replicated state contains no floats. */
export const float: Schema<number> = {
  layout: ["float"],
  toWire: (value) => value,
  fromWire: (wire, at) =>
    typeof wire === "number" && Number.isFinite(wire) ? wire : fail(at, "a number", wire),
  write: (writer, value) => writer.float(value),
  read: (reader) => reader.float(),
  weigh: () => wordBytes,
};

export const boolean: Schema<boolean> = {
  layout: ["boolean"],
  toWire: (value) => value,
  fromWire: (wire, at) => (typeof wire === "boolean" ? wire : fail(at, "true or false", wire)),
  write: (writer, value) => writer.boolean(value),
  read: (reader) => reader.boolean(),
  weigh: () => wordBytes,
};

/** Replaces lone surrogates, as a round trip through UTF-8 would. */
function wellFormed(value: string): string {
  return value.replace(/\p{Surrogate}/gu, "\ufffd");
}

/** Human-readable text, encoded as UTF-8. For file names use `name`. */
export const text: Schema<string> = {
  layout: ["text"],
  toWire: (value) => value,
  fromWire: (wire, at) =>
    typeof wire === "string" ? wellFormed(wire) : fail(at, "a string", wire),
  write: (writer, value) => writer.text(value),
  read: (reader) => reader.text(),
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
  write: (writer, value) => writer.bytes(value),
  read: (reader) => reader.bytes(),
  weigh: (value) => 100 + value.length,
};

/** A file name or path: bytes on the wire, and a latin1 string in memory. */
export const name: Schema<string> = {
  layout: ["name"],
  toWire: (value) =>
    isLatin1(value)
      ? Buffer.from(value, "latin1")
      : unwritable(shortened(value), "a name with one character per byte"),
  fromWire: (wire, at) =>
    wire instanceof Uint8Array
      ? Buffer.from(wire.buffer, wire.byteOffset, wire.byteLength).toString("latin1")
      : fail(at, "the bytes of a name", wire),
  write: (writer, value) => writer.name(value),
  read: (reader) => reader.name(),
  weigh: (value) => objectBytes + value.length,
};

/** A string enumeration: one of a fixed list of values, encoded as text. */
export function word<const W extends readonly string[]>(...words: W): Schema<W[number]> {
  const known = new Set<string>(words);
  const places = new Words(words);
  return {
    layout: ["word", ...words],
    toWire: (value) => value,
    fromWire: (wire, at) =>
      typeof wire === "string" && known.has(wire)
        ? wire
        : fail(at, `one of ${words.join(", ")}`, wire),
    write: (writer, value) => writer.text(value),
    read: (reader) => words[reader.word(places)]!,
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
    write: (writer, value) => {
      if (value === undefined) writer.nil();
      else schema.write(writer, value);
    },
    read: (reader) => (reader.nil() ? undefined : schema.read(reader)),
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
    write: (writer, values) => {
      const { length } = values;
      writer.list(length);
      for (let i = 0; i < length; i++) schema.write(writer, values[i]!);
    },
    read: (reader) => {
      const length = reader.list();
      const values: T[] = [];
      for (let i = 0; i < length; i++) values.push(schema.read(reader));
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
  write: (writer, value) => textPairs.write(writer, Object.entries(value)),
  read: (reader) => Object.fromEntries(textPairs.read(reader)),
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
    write: (writer, [a, b]) => {
      writer.list(2);
      first.write(writer, a);
      second.write(writer, b);
    },
    read: (reader) => {
      if (reader.list() !== 2) throw needsSlowPath;
      return [first.read(reader), second.read(reader)];
    },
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
  const direct = compiled(Object.entries(fields), undefined) as Direct<StructOf<F>>;
  return { layout: ["struct", fields], ...generalCodec(fields), ...direct };
}

function generalCodec<F extends Fields>(
  fields: F,
): Pick<Schema<StructOf<F>>, "toWire" | "fromWire"> {
  const entries = Object.entries(fields);
  const needed = neededFields(entries);
  return {
    toWire: (value) => {
      const wire = new Array<unknown>(entries.length);
      for (let i = 0; i < entries.length; i++) {
        const [key, schema] = entries[i]!;
        wire[i] = schema.toWire(value[key as keyof StructOf<F>]);
      }
      while (wire.length > needed && wire.at(-1) === null) wire.pop();
      return wire;
    },
    fromWire: (wire, at) => {
      if (!Array.isArray(wire)) fail(at, "a list of fields", wire);
      const value: Record<string, unknown> = {};
      try {
        for (let i = 0; i < entries.length; i++) {
          const [key, schema] = entries[i]!;
          value[key] = schema.fromWire(wire[i], key);
        }
      } catch (error) {
        throw withPathPrefix(at, error);
      }
      return value as StructOf<F>;
    },
  };
}

/** Returns the number of fields up to the last one that is not optional. */
function neededFields(entries: readonly (readonly [string, Schema<unknown>])[]): number {
  return entries.findLastIndex(([, schema]) => !optionals.has(schema as Schema<never>)) + 1;
}

type Direct<T> = Pick<StructSchema<T>, "write" | "read" | "weigh" | "with">;

/** Writer and reader methods that generated code calls directly for primitive fields. */
const plainFields = new Map<Schema<never>, { write: string; read: string }>([
  [anyUnsigned as Schema<never>, { write: "number", read: "unsigned" }],
  [signed as Schema<never>, { write: "number", read: "signed" }],
  [boolean as Schema<never>, { write: "boolean", read: "boolean" }],
  [text as Schema<never>, { write: "text", read: "text" }],
  [name as Schema<never>, { write: "name", read: "name" }],
]);

/**
 * Generates the source of `write`, `read`, `weigh` and `with` for one struct and compiles it, so
 * that V8 can optimize each struct separately. For a union variant, `kind` is its tag.
 */
function compiled(
  entries: readonly (readonly [string, Schema<unknown>])[],
  kind: string | undefined,
): unknown {
  const schemas: Schema<unknown>[] = [];
  const [writes, reads, weighs, made]: [string[], string[], string[], string[]] = [[], [], [], []];
  const copied = entries.map(([key]) => `${JSON.stringify(key)}: value[${JSON.stringify(key)}]`);
  if (kind !== undefined) {
    made.push(`kind: ${JSON.stringify(kind)}`);
    copied.unshift("kind: value.kind");
  }
  const needed = neededFields(entries);
  let writtenLength = String(needed);
  for (const [i, [key, schema]] of entries.entries()) {
    const inner = optionals.get(schema as Schema<never>);
    const field = inner ?? schema;
    const plain = plainFields.get(field as Schema<never>);
    const at = String(i);
    schemas.push(field);
    const value = `value[${JSON.stringify(key)}]`;
    const write =
      plain === undefined
        ? `schema${at}.write(writer, ${value});`
        : `writer.${plain.write}(${value});`;
    const read = plain === undefined ? `schema${at}.read(reader)` : `reader.${plain.read}()`;
    const orNil = i >= needed ? `length <= ${at} || reader.nil()` : "reader.nil()";
    if (i >= needed) {
      writtenLength = `${value} !== undefined ? ${i + 1} : ${writtenLength}`;
      writes.push(`if (length === ${at}) return;`);
    }
    writes.push(
      inner === undefined ? write : `if (${value} === undefined) writer.nil(); else ${write}`,
    );
    reads.push(
      `const field${at} = ${inner === undefined ? read : `${orNil} ? undefined : ${read}`};`,
    );
    made.push(`${JSON.stringify(key)}: field${at}`);
    if (plain === undefined || plain.write === "text" || plain.write === "name") {
      weighs.push(
        inner === undefined
          ? ` + schema${at}.weigh(${value})`
          : ` + (${value} === undefined ? 0 : schema${at}.weigh(${value}))`,
      );
    }
  }
  const base = String(objectBytes + wordBytes * (entries.length + (kind === undefined ? 0 : 1)));
  const code = `return {
    write(writer, value) {
      const length = ${writtenLength};
      writer.list(length);
      ${writes.join("\n")}
    },
    read(reader) {
      const length = reader.list();
      if (length < ${needed}) throw needsSlowPath;
      ${reads.join("\n")}
      if (length > ${entries.length}) reader.skip(length - ${entries.length});
      return { ${made.join(", ")} };
    },
    weigh(value) { return ${base}${weighs.join("")}; },
    with(value, patch) {
      const made = { ${copied.join(", ")} };
      for (const key in patch) made[key] = patch[key];
      return made;
    },
  };`;
  const names = schemas.map((_, i) => `schema${i}`);
  const make = compileFunction(code, ["needsSlowPath", ...names]) as (
    ...field: unknown[]
  ) => unknown;
  return make(needsSlowPath, ...schemas);
}

type UnionOf<V extends Readonly<Record<string, Fields>>> = {
  [K in keyof V]: { readonly kind: K } & StructOf<V[K]>;
}[keyof V];

/** A discriminated union, encoded as its `kind` followed by the variant's fields. */
export function union<V extends Readonly<Record<string, Fields>>>(variants: V): Schema<UnionOf<V>> {
  const kinds = Object.keys(variants);
  const schemas = new Map(kinds.map((kind) => [kind, generalCodec<Fields>(variants[kind]!)]));
  const places = new Map(kinds.map((kind, place) => [kind, place]));
  // Variants are compiled on first use, because a process needs only a few of them.
  const made = kinds.map((): Direct<UnionOf<V>> | undefined => undefined);
  const compile = (kind: string) =>
    compiled(Object.entries(variants[kind]!), kind) as Direct<UnionOf<V>>;
  const direct = (place: number) => (made[place] ??= compile(kinds[place]!));
  const words = new Words(kinds);
  return {
    layout: ["union", variants],
    toWire: (value) => [value.kind, schemas.get(value.kind as string)!.toWire(value)],
    fromWire: (wire, at) => {
      const kind: unknown = Array.isArray(wire) ? wire[0] : undefined;
      const schema = typeof kind === "string" ? schemas.get(kind) : undefined;
      if (schema === undefined) fail(at, `one of ${[...schemas.keys()].join(", ")}`, kind);
      try {
        const fields = schema.fromWire((wire as unknown[])[1], kind as string);
        return { kind, ...fields } as UnionOf<V>;
      } catch (error) {
        throw withPathPrefix(at, error);
      }
    },
    write: (writer, value) => {
      writer.list(2);
      writer.text(value.kind as string);
      direct(places.get(value.kind as string)!).write(writer, value);
    },
    read: (reader) => {
      if (reader.list() !== 2) throw needsSlowPath;
      return direct(reader.word(words)).read(reader);
    },
    weigh: (value) => direct(places.get(value.kind as string)!).weigh(value),
  };
}

/** The encoding's version number. Every value is encoded as `[version, value]`. */
const version = 1;
const packr = new Packr({ useRecords: false, int64AsType: "number", variableMapSize: true });

const writer = new Writer();
const reader = new Reader();

/** The bytes of `value`, preceded by the version of its format. */
export function encode<T>(schema: Schema<T>, value: T): Buffer {
  writer.begin();
  try {
    writer.list(2);
    writer.number(version);
    schema.write(writer, value);
    return writer.take();
  } catch (thrown) {
    if (thrown !== needsSlowPath) throw thrown;
    return packr.pack([version, schema.toWire(value)]);
  }
}

/** Like `encode`, but writes to `into` and stores the location in `span`. */
export function encodeSpan<T>(into: Writer, schema: Schema<T>, value: T, span: Span): void {
  into.begin();
  try {
    into.list(2);
    into.number(version);
    schema.write(into, value);
    into.takeSpan(span);
  } catch (thrown) {
    if (thrown !== needsSlowPath) throw thrown;
    span.chunk = packr.pack([version, schema.toWire(value)]);
    span.start = 0;
    span.end = span.chunk.length;
  }
}

/** Like `decode`, for bytes [start, end) of `chunk`. */
export function decodeSpan<T>(
  schema: Schema<T>,
  { chunk, start, end }: { readonly chunk: Buffer; readonly start: number; readonly end: number },
  at: string,
): T {
  return readDirectly(schema, chunk, start, end) ?? decode(schema, chunk.subarray(start, end), at);
}

/**
 * Decodes bytes written by `encode`.
 * @throws WeirError `ProtocolError` for invalid msgpack, a newer version or a mistyped field
 */
export function decode<T>(schema: Schema<T>, encoded: Uint8Array, at: string): T {
  return readDirectly(schema, encoded, 0, encoded.length) ?? decodeAny(schema, encoded, at);
}

/**
 * Decodes with the schema's fast reader. Returns undefined if that reader cannot handle the input,
 * in which case the caller falls back to msgpackr.
 */
function readDirectly<T>(
  schema: Schema<T>,
  encoded: Uint8Array,
  start: number,
  end: number,
): T | undefined {
  reader.begin(encoded, start, end);
  try {
    if (reader.list() === 2 && reader.unsigned() <= version) {
      const value = schema.read(reader);
      if (reader.isAtEnd) return value;
    }
  } catch (thrown) {
    if (thrown !== needsSlowPath) throw thrown;
  } finally {
    reader.end();
  }
  return undefined;
}

/** Decodes with msgpackr, which supports all encodings, and reports precise errors. */
function decodeAny<T>(schema: Schema<T>, encoded: Uint8Array, at: string): T {
  let wire: unknown;
  try {
    wire = packr.unpack(checked(encoded));
  } catch (cause) {
    throw new WeirError("ProtocolError", `Cannot decode "${at}": the bytes are not valid msgpack`, {
      cause,
    });
  }
  if (!Array.isArray(wire) || typeof wire[0] !== "number") fail(at, "a versioned value", wire);
  if (wire[0] > version) fail(at, `version ${version} or older`, wire[0]);
  return schema.fromWire(wire[1], at);
}

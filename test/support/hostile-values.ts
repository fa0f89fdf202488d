/** Generators of hostile input for fuzz tests. */
import * as fc from "fast-check";
import { pack } from "msgpackr";
import { frameHeader } from "../../src/lib/codec/framing.ts";
import type { Schema } from "../../src/lib/codec/schema.ts";

const limits = [
  0,
  1,
  2,
  0o777,
  0o7777,
  65_536,
  2 ** 31,
  2 ** 32 - 1,
  2 ** 32,
  2 ** 48,
  2 ** 53 - 1,
];
const texts = [
  "",
  ".",
  "..",
  "/",
  "/../..",
  "a/b",
  "a\0b",
  "\xff\xfe",
  "__proto__",
  "constructor",
  "(a+)+$[",
  "user.a",
  "system.posix_acl_access",
  "x".repeat(256),
  "/x".repeat(5000),
];

/** Plausible values by field name. They get a request past its first checks. */
export type Plausible = (field: string) => readonly unknown[];

/**
 * Generates well-typed values with extreme fields. `kind` selects the variant of a union. Schemas
 * cannot be inspected, so this repairs the field that decoding fails at until decoding succeeds.
 */
export function extremeValues<T>(
  schema: Schema<T>,
  plausible: Plausible,
  kind?: string,
): fc.Arbitrary<T> {
  return fc.iterator(fc.noBias(fc.nat()), { minLength: Infinity }).map((numbers) => {
    const pick = <V>(values: readonly V[]) =>
      values[(numbers.next().value as number) % values.length]!;
    let repair = (_value: unknown) => {};
    const listOf = (items: unknown[]): unknown[] =>
      new Proxy(items, {
        get(target, key) {
          if (key === "length") return target.length;
          const index = Number(key);
          repair = (value) => (target[index] = value);
          if (!(index in target)) target[index] = pick([null, {}]);
          return target[index];
        },
      });
    const valueFor = ({ expected, got, where }: Record<"expected" | "got" | "where", string>) => {
      if (expected.startsWith("one of ")) {
        const word = pick(expected.slice("one of ".length).split(", "));
        return got === "nothing" ? listOf([word]) : word;
      }
      if (expected === "a list of fields") return listOf([]);
      if (expected === "a list") return listOf(Array(pick([0, 1, 1, 2])));
      if (expected === "a pair") return listOf(Array(2));
      if (expected === "true or false") return pick([true, false]);
      const isText = /string|bytes/.test(expected);
      const known = plausible(where.split(".").at(-1)!).filter(
        (each) => (typeof each === "string") === isText,
      );
      // A negative value for an unsigned field is replaced in the next round.
      const extreme = isText ? texts : [...limits, -1, 1 - 2 ** 53];
      const value = pick(known.length > 0 ? pick([known, known, known, extreme]) : extreme);
      return expected.includes("bytes") ? Buffer.from(value as string, "latin1") : value;
    };
    const wire = listOf(kind === undefined ? [] : [kind]);
    for (let round = 0; ; round++) {
      // Capturing stack traces would take most of the time.
      const { stackTraceLimit } = Error;
      Error.stackTraceLimit = 0;
      try {
        return schema.fromWire(wire, "");
      } catch (error) {
        if (round > 10_000) throw error;
        const { cause } = error as { cause: Parameters<typeof valueFor>[0] };
        repair(valueFor(cause));
      } finally {
        Error.stackTraceLimit = stackTraceLimit;
      }
    }
  });
}

/** Random bytes, values of the wrong shape, and msgpack that is expensive to decode. */
export const hostilePayloads: fc.Arbitrary<Uint8Array> = fc.oneof(
  fc.uint8Array({ maxLength: 200 }),
  fc
    .array(fc.oneof(fc.nat(9), fc.constantFrom("authenticate", "status"), fc.jsonValue()))
    .map((value) => pack(value)),
  fc
    .tuple(
      fc.constantFrom("", "950002a673746174757300"),
      fc.constantFrom("91", "dd01ffffff", "dcffff", "df7fffffff", "d4724091a161", "c7ff42"),
    )
    .map(([head, unit]) => Buffer.from(head + unit.repeat(5000), "hex")),
);

export function framed(payload: Uint8Array): Buffer {
  return Buffer.concat([frameHeader(payload), payload]);
}

/** Byte streams of hostile frames, broken framing and broken TLS records. */
export const hostileStreams: fc.Arbitrary<Buffer> = fc
  .array(
    fc.oneof(
      { arbitrary: hostilePayloads.map(framed), weight: 3 },
      hostilePayloads,
      hostilePayloads.map((rest) => Buffer.concat([Buffer.of(0x16, 3, 1, 0, 16), rest])),
    ),
    { minLength: 1, maxLength: 3 },
  )
  .map((parts) => Buffer.concat(parts));

/**
 * Reads and writes stored records without their schemas. A conversion must give the same bytes in
 * every later release, and the schemas of the state machine change with those releases.
 *
 * A stored struct is a list of its fields (lib/codec/schema.ts). Each step therefore only names the
 * fields of the records that it changes, in their stored order, and passes the others on unread.
 */
import { pack } from "../lib/codec/packr.ts";
import { wireOf } from "../lib/codec/schema.ts";

/** A record by field name. An absent field is undefined. */
export type Fields<Name extends string = string> = { [K in Name]?: unknown };

export interface Layout<Name extends string> {
  read(stored: unknown): Fields<Name>;
  /** Ignores the fields that this layout lacks, and omits absent trailing ones. */
  write(fields: Fields<Name>): unknown[];
}

type WordsOf<Line> = Line extends `${infer First} ${infer Rest}` ? First | WordsOf<Rest> : Line;

/** Describes a struct by its field names, which are separated by spaces. */
export function layout<Line extends string>(...lines: Line[]): Layout<WordsOf<Line> & string> {
  type Name = WordsOf<Line> & string;
  const names = lines.join(" ").split(" ") as Name[];
  return {
    read(stored) {
      const fields: Fields<Name> = {};
      for (const [i, value] of (stored as unknown[]).entries()) {
        if (value !== null) fields[names[i]!] = value;
      }
      return fields;
    },
    write: (fields) => struct(...names.map((name) => fields[name])),
  };
}

/** Returns the stored form of a struct with these fields. */
export function struct(...fields: unknown[]): unknown[] {
  const length = fields.findLastIndex((value) => value !== undefined) + 1;
  return fields.slice(0, length).map((value) => value ?? null);
}

/** Like `struct`, for an optional record that is absent unless one of its fields is set. */
export function structIfAny(...fields: unknown[]): unknown[] | undefined {
  return fields.some((value) => value !== undefined) ? struct(...fields) : undefined;
}

/** Returns the stored form of a union's variant. */
export function variant(kind: string, ...fields: unknown[]): unknown[] {
  return [kind, struct(...fields)];
}

/** Returns the record in a row's value. */
export function recordIn(value: Uint8Array): unknown {
  return (wireOf(value, "row") as [encoding: number, record: unknown])[1];
}

/** Returns a row's value for a record. */
export function valueOf(record: unknown): Uint8Array {
  return pack([1, record]);
}

/** Returns the key `<table>/<id>`. */
export function keyOf(table: string, id: unknown): string {
  const bytes = Buffer.alloc(8);
  bytes.writeBigUInt64BE(BigInt(id as number));
  return `${table}/${bytes.toString("latin1")}`;
}

/** Returns the first id in a key. */
export function idIn(key: string): number {
  return Number(Buffer.from(key, "latin1").readBigUInt64BE(key.indexOf("/") + 1));
}

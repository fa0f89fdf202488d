/** The rows of a metastore or a backup, and views that convert them as they are read. */
import { rethrowAs } from "../lib/errors.ts";
import { recordIn, valueOf } from "./records.ts";

export type Row = readonly [key: string, value: Uint8Array];

/** Yields the rows with keys in [from, to), in pages and in key order. */
export type Rows = (range: { from: string; to: string }) => AsyncIterable<readonly Row[]>;

/** Returns a row's new record, or undefined to delete the row. */
export type Conversion = (record: unknown, key: string) => unknown;

export const deleted: Conversion = () => undefined;

export interface Changes {
  /** By whole key, such as "meta/cluster", or else by table, such as "inode". Other rows stay. */
  readonly convert: Readonly<Record<string, Conversion>>;
  /** Records by key, for keys that do not exist yet. */
  readonly add?: ReadonlyMap<string, unknown>;
}

/** Returns a view of `rows` with changes. It holds one page at a time. */
export function changed(rows: Rows, { convert, add = new Map() }: Changes): Rows {
  const conversions = new Map(Object.entries(convert));
  const added = [...add].map(([key, record]): Row => [key, valueOf(record)]).sort(byKey);
  const convertRow = (row: Row): Row[] => {
    const [key, value] = row;
    const conversion = conversions.get(key) ?? conversions.get(key.slice(0, key.indexOf("/")));
    if (conversion === undefined) return [row];
    try {
      const record = conversion(recordIn(value), key);
      return record === undefined ? [] : [[key, valueOf(record)]];
    } catch (thrown) {
      return rethrowAs(`Cannot convert the row ${JSON.stringify(key)}`)(thrown);
    }
  };
  return async function* (range) {
    const waiting = added.filter(([key]) => range.from <= key && key < range.to);
    for await (const page of rows(range)) {
      const dueCount = waiting.findLastIndex(([key]) => key < (page.at(-1)?.[0] ?? "")) + 1;
      const converted = page.flatMap(convertRow);
      if (dueCount > 0) yield [...converted, ...waiting.splice(0, dueCount)].sort(byKey);
      else if (converted.length > 0) yield converted;
    }
    if (waiting.length > 0) yield waiting;
  };
}

function byKey([a]: Row, [b]: Row): number {
  return a < b ? -1 : 1;
}

/** Yields the rows of a table. */
export async function* tableOf(rows: Rows, table: string): AsyncGenerator<Row> {
  // "0" follows "/".
  for await (const page of rows({ from: `${table}/`, to: `${table}0` })) yield* page;
}

/** Returns the record of one row, or undefined if there is none. */
export async function recordAt(rows: Rows, key: string): Promise<unknown> {
  const [row] = (await Array.fromAsync(rows({ from: key, to: `${key}\0` }))).flat();
  return row && recordIn(row[1]);
}

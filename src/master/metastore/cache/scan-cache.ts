/**
 * Remembers short scans of LevelDB until their table is written. The leader's background tasks poll
 * tables that are mostly empty, and a LevelDB cursor costs several hops to the thread pool even then.
 * A table is the set of keys that are equal up to their first "/".
 *
 * Invariant: a remembered scan equals the disk, apart from the keys of a batch that is being
 * written. Readers take those from the overlay, which keeps them until after `invalidate`.
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import { appliedKey, type Cursor } from "../stored-rows.ts";
import { type KeyRange, type KeyValue, prefixRange } from "../types.ts";

const scansPerTable = 8;
const maxScanBytes = 16 * 1024;
/** Approximate memory per row beyond its key and value. */
const rowOverheadBytes = 200;

/** All rows from some key up to, but excluding, `to`. */
interface Scan {
  readonly to: string;
  readonly rows: readonly KeyValue[];
}

type OpenCursor = (range: KeyRange, limit: number) => Cursor;

/** Returns a key's table prefix, or "" if it has none. */
export function tableOf(key: string): string {
  return key.slice(0, key.indexOf("/") + 1);
}

export class ScanCache {
  readonly #openOnDisk: OpenCursor;
  /** Scans by table and first key, oldest first. */
  readonly #tables = new Map<string, Map<string, Scan>>();

  constructor(openOnDisk: OpenCursor) {
    this.#openOnDisk = openOnDisk;
  }

  /** Opens a cursor over up to `limit` rows. The rows are shared and must not be modified. */
  open(range: KeyRange, limit: number): Cursor {
    const table = tableOf(range.from);
    // Internal rows count towards the limit unseen, so a scan among them may only seem complete.
    if (table === "" || table === tableOf(appliedKey) || range.to > prefixRange(table).to)
      return this.#openOnDisk(range, limit);
    const scans = this.#tables.get(table) ?? new Map<string, Scan>();
    this.#tables.set(table, scans);
    const known = scans.get(range.from);
    if (known === undefined || known.to < range.to) return this.#record(range, limit, scans);
    const rows = known.rows.filter(([key]) => key < range.to).slice(0, limit);
    // Loops rely on a scan to let other work run.
    return { next: async () => rows.splice(0), close: () => nextTurn() };
  }

  /** Forgets the scans of tables that were just written, including scans that are still running. */
  invalidate(tables: Iterable<string>): void {
    for (const table of tables) this.#tables.delete(table);
  }

  #record({ from, to }: KeyRange, limit: number, scans: Map<string, Scan>): Cursor {
    const cursor = this.#openOnDisk({ from, to }, limit);
    // A range such as "due by now" grows with every poll, so find out how far it can grow.
    const isGrowing = scans.has(from) && from < to;
    const rows: KeyValue[] = [];
    let bytes = 0;
    const next = async () => {
      const page = await cursor.next();
      for (const row of page) {
        bytes += row[0].length + row[1].length + rowOverheadBytes;
        if (bytes > maxScanBytes) break;
        rows.push(row);
      }
      if (page.length === 0 && bytes <= maxScanBytes && rows.length < limit) {
        const rest = { from: to, to: prefixRange(tableOf(from)).to };
        scans.set(from, { rows, to: isGrowing ? await this.#endOfGap(rest) : to });
        if (scans.size > scansPerTable) scans.delete(scans.keys().next().value!);
      }
      return page;
    };
    return { next, close: () => cursor.close() };
  }

  /** Returns the first key in a range, or its end if it is empty. */
  async #endOfGap(range: KeyRange): Promise<string> {
    const cursor = this.#openOnDisk(range, 1);
    const [first] = await cursor.next().finally(() => cursor.close());
    return first?.[0] ?? range.to;
  }
}

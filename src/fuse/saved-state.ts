/**
 * Saves a mount's state so that its FUSE server process can be restarted while the kernel keeps
 * using the same handles, node ids and locks. Each change is sent to the supervisor process as one
 * line, `TABLE/KEY<tab>JSON`. A deletion omits the JSON.
 *
 * Invariant: a change is written, synchronously, before the kernel gets a reply that depends on it.
 */

/** Pairs of `TABLE/KEY` and JSON text. */
export type SavedEntries = readonly (readonly [string, string])[];

export interface SavedTable<T, K extends number = number> {
  /** The rows saved by the previous FUSE server process, before the restart. */
  readonly inherited: ReadonlyMap<K, T>;
  set(key: K, value: T): void;
  delete(key: K): void;
}

export class SavedState {
  #entries: SavedEntries;
  readonly #write: (line: string) => void;

  /**
   * `entries` is the previous process's state, and `write` sends a change to the supervisor. By
   * default the state starts empty and changes are discarded.
   */
  constructor(entries: SavedEntries = [], write: (line: string) => void = () => undefined) {
    this.#entries = entries;
    this.#write = write;
  }

  table<T, K extends number = number>(name: string): SavedTable<T, K> {
    const prefix = `${name}/`;
    const rows = this.#entries
      .filter(([key]) => key.startsWith(prefix))
      .map(
        ([key, json]) => [Number(key.slice(prefix.length)) as K, JSON.parse(json) as T] as const,
      );
    return {
      inherited: new Map(rows),
      set: (key, value) => this.#write(`${prefix}${key}\t${JSON.stringify(value)}\n`),
      delete: (key) => this.#write(`${prefix}${key}\t\n`),
    };
  }

  /** Changes each inherited row of a table. Call it before `table`. */
  rewrite<T>(name: string, change: (row: T) => T): void {
    this.#entries = this.#entries.map(([key, json]) => {
      if (!key.startsWith(`${name}/`)) return [key, json];
      const changed = JSON.stringify(change(JSON.parse(json) as T));
      this.#write(`${key}\t${changed}\n`);
      return [key, changed];
    });
  }

  /** Returns an accessor for a single saved value. */
  value<T>(name: string): { readonly inherited: T | undefined; set(value: T): void } {
    const table = this.table<T>(name);
    return { inherited: table.inherited.get(0), set: (value) => table.set(0, value) };
  }
}

/**
 * Returns a function that parses the change lines sent by a FUSE server process and applies them to
 * `entries`. An incomplete last line is not applied.
 */
export function collectInto(entries: Map<string, string>): (text: string) => void {
  let partial = "";
  return (text) => {
    const lines = (partial + text).split("\n");
    partial = lines.pop()!;
    for (const line of lines) {
      const [key, json] = line.split("\t") as [string, string];
      if (json === "") entries.delete(key);
      else entries.set(key, json);
    }
  };
}

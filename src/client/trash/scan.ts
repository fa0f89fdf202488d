/**
 * Lists a trash of any size in bounded memory. The masters return items by path, but users want
 * the newest deletion first, so the items are sorted and grouped in a scratch database.
 */
import type { DatabaseSync } from "node:sqlite";
import { openScratchDatabase } from "../../lib/collections/scratch-database.ts";
import type { TrashItem } from "../../rpc/protocol/trash.ts";
import { assignEntries, type SeenDirectory, type SeenItems } from "./entries.ts";

export interface ScannedEntry {
  readonly top: TrashItem;
  /** Includes `top`, ordered by path. It can be iterated repeatedly, until the scan continues. */
  readonly items: Iterable<TrashItem>;
}

const schema = `
  CREATE TABLE items (id, path, item);
  CREATE TABLE directories (inode INTEGER PRIMARY KEY, seen);
  CREATE TABLE names (name PRIMARY KEY) WITHOUT ROWID;
  CREATE TABLE tops (entry INTEGER PRIMARY KEY, item);
  CREATE TABLE parts (entry, path, item);`;

/** Yields the same entries as `entriesOf`, newest first. */
export async function* scanEntries(items: AsyncIterable<TrashItem>): AsyncGenerator<ScannedEntry> {
  using database = openScratchDatabase(schema);
  const addItem = database.prepare("INSERT INTO items VALUES (?, ?, ?)");
  for await (const item of items) addItem.run(item.id, item.path, JSON.stringify(item));

  const sorted = database.prepare("SELECT item FROM items ORDER BY id DESC, length(path), rowid");
  const addTop = database.prepare("INSERT INTO tops VALUES (?, ?)");
  const addPart = database.prepare("INSERT INTO parts VALUES (?, ?, ?)");
  for (const { item, entry, isTop } of assignEntries(itemsOf(sorted.iterate()), seenIn(database))) {
    if (isTop) addTop.run(entry, JSON.stringify(item));
    else addPart.run(entry, item.path, JSON.stringify(item));
  }

  database.exec("CREATE INDEX byPath ON parts (entry, path)");
  const parts = database.prepare("SELECT item FROM parts WHERE entry = ? ORDER BY path");
  for (const { entry, item } of database.prepare("SELECT * FROM tops ORDER BY entry").iterate()) {
    const top = JSON.parse(item as string) as TrashItem;
    const all = function* () {
      yield top;
      if (top.kind === "directory") yield* itemsOf(parts.iterate(entry as number));
    };
    yield { top, items: { [Symbol.iterator]: all } };
  }
}

function* itemsOf(rows: Iterable<Record<string, unknown>>): Generator<TrashItem> {
  for (const { item } of rows) yield JSON.parse(item as string) as TrashItem;
}

function seenIn(database: DatabaseSync): SeenItems {
  const getDirectory = database.prepare("SELECT seen FROM directories WHERE inode = ?");
  const setDirectory = database.prepare("INSERT OR REPLACE INTO directories VALUES (?, ?)");
  const hasName = database.prepare("SELECT 1 FROM names WHERE name = ?");
  const addName = database.prepare("INSERT INTO names VALUES (?)");
  return {
    directories: {
      get(inode) {
        const row = getDirectory.get(inode);
        return row && (JSON.parse(row["seen"] as string) as SeenDirectory);
      },
      set: (inode, seen) => setDirectory.run(inode, JSON.stringify(seen)),
    },
    names: { has: (name) => hasName.get(name) !== undefined, add: (name) => addName.run(name) },
  };
}

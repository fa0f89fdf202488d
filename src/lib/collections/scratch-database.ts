/** Sorts and indexes more rows than fit in memory. */
import type { DatabaseSync } from "node:sqlite";
import { deserialize, serialize } from "node:v8";

/**
 * Opens a private SQLite database. It stays in memory up to a few megabytes, and then spills to an
 * unlinked file in `$TMPDIR` or /var/tmp, so even a killed process leaves nothing behind.
 */
export function openScratchDatabase(schema: string): DatabaseSync {
  // Loaded on demand, because few commands need it.
  const database = new (process.getBuiltinModule("node:sqlite").DatabaseSync)("");
  database.exec(`PRAGMA journal_mode = OFF; BEGIN; ${schema}`);
  return database;
}

/** Yields items in the order of their paths. */
export async function* sortedByPath<T extends { readonly path: string }>(
  items: AsyncIterable<T>,
): AsyncGenerator<T> {
  using database = openScratchDatabase("CREATE TABLE items (path, item)");
  const insert = database.prepare("INSERT INTO items VALUES (?, ?)");
  for await (const item of items) insert.run(item.path, serialize(item));
  for (const { item } of database.prepare("SELECT item FROM items ORDER BY path").iterate())
    yield deserialize(item as Uint8Array) as T;
}

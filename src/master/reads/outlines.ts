/** Divides a large directory by the prefixes of its names, with a bounded number of seeks. */
import type { InodeId } from "../../lib/ids.ts";
import type { StateReader } from "../metastore/types.ts";
import { edgeOf, inodeStatus } from "../state/core/queries.ts";
import { listDirectory, namesBelow } from "./listings.ts";

/** More names than this are divided. */
const maxEntries = 128;
/** Sorts after every continuation of a name. */
const afterAll = "\xff".repeat(1024);

/** Implements `masterApi.outlineDirectory`. Each name is among the entries, or has one of the prefixes. */
export async function outlineOf(reader: StateReader, directory: InodeId, start: string) {
  const following = await namesBelow(reader, directory, maxEntries + 1, start);
  const count = following.filter(({ name }) => name.startsWith(start)).length;
  const named = (name: string) => {
    const edge = name === "" ? undefined : edgeOf(reader, directory, name);
    const status = edge && inodeStatus(reader, edge.child);
    return status === undefined ? [] : [{ name, status }];
  };
  const entries = named(start);
  if (count <= maxEntries) {
    const page = await listDirectory(reader, directory, { after: start, limit: count });
    entries.push(...page.entries.filter(({ name }) => name.startsWith(start)));
    return { entries, prefixes: [] };
  }
  // Skip what all names have in common, such as `part-000`.
  for (let prefix = start; ;) {
    const prefixes = await continuationsOf(reader, directory, prefix);
    if (prefixes.length !== 1) return { entries, prefixes };
    prefix = prefixes[0]!;
    entries.push(...named(prefix));
  }
}

/** Returns the beginnings of names that are one byte longer than `prefix`. */
async function continuationsOf(reader: StateReader, directory: InodeId, prefix: string) {
  const found: string[] = [];
  for (let after = prefix; ; after = found.at(-1)! + afterAll) {
    const [next] = await namesBelow(reader, directory, 1, after);
    if (next?.name.startsWith(prefix) !== true) return found;
    found.push(next.name.slice(0, prefix.length + 1));
  }
}

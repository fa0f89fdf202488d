/**
 * Lists an HDFS directory in byte order. The namenode compares names as signed bytes, so "é" comes
 * before "a" there, and a page cannot simply start at the previous page's last name. The scan
 * starts at the beginning instead, and skips the ranges that come too early in both orders.
 */
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import { latin1Of, textOf } from "../paths.ts";

/** Returns the entries that follow a name in the namenode's order, and the number remaining. */
type ListBatch<Status> = (
  after: string,
) => Promise<{ readonly statuses: readonly Status[]; readonly left: number }>;

/** Returns the first `count` visible entries that follow `after` (latin1) in byte order. */
export async function entriesAfter<Status extends { readonly pathSuffix: string }>(
  listBatch: ListBatch<Status>,
  after: string,
  count: number,
): Promise<Status[]> {
  let found: { readonly name: string; readonly status: Status }[] = [];
  for (let from = ""; ; ) {
    const { statuses, left } = await listBatch(textOf(from));
    const batch = statuses.map((status) => ({ name: latin1Of(status.pathSuffix), status }));
    const wanted = batch.filter(({ name }) => name > after && !name.startsWith(temporaryPrefix));
    found = [...found, ...wanted].sort((a, b) => (a.name < b.name ? -1 : 1)).slice(0, count);
    const last = batch.at(-1)?.name;
    if (last === undefined || left === 0) break;
    // All remaining names are greater than the ASCII prefix of the last one.
    if (found.length === count && found.at(-1)!.name <= asciiPrefix(last)) break;
    from = skipTowards(last, asciiPrefix(after));
  }
  return found.map(({ status }) => status);
}

/** Returns the shortest prefix of `target` that exceeds `name` in one byte, or else `name`. */
function skipTowards(name: string, target: string): string {
  let i = 0;
  while (i < name.length && name[i] === target[i]) i++;
  return name.charCodeAt(i) < target.charCodeAt(i) ? target.slice(0, i + 1) : name;
}

function asciiPrefix(name: string): string {
  return name.replace(/[\x80-\xff].*/s, "");
}

/**
 * Lists an HDFS directory in byte order. The namenode compares names as signed bytes, so "é" comes
 * before "a" there, and a page cannot simply start at the previous page's last name. Each scan
 * therefore starts at the beginning of the directory, and jumps over ranges of names that precede
 * the requested page in both the signed and the unsigned order.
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
  for (let from = ""; ;) {
    const { statuses, left } = await listBatch(textOf(from));
    const batch = statuses.map((status) => ({ name: latin1Of(status.pathSuffix), status }));
    const wanted = batch.filter(({ name }) => name > after && !name.startsWith(temporaryPrefix));
    found = [...found, ...wanted].sort((a, b) => (a.name < b.name ? -1 : 1)).slice(0, count);
    const last = batch.at(-1)?.name;
    if (last === undefined || left === 0) break;
    // Stop once the page is full and no unread name can belong in it. In byte order, every unread
    // name sorts after the leading ASCII characters of `last`.
    if (found.length === count && found.at(-1)!.name <= asciiPrefix(last)) break;
    from = skipTowards(last, asciiPrefix(after));
  }
  return found.map(({ status }) => status);
}

/**
 * Returns where the scan can continue after `name` without missing a name that follows `target`. If
 * `target` has the higher byte where the two first differ, that is `target` up to and including
 * this byte. Otherwise it is `name`.
 */
function skipTowards(name: string, target: string): string {
  let i = 0;
  while (i < name.length && name[i] === target[i]) i++;
  return name.charCodeAt(i) < target.charCodeAt(i) ? target.slice(0, i + 1) : name;
}

function asciiPrefix(name: string): string {
  return name.replace(/[\x80-\xff].*/s, "");
}

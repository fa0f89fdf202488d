/**
 * Prints listings of any length.
 *
 * Invariant: at most one batch of items is in memory, and the next is not requested until the
 * reader of the output has taken the last.
 */
import { quoteName } from "../../lib/printable.ts";
import { type Cell, Columns, jsonText, type Output } from "./output.ts";

type Items<T> = AsyncIterable<T> | Iterable<T>;

const batchSize = 1000;
/** How long the start of a batch waits for a slow source. */
const maxDelayMs = 200;

export interface TableFormat<T> {
  readonly headings: readonly string[];
  /** The heading of a column that a short table omits if it has only "-" there. */
  readonly optional?: string;
  /** The text that replaces a table without rows. */
  readonly empty?: string;
  rows(item: T): Items<readonly Cell[]>;
  /** Returns an item's value for --json. Default: the item. */
  json?(item: T): unknown;
}

/** Prints items as a table, or with --json as one array. */
export function printTable<T>(output: Output, items: Items<T>, format: TableFormat<T>) {
  const jsonOf = (item: T) => [jsonText(format.json ? format.json(item) : item)];
  return printParts(output, output.json ? jsonArray(items, jsonOf) : tableParts(items, format));
}

/** Prints a line for each item. */
export function printLines<T>(output: Output, items: Items<T>, lineOf: (item: T) => string) {
  return printParts(
    output,
    (async function* () {
      for await (const item of items) yield `${lineOf(item)}\n`;
    })(),
  );
}

/** Returns a name for a listing of names. Like ls(1), gives a pipe or a file the exact name. */
export function listedName({ isTerminal }: Output, name: string): string {
  return isTerminal ? quoteName(name) : name;
}

/**
 * Yields a JSON array in parts. It yields nothing before the first item has arrived, so that an
 * early error leaves no output.
 * @param partsOf Returns an item's JSON text.
 * @param gap White space around the items.
 */
export async function* jsonArray<T>(
  items: Items<T>,
  partsOf: (item: T) => Iterable<string>,
  gap = "",
): AsyncGenerator<string> {
  let isEmpty = true;
  for await (const item of items) {
    let start = `${isEmpty ? "[" : ","}${gap}`;
    for (const part of partsOf(item)) {
      yield start + part;
      start = "";
    }
    isEmpty = false;
  }
  yield isEmpty ? "[]\n" : `${gap}]\n`;
}

/** Writes the parts of a text in batches. If the source fails, the parts before that are written. */
export async function printParts(output: Output, parts: AsyncIterable<string>): Promise<void> {
  const pending: string[] = [];
  let pendingLength = 0;
  let timer: NodeJS.Timeout | undefined;
  let written = Promise.resolve();
  const flush = () => {
    clearTimeout(timer);
    [timer, pendingLength] = [undefined, 0];
    if (pending.length > 0) written = output.send(pending.splice(0).join(""));
  };
  try {
    for await (const part of parts) {
      pending.push(part);
      pendingLength += part.length;
      timer ??= setTimeout(flush, maxDelayMs);
      if (pendingLength >= 65_536) flush();
      await written;
    }
  } finally {
    flush();
  }
  await written;
}

/** The first batch decides the columns. A longer cell in a later batch widens its column. */
async function* tableParts<T>(items: Items<T>, format: TableFormat<T>): AsyncGenerator<string> {
  const { headings, optional, empty } = format;
  const columns = new Columns(headings);
  let batch: (readonly Cell[])[] = [];
  let isShort = true;
  for await (const item of items) {
    for await (const row of format.rows(item)) {
      if (batch.push(row) < batchSize) continue;
      yield columns.format(batch);
      [batch, isShort] = [[], false];
    }
  }
  const at = optional === undefined ? -1 : headings.indexOf(optional);
  if (isShort && batch.length === 0 && empty !== undefined) yield `${empty}\n`;
  else if (isShort && at >= 0 && batch.every((row) => row[at] === "-"))
    yield new Columns(headings.toSpliced(at, 1)).format(batch.map((row) => row.toSpliced(at, 1)));
  else yield columns.format(batch);
}

/** Formats CLI output as tables, readable numbers or JSON. */
import { bytesText } from "../../lib/bytes-text.ts";
import { printable, printableJson, printableLayout, quoteName } from "../../lib/printable.ts";

export interface Output {
  readonly json: boolean;
  readonly isTerminal: boolean;
  /** Whether to use ANSI colours. */
  readonly colour: boolean;
  /** Writes text as it is, so the caller must have escaped other people's text. */
  write(text: string): void;
  /** Like `write`, but waits while the reader is behind. */
  send(text: string): Promise<void>;
}

/** Creates an `Output` that writes to a stream. */
export function outputTo(
  stream: { write(text: string, done?: () => void): unknown; isTTY?: boolean },
  options: { json: boolean; environment: Readonly<Record<string, string | undefined>> },
): Output {
  const isTerminal = stream.isTTY === true;
  return {
    json: options.json,
    isTerminal,
    colour: isTerminal && (options.environment["NO_COLOR"] ?? "") === "",
    write: (text) => void stream.write(text),
    send: (text) =>
      new Promise((resolve) => {
        if (stream.write(text, () => resolve()) !== false) resolve();
      }),
  };
}

/**
 * Prints a result as one line of JSON with --json, otherwise formatted by `text`. No escape sequence
 * gets through. Line feeds in a string do, so `text` must put other people's text into a `table`, a
 * `sheet` or an array of lines.
 */
export function printResult<T>(
  output: Output,
  value: T,
  text: (value: T) => string | readonly string[],
): void {
  if (output.json) output.write(`${jsonText(value)}\n`);
  else {
    const given = text(value);
    const shown = typeof given === "string" ? printableLayout(given) : linesText(given);
    output.write(shown === "" || shown.endsWith("\n") ? shown : `${shown}\n`);
  }
}

export function jsonText(value: unknown): string {
  return printableJson(JSON.stringify(value ?? null));
}

/** Formats each string as exactly one line. */
export function linesText(lines: readonly string[]): string {
  return lines.map((line) => `${printable(line)}\n`).join("");
}

export type Cell = string | number;

/** Formats rows under headings. Numeric columns are right-aligned. */
export function table(headings: readonly string[], rows: readonly (readonly Cell[])[]): string {
  return new Columns(headings).format(rows);
}

/** Lays out a table that may arrive in batches. Cells are quoted, so that each row is one line. */
export class Columns {
  readonly #headings: readonly string[];
  readonly #widths: number[];
  /** Which columns are right-aligned. Undefined until the first batch. */
  #numeric: readonly boolean[] | undefined;

  constructor(headings: readonly string[]) {
    this.#headings = headings;
    this.#widths = headings.map(() => 0);
  }

  /** Returns the lines of a batch, after the headings if it is the first. */
  format(rows: readonly (readonly Cell[])[]): string {
    const widths = this.#widths;
    const all = this.#numeric === undefined ? [this.#headings, ...rows] : rows;
    const numeric = (this.#numeric ??= widths.map(
      (_, column) =>
        typeof rows[0]?.[column] === "number" &&
        rows.every((row) => typeof row[column] === "number" || row[column] === ""),
    ));
    const cells = all.map((row) => row.map((cell) => quoteName(String(cell))));
    for (const row of cells) {
      for (const [column, cell] of row.entries())
        widths[column] = Math.max(widths[column]!, widthOf(cell));
    }
    const padded = (cell: string, column: number) => {
      const padding = " ".repeat(widths[column]! - widthOf(cell));
      return numeric[column] ? padding + cell : cell + padding;
    };
    return cells.map((row) => `${row.map(padded).join("  ").trimEnd()}\n`).join("");
  }
}

/** Returns the text's width for column alignment, counted in code points. */
function widthOf(text: string): number {
  return /[\ud800-\udbff]/.test(text) ? Array.from(text).length : text.length;
}

/** Formats aligned `name  value` lines, omitting undefined values. */
export function sheet(fields: readonly (readonly [string, string | number | undefined])[]): string {
  const shown = fields.filter(([, value]) => value !== undefined);
  const width = shown.reduce((most, [name]) => Math.max(most, name.length), 0);
  return shown
    .map(([name, value]) => `${name.padEnd(width)}  ${quoteName(String(value))}\n`)
    .join("");
}

/** Formats a throughput: `412 MB/s`. */
export function rateText(byteCount: number, durationMs: number): string {
  return `${bytesText((byteCount / Math.max(durationMs, 0.001)) * 1000)}/s`;
}

/** Formats an integer with thousands separators: `4,367`. */
export function countText(count: number): string {
  return String(count).replace(/\B(?=(\d{3})+$)/g, ",");
}

/** Formats a count and its noun: `1 file`, `4,367 files`. */
export function countOf(count: number, one: string, many = `${one}s`): string {
  return `${countText(count)} ${count === 1 ? one : many}`;
}

const colours = { green: 32, red: 31, yellow: 33, dim: 2, bold: 1 } as const;

export function paint(output: Output, colour: keyof typeof colours, text: string): string {
  return output.colour ? `\u001b[${colours[colour]}m${text}\u001b[0m` : text;
}

/** Joins the non-empty strings among `parts`, so that a part can be `condition && text`. */
export function joinParts(
  parts: readonly (string | false | undefined)[],
  separator = ", ",
): string {
  return parts.filter(Boolean).join(separator);
}

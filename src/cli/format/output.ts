/** Formats CLI output as tables, readable numbers or JSON. */
import { bytesText } from "../../lib/bytes-text.ts";

export interface Output {
  readonly json: boolean;
  /** Whether to use ANSI colours. */
  readonly colour: boolean;
  write(text: string): void;
}

/** Creates an `Output` that writes to a stream. */
export function outputTo(
  stream: { write(text: string): unknown; isTTY?: boolean },
  options: { json: boolean; environment: Readonly<Record<string, string | undefined>> },
): Output {
  return {
    json: options.json,
    colour: stream.isTTY === true && (options.environment["NO_COLOR"] ?? "") === "",
    write: (text) => void stream.write(text),
  };
}

/** Prints a result as one line of JSON with --json, otherwise formatted by `text`. */
export function printResult<T>(output: Output, value: T, text: (value: T) => string): void {
  if (output.json) output.write(`${JSON.stringify(value)}\n`);
  else {
    const shown = text(value);
    output.write(shown === "" || shown.endsWith("\n") ? shown : `${shown}\n`);
  }
}

/** Formats rows under headings. Numeric columns are right-aligned. */
export function table(
  headings: readonly string[],
  rows: readonly (readonly (string | number)[])[],
): string {
  const cells = rows.map((row) => row.map(String));
  const widths = headings.map((heading, column) =>
    Math.max(heading.length, ...cells.map((row) => widthOf(row[column] ?? ""))),
  );
  const numeric = headings.map(
    (_, column) => rows.length > 0 && rows.every((row) => typeof row[column] === "number"),
  );
  const line = (row: readonly string[]) =>
    row
      .map((cell, column) => {
        const padding = " ".repeat(widths[column]! - widthOf(cell));
        return numeric[column] ? padding + cell : cell + padding;
      })
      .join("  ")
      .trimEnd();
  return `${[headings, ...cells].map(line).join("\n")}\n`;
}

/** Returns the text's width for column alignment, counted in code points. */
function widthOf(text: string): number {
  return Array.from(text).length;
}

/** Formats aligned `name  value` lines, omitting undefined values. */
export function sheet(fields: readonly (readonly [string, string | number | undefined])[]): string {
  const shown = fields.filter(([, value]) => value !== undefined);
  const width = Math.max(0, ...shown.map(([name]) => name.length));
  return shown.map(([name, value]) => `${name.padEnd(width)}  ${String(value)}\n`).join("");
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

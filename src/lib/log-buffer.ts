/** Keeps the most recent log lines of a process in bounded memory. */
import { randomBytes } from "node:crypto";

export const logLevels = ["debug", "info", "warn", "error"] as const;
export type LogLevel = (typeof logLevels)[number];

const maxLines = 2000;
const maxTotalLength = 1024 ** 2;
const maxLineLength = 16 * 1024;
const shortenedMessageLength = 1024;

export class LogBuffer {
  /** A random id included in every cursor, to recognize cursors from before a process restart. */
  readonly #run = randomBytes(4).toString("hex");
  readonly #lines: string[] = [];
  #evicted = 0;
  #totalLength = 0;

  /** Adds a JSON log line. An oversized line is cut down to its level, time and message prefix. */
  add(line: string): void {
    const kept = line.length > maxLineLength ? shortened(line) : line;
    this.#lines.push(kept);
    this.#totalLength += kept.length;
    while (this.#lines.length > maxLines || this.#totalLength > maxTotalLength) {
      this.#totalLength -= this.#lines.shift()!.length;
      this.#evicted++;
    }
  }

  /**
   * Returns up to `limit` lines after the cursor `after`, or the newest lines if there is no
   * cursor. A cursor from before a process restart reads from the start. `dropped` is the number of
   * lines after the cursor that have already been discarded.
   */
  read(
    after: string | undefined,
    limit: number,
  ): { lines: string[]; cursor: string; dropped: number } {
    const end = this.#evicted + this.#lines.length;
    const wanted =
      after === undefined
        ? Math.max(this.#evicted, end - limit)
        : Math.min(end, this.#positionOf(after));
    const from = Math.max(wanted, this.#evicted);
    const lines = this.#lines.slice(from - this.#evicted, from - this.#evicted + limit);
    return { lines, cursor: `${this.#run}-${from + lines.length}`, dropped: from - wanted };
  }

  #positionOf(cursor: string): number {
    const [, run, position] = /^(\w+)-(\d+)$/.exec(cursor) ?? [];
    return run === this.#run ? Number(position) : 0;
  }
}

function shortened(line: string): string {
  const { level, time, msg } = JSON.parse(line) as Record<string, unknown>;
  const start = String(msg).slice(0, shortenedMessageLength);
  return JSON.stringify({ level, time, msg: start, truncated: true });
}

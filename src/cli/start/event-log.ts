/**
 * Logs the events of a local cluster, such as a process exit, to a file. Also prints them to the
 * terminal, except during the --tour demonstration.
 */
import { appendFileSync } from "node:fs";
import { type Output, paint, jsonText } from "../format/output.ts";
import { type Layout, logOf } from "../../lib/config/local-layout.ts";
import { RotatedLog, type Rotation } from "../../lib/logs/rotation.ts";
import { printable } from "../../lib/printable.ts";

export class EventLog {
  /** If true, events are written only to the file. */
  quiet = false;
  readonly #output: Output;
  readonly #early: string[] = [];
  #file: string | undefined;

  constructor(output: Output) {
    this.#output = output;
  }

  add(line: string): void {
    const stamped = `${new Date().toISOString()} ${printable(line)}\n`;
    if (this.#file === undefined) this.#early.push(stamped);
    else this.#append(stamped);
    if (this.quiet) return;
    if (this.#output.json) this.#output.write(`${jsonText({ event: line })}\n`);
    else this.#output.write(paint(this.#output, "dim", `· ${printable(line)}\n`));
  }

  /** Starts logging to `supervisor.log`, beginning with the events buffered so far. */
  writeTo(layout: Pick<Layout, "logs">, rotation: Rotation): void {
    this.#file = logOf(layout, "supervisor");
    new RotatedLog(this.#file, rotation).start();
    for (const line of this.#early) this.#append(line);
  }

  #append(line: string): void {
    try {
      appendFileSync(this.#file!, line);
    } catch {
      // A full disk or a removed directory must not end the supervisor.
    }
  }
}

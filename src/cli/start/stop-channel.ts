/**
 * Carries messages between `weir stop` and the supervisor (the `weir start` process), as JSON lines
 * appended to one file. The supervisor unlinks the file before it exits, but `weir stop` keeps it
 * open and can still read the final messages.
 */
import { appendFileSync, closeSync, openSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import type { Layout } from "../../lib/config/local-layout.ts";
import type { ShutdownReport, ShutdownStep } from "./shutdown.ts";

export interface StopMessage {
  /** The write-back timeout, sent by `weir stop`. */
  readonly timeoutMs?: number | undefined;
  /** The shutdown step in progress, sent by the `weir start` process. */
  readonly progress?: ShutdownStep;
  readonly report?: ShutdownReport;
}

/** One end of the channel. I/O errors are ignored, so that a full disk cannot prevent a stop. */
export class StopChannel {
  readonly #path: string;
  #descriptor: number | undefined;
  #partialLine = "";

  constructor(layout: Layout) {
    this.#path = pathOf(layout);
    quietly(() => (this.#descriptor = openSync(this.#path, "a+", 0o600)));
  }

  /** Deletes the channel's file, so that the next shutdown does not read old messages. */
  static remove(layout: Layout): void {
    rmSync(pathOf(layout), { force: true });
  }

  send(message: StopMessage): void {
    quietly(() => appendFileSync(this.#path, `${JSON.stringify(message)}\n`));
  }

  /** Returns the messages since the last call. */
  receive(): StopMessage[] {
    const text = quietly(() => readFileSync(this.#descriptor!, "utf8")) ?? "";
    const lines = (this.#partialLine + text).split("\n");
    this.#partialLine = lines.pop()!;
    return lines.flatMap((line) => quietly(() => JSON.parse(line) as StopMessage) ?? []);
  }

  close(): void {
    if (this.#descriptor !== undefined) closeSync(this.#descriptor);
  }
}

function pathOf(layout: Layout): string {
  return join(layout.run, "stop.jsonl");
}

function quietly<T>(action: () => T): T | undefined {
  try {
    return action();
  } catch {
    return undefined;
  }
}

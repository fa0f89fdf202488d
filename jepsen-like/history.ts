/**
 * The history of client operations, stored one per line. Times come from CLOCK_MONOTONIC, so they
 * are comparable across processes.
 */
import { createWriteStream } from "node:fs";
import { pipeline } from "node:stream/promises";

export interface Timed {
  readonly client: number;
  readonly calledNs: bigint;
  readonly returnedNs: bigint;
}

export interface Operation<Input = unknown, Output = unknown> extends Timed {
  readonly input: Input;
  readonly result: Result<Output>;
}

export type Result<Output> =
  /**
   * `position` is a write's log position. For a read it is (applied index + 1) × 1,024 − 1, which
   * follows every write in that entry.
   */
  { readonly kind: "ok"; readonly output: Output; readonly position: number } | Failure;

export type Failure =
  /** Certainly without effect. */
  | { readonly kind: "failed"; readonly code: string }
  /** May have taken effect, then or later. */
  | { readonly kind: "unknown"; readonly code: string };

/** A result that no correct system could have returned. */
export interface Violation<Of extends Timed = Operation> {
  readonly explanation: string;
  /** The offending operation, followed by those that it contradicts. */
  readonly operations: readonly Of[];
}

/** Formats the explanation, followed by one line per operation. */
export function linesOf({ explanation, operations }: Violation<Timed>): string[] {
  return [explanation, ...operations.map((operation) => `  ${encodeLine(operation)}`)];
}

/** Encodes a value as one line of a history or similar file. */
export function encodeLine(value: object): string {
  return JSON.stringify(value, (_key, each: unknown) =>
    typeof each === "bigint" ? String(each) : each,
  );
}

export async function writeLines(path: string, values: readonly object[]): Promise<void> {
  // A long history exceeds the maximum string length.
  const lines = function* () {
    for (const value of values) yield `${encodeLine(value)}\n`;
  };
  await pipeline(lines, createWriteStream(path));
}

/** Decodes an operation, including its workload-specific fields. */
export function decodeOperation(line: string): Timed {
  const raw = JSON.parse(line) as {
    readonly client: number;
    readonly calledNs: string;
    readonly returnedNs: string;
  };
  return { ...raw, calledNs: BigInt(raw.calledNs), returnedNs: BigInt(raw.returnedNs) };
}

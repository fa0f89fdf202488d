/**
 * Files that recorded jobs make of each other. Each has the lines of the file that it is made of, and one of its own: so what it
 * must have is known, whoever makes it, and however often it was lost.
 */
import type { Operation, Violation } from "../history.ts";

/** `lines`: all that the file must have. */
export type LineageInput =
  | { readonly kind: "record"; readonly path: string; readonly lines: readonly string[] }
  | { readonly kind: "read"; readonly path: string; readonly lines: readonly string[] };

export type LineageOutput =
  | { readonly kind: "done" }
  | { readonly kind: "lines"; readonly lines: readonly string[]; readonly version: number };

type Op = Operation<LineageInput, LineageOutput>;

/** The client that reads all when nothing is broken any more: it must be answered. */
export const lastReader = -1;

export function checkRebuilt(history: readonly Op[]): Violation<Op>[] {
  // What is made again is the same file for who has it open: it is committed once.
  const versions = new Map<string, number>();
  return history.flatMap((operation) => {
    const { input, result, client } = operation;
    if (input.kind !== "read") return [];
    const validationError = (explanation: string) => ({
      ...{ explanation: `${input.path} ${explanation}`, operations: [operation] },
    });
    if (result.kind !== "ok") {
      if (client === lastReader) return validationError(`is not made again: ${result.code}`);
      return result.code === "NotFound" ? validationError("is gone, though it was recorded") : [];
    }
    if (result.output.kind !== "lines") return [];
    const { lines, version } = result.output;
    if (lines.join("\n") !== input.lines.join("\n")) {
      return validationError(`has "${lines.join()}", wanted "${input.lines.join()}"`);
    }
    const known = versions.get(input.path) ?? version;
    versions.set(input.path, known);
    return version === known
      ? []
      : validationError(`is version ${version}, and was ${known}: it was committed again`);
  });
}

/**
 * Checks files produced by recorded jobs. Each job copies its input and adds a line, so the
 * expected content is known however often the file is recomputed.
 */
import type { Operation, Violation } from "../history.ts";

/** `lines` is the file's expected content. */
export type LineageInput =
  | { readonly kind: "record"; readonly path: string; readonly lines: readonly string[] }
  | { readonly kind: "read"; readonly path: string; readonly lines: readonly string[] };

export type LineageOutput =
  | { readonly kind: "done" }
  | { readonly kind: "lines"; readonly lines: readonly string[]; readonly version: number };

type Op = Operation<LineageInput, LineageOutput>;

/** The client that reads all files after healing. Its reads must succeed. */
export const lastReader = -1;

export function checkRebuilt(history: readonly Op[]): Violation<Op>[] {
  // Recomputation must preserve the version, so that open handles stay valid.
  const versions = new Map<string, number>();
  return history.flatMap((operation) => {
    const { input, result, client } = operation;
    if (input.kind !== "read") return [];
    const validationError = (explanation: string) => ({
      explanation: `${input.path} ${explanation}`,
      operations: [operation],
    });
    if (result.kind !== "ok") {
      if (client === lastReader) return validationError(`was not recomputed: ${result.code}`);
      return result.code === "NotFound" ? validationError("is gone, though it was recorded") : [];
    }
    if (result.output.kind !== "lines") return [];
    const { lines, version } = result.output;
    if (lines.join("\n") !== input.lines.join("\n")) {
      return validationError(`has "${lines.join()}", expected "${input.lines.join()}"`);
    }
    const known = versions.get(input.path) ?? version;
    versions.set(input.path, known);
    return version === known
      ? []
      : validationError(`is version ${version}, and was ${known}: it was committed again`);
  });
}

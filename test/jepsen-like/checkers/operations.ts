/** Shorthand for operations in hand-written histories. */
import type { Operation } from "../../../jepsen-like/history.ts";

/**
 * Builds an operation over `[called, returned]`. A string output is an error code; a leading `?`
 * marks an unknown outcome.
 */
export function operation<Input, Output extends object>(
  client: number,
  [called, returned]: readonly [number, number],
  input: Input,
  output: Output | string,
  position = 0,
): Operation<Input, Output> {
  const when = { client, calledNs: BigInt(called), returnedNs: BigInt(returned) };
  if (typeof output !== "string")
    return { ...when, input, result: { kind: "ok", output, position } };
  const isUnknown = output.startsWith("?");
  return { ...when, input, result: { kind: isUnknown ? "unknown" : "failed", code: output } };
}

/** Applies a command to several operands and, like POSIX tools, continues after a failure. */
import { hasCode } from "../lib/errors.ts";
import { attempt, type OperationName } from "./attempt.ts";
import type { CliContext } from "./context.ts";
import { showMessage } from "./paths.ts";

/**
 * Calls `use` on each item in order and returns the results. Prints every failure except the last
 * to stderr. Stops early if the cluster is unreachable or the command is cancelled.
 * @throws WeirError the last failure, which determines the exit status
 */
export async function eachInTurn<T, R>(
  { stderr }: Pick<CliContext, "stderr">,
  items: readonly T[],
  operation: (item: T) => OperationName,
  use: (item: T) => Promise<R>,
): Promise<R[]> {
  const done: R[] = [];
  let failure: Error | undefined;
  for (const item of items) {
    try {
      done.push(await attempt(operation(item), () => use(item)));
    } catch (thrown) {
      if (failure !== undefined) stderr.write(`${showMessage(failure.message)}\n`);
      failure = thrown as Error;
      if (hasCode(thrown, "Unavailable", "DeadlineExceeded", "Cancelled", "NotLeader")) break;
    }
  }
  if (failure !== undefined) throw failure;
  return done;
}

/** The same done to several things, as POSIX's tools do it: what fails is told, and the others are done all the same. */
import { hasCode } from "../lib/errors.ts";
import { attempt, type OperationName } from "./attempt.ts";
import type { CliContext } from "./context.ts";
import { showMessage } from "./paths.ts";

/**
 * What `use` makes of each item, one after the other. Failures are written to standard error as they come, but for the last
 * one: that ends the command, with its exit status. Without a cluster that answers there is nothing to go on with.
 * @throws WeirError the last failure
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

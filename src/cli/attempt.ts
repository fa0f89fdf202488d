/**
 * Rewrites errors to name the paths that the user typed (`Cannot create "/a/dir": …`) instead of
 * the inodes and path components that clients and masters report.
 *
 * Paths in messages are latin1 strings (one character per byte), including those added here.
 */
import type { WeirClient } from "../client/client.ts";
import { hasCode, partsOf, toWeirError, undefinedOn, WeirError } from "../lib/errors.ts";
import { type CliContext, type CommonOptions, withClient } from "./context.ts";
import type { Output } from "./format/output.ts";
import { lastPart } from "./paths.ts";
import { fromText } from "../client/path-names.ts";
import { printLive } from "./progress/progress.ts";
import { errorText } from "./format/error-text.ts";
import { atPath, withoutInodes } from "../lib/error-paths.ts";

/** Names an operation in error messages: `create "/a"` or `rename "/a" to "/b"`. */
export type OperationName =
  | readonly [verb: string, operand: string]
  | readonly [verb: string, operand: string, preposition: string, target: string];

/** Runs `use`. If it fails, rethrows the error with a prefix such as `Cannot create "/a": `. */
export async function attempt<T>(operation: OperationName, use: () => Promise<T>): Promise<T> {
  try {
    return await use();
  } catch (error) {
    throw operationError(operation, error);
  }
}

/** Like `withClient`, but errors name the operation and the paths that the user typed. */
export function withPaths<T>(
  context: CliContext,
  options: CommonOptions,
  operation: OperationName,
  use: (client: WeirClient, output: Output) => Promise<T>,
): Promise<T> {
  return withClient(context, options, (client, output) =>
    attempt(operation, () => use(client, output)),
  );
}

/** Builds the error that `attempt` throws. Exported for tests. */
export function operationError(operation: OperationName, thrown: unknown): WeirError {
  const [verb, operand, preposition, target] = operation;
  const subjects = (target === undefined ? [operand] : [operand, target]).map(fromText);
  const prefix = `Cannot ${verb} "${subjects.join(`" ${preposition ?? ""} "`)}"`;
  const error = toWeirError(thrown, prefix);
  if (error.message.startsWith(`${prefix}: `)) return atPath(error);
  const { code, outcome } = error;
  const reason = withoutInodes(reasonOf(error.message, subjects));
  return new WeirError(code, `${prefix}: ${reason}`, {
    cause: error,
    outcome,
  });
}

/** Strips the message's own `Cannot …:` prefix if it only repeats the user's operation. */
function reasonOf(message: string, subjects: readonly string[]): string {
  const { operation, reason } = partsOf(message);
  if (operation === undefined) return lowerFirst(message);
  const names = [...operation.matchAll(/"([^"]*)"/g)].map(([, name]) => name!);
  const known = subjects.flatMap((each) => [each, each.replace(/\/+$/, ""), lastPart(each)]);
  const otherName = names.find((name) => !known.includes(name));
  // The message can also refer to the user's operand without quotes: by inode number, or because
  // the operand is itself a numeric id.
  const isSame =
    /\binode \d/.test(operation) || operation.split(" ").some((word) => subjects.includes(word));
  if (otherName === undefined && (names.length > 0 || isSame)) return reason;
  if (/\b(inode|directory) \d/.test(operation) && otherName !== undefined) {
    return reason.includes(`"${otherName}"`) ? reason : `at "${otherName}": ${reason}`;
  }
  return lowerFirst(message);
}

function lowerFirst(message: string): string {
  return message.charAt(0).toLowerCase() + message.slice(1);
}

/**
 * Calls `use` on each item in order and, like POSIX tools, continues after a failure. Prints every
 * failure except the last. Stops early if the cluster is unreachable or the command is cancelled.
 * @throws WeirError the last failure, which determines the exit status
 */
export async function forEachOperand<T, R>(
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
      if (failure !== undefined) printLive(stderr, `${errorText(failure)}\n`);
      failure = thrown as Error;
      if (hasCode(thrown, "Unavailable", "DeadlineExceeded", "Cancelled", "NotLeader")) break;
    }
  }
  if (failure !== undefined) throw failure;
  return done;
}

/** A rejection handler that turns "no such path" into undefined and rethrows other errors. */
export const ignoreMissing = undefinedOn("NotFound", "NotDirectory");

/**
 * Rewrites errors to name the paths that the user typed (`Cannot create "/a/dir": …`) instead of
 * the inodes and path components that clients and masters report.
 *
 * Paths in messages are latin1 strings (one character per byte), including those added here.
 */
import type { WeirClient } from "../client/client.ts";
import { partsOf, toWeirError, WeirError } from "../lib/errors.ts";
import { type CliContext, type CommonOptions, withClient } from "./context.ts";
import type { Output } from "./output.ts";
import { lastPart } from "./paths.ts";

/** Names an operation in error messages: `create "/a"` or `rename "/a" to "/b"`. */
export interface OperationName {
  readonly verb: string;
  /** One or two operands, as the user typed them. */
  readonly subjects: readonly string[];
  /** The word between two operands; "and" by default. */
  readonly preposition?: string;
}

/** Runs `use` and prefixes any error with the operation, keeping its code and outcome. */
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
  const subjects = operation.subjects.map((each) => Buffer.from(each, "utf8").toString("latin1"));
  const prefix = `Cannot ${operation.verb} ${subjects.map((each) => `"${each}"`).join(` ${operation.preposition ?? "and"} `)}`;
  const error = toWeirError(thrown, prefix);
  if (error.message.startsWith(`${prefix}: `)) return error;
  const { code, outcome } = error;
  return new WeirError(code, `${prefix}: ${reasonOf(error.message, subjects)}`, {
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
  // An operand that is a numeric id appears in the message without quotes.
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

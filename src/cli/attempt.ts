/**
 * Failures in the words of who typed the command: `Cannot make "/a/dir": …`, with the path as it was given, where a
 * client or a master speaks of inodes and of the names it looked up on the way.
 *
 * Messages hold names of the namespace as latin1 (one character per byte), and so does what is added here.
 */
import type { WeirClient } from "../client/client.ts";
import { partsOf, toWeirError, WeirError } from "../lib/errors.ts";
import { type CliContext, type CommonOptions, withClient } from "./context.ts";
import type { Output } from "./output.ts";
import { lastPart } from "./paths.ts";

/** What is being done: `make "/a"`, or with two subjects `rename "/a" to "/b"`. */
export interface OperationName {
  readonly verb: string;
  /** One or two, as they were typed. */
  readonly subjects: readonly string[];
  /** Between the two. */
  readonly preposition?: string;
}

/**
 * Runs `use`; what it throws begins with what was being done, and keeps its code and outcome.
 * @throws WeirError whatever `use` throws, the original as its cause
 */
export async function attempt<T>(operation: OperationName, use: () => Promise<T>): Promise<T> {
  try {
    return await use();
  } catch (error) {
    throw inWordsOf(operation, error);
  }
}

/** As `withClient`, with failures in the words of the command. */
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

/** Exported for its test: the failure as `attempt` throws it. */
export function inWordsOf(operation: OperationName, thrown: unknown): WeirError {
  const subjects = operation.subjects.map((each) => Buffer.from(each, "utf8").toString("latin1"));
  const what = `Cannot ${operation.verb} ${subjects.map((each) => `"${each}"`).join(` ${operation.preposition ?? "and"} `)}`;
  const error = toWeirError(thrown, what);
  if (error.message.startsWith(`${what}: `)) return error;
  const { code, outcome } = error;
  return new WeirError(code, `${what}: ${reasonOf(error.message, subjects)}`, {
    cause: error,
    outcome,
  });
}

/** The message without its own head, where that only says the same in worse words. */
function reasonOf(message: string, subjects: readonly string[]): string {
  const { operation, reason } = partsOf(message);
  if (operation === undefined) return lowerFirst(message);
  const names = [...operation.matchAll(/"([^"]*)"/g)].map(([, name]) => name!);
  const known = subjects.flatMap((each) => [each, each.replace(/\/+$/, ""), lastPart(each)]);
  const stranger = names.find((name) => !known.includes(name));
  // What has a number was typed as that number.
  const isSame =
    /\binode \d/.test(operation) || operation.split(" ").some((word) => subjects.includes(word));
  if (stranger === undefined && (names.length > 0 || isSame)) return reason;
  if (/\b(inode|directory) \d/.test(operation) && stranger !== undefined) {
    return reason.includes(`"${stranger}"`) ? reason : `at "${stranger}": ${reason}`;
  }
  return lowerFirst(message);
}

function lowerFirst(message: string): string {
  return message.charAt(0).toLowerCase() + message.slice(1);
}

/**
 * Assertions of invariants. A server ends at the failed assertion itself, because a thrown error
 * could be caught, retried or sent to a client. See "Assertions" in docs/internals/reliability.md.
 */
import { AssertionError } from "node:assert";

type Handler = ((error: AssertionError) => void) | undefined;
let handler: Handler;

/** Sets the function that a failed assertion calls before it throws. Returns the previous one. */
export function setAssertionHandler(next: Handler): Handler {
  const previous = handler;
  handler = next;
  return previous;
}

/** Checks an invariant. `violation` says what has gone wrong if `condition` is false. */
export function assert(condition: boolean, violation: string): asserts condition {
  if (condition) return;
  const error = new AssertionError({ message: `assertion failed: ${violation}` });
  handler?.(error);
  throw error;
}

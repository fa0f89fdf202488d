/**
 * Operations of the "outside" workload. Every write adds a line that no other write has, so a lost
 * write is a line that no file contains at the end.
 *
 * Each client works in a new directory every few seconds. It has two files there: `shared`, which
 * the outside writer changes too, and `own`, which only that client writes.
 */
import type { Operation } from "../history.ts";

export interface OutsideInput {
  /** `replace` renames a temporary file over the name; `move` renames it to an unused name. */
  readonly kind: "append" | "overwrite" | "replace" | "remove" | "move" | "chmod";
  readonly directory: string;
  readonly name: "shared" | "own";
  readonly line: string;
}

/** `inWindow`: an outside write may have fallen between Weir's comparison and its action. */
export type OutsideOutput = { readonly kind: "done" | "refused" | "inWindow" };

export type OutsideOperation = Operation<OutsideInput, OutsideOutput>;

/** The client number of the outside writer. */
export const outsider = -1;

const roundNs = 3_000_000_000n;

/** Returns the directory in which a client works now, or worked some rounds ago. */
export function directoryOf(mount: string, client: number, roundsAgo = 0): string {
  return `${mount}/${client}-${Number(process.hrtime.bigint() / roundNs) - roundsAgo}`;
}

/**
 * Cluster problems: the conditions that need an operator, as `weir status` and the SDK list them.
 */
import {
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
  word,
} from "../../lib/codec/schema.ts";
import { mountId, workerId } from "./ids.ts";

/** The leader finds all but `noQuorum` and `deadMount`, which only a client can see. */
const problemKind = word(
  "noQuorum",
  "noWorkers",
  "lostWorker",
  "lostFiles",
  "unreachableUfs",
  "stuckWriteback",
  "conflicts",
  "failingSpill",
  "deadMount",
);

/** A problem lists at most this many of the paths that it affects. */
export const maxExamples = 5;

export const problem = struct({
  kind: problemKind,
  /** What is wrong. Every user may read it, so it names no file. */
  message: text,
  /** How to fix it. */
  hint: text,
  /** Number of affected files or operations; 1 for other kinds. */
  count: unsigned(),
  /** Some affected paths of the namespace. Empty unless the caller is a superuser. */
  examples: list(struct({ path: name, detail: text })),
  mountId: optional(mountId),
  worker: optional(workerId),
});
export type Problem = Infer<typeof problem>;

/** Builds a problem; by default it affects one thing and has no examples. */
export function newProblem(
  fields: Pick<Problem, "kind" | "message" | "hint"> & Partial<Problem>,
): Problem {
  const { count = 1, examples = [] } = fields;
  return { ...fields, count, examples, mountId: fields.mountId, worker: fields.worker };
}

/**
 * All clients use one object for a short "turn", then move on to a new one in another directory.
 * This keeps each history short enough for the search in linearizability.ts.
 */
import type { InodeId } from "../src/lib/ids.ts";
import { eventually } from "../test/support/eventually.ts";
import { type Operation, type Result, type Violation } from "./history.ts";
import { checkLinearizable, type Specification } from "./linearizability.ts";
import { type ClientOptions, directoryOf } from "./masters-workload.ts";

/** Identifies the object that an operation targets. */
export interface Placed {
  readonly directory: InodeId;
}

/** Default duration of a turn. */
const usualStayNs = 400_000_000n;
/** Turn duration for operations that need several requests or involve workers. */
export const longStayNs = 1_500_000_000n;
/** Number of preceding operations shown with a violation. */
const maxShown = 8;

export interface Turn {
  readonly directory: InodeId;
  /** Number of this client's earlier actions, across all turns. */
  readonly acts: number;
  /** Whether this is the client's first action in this turn. */
  readonly isNew: boolean;
}

/** Runs a client's actions until its deadline. */
export async function inTurns<Input, Output>(
  options: ClientOptions<Input, Output>,
  name: string,
  act: (turn: Turn) => Promise<void>,
  stayNs = usualStayNs,
): Promise<void> {
  let stay = 0n;
  let directory: InodeId | undefined;
  for (let acts = 0; options.isRunning(); acts++) {
    const present = process.hrtime.bigint() / stayNs;
    const isNew = directory === undefined || present !== stay;
    if (isNew) {
      stay = present;
      directory = await directoryOf(options, `${name}-${String(stay)}`);
    }
    if (directory !== undefined) await act({ directory, acts, isNew });
  }
}

/** Reads each object a final time, retrying until the read succeeds. */
export async function lookAtEach<Input extends Placed, Output>(
  history: readonly Operation<Input, Output>[],
  read: (directory: InodeId) => Promise<Result<Output>>,
): Promise<void> {
  for (const directory of new Set(history.map(({ input }) => input.directory))) {
    await eventually("a last look", async () => (await read(directory)).kind === "ok");
  }
}

/** Returns a violation for each object whose history is not linearizable. */
export function judgeTurns<State, Input extends Placed, Output>(
  specification: Specification<State, Input, Output>,
  history: readonly Operation<Input, Output>[],
): Violation[] {
  const objects = Map.groupBy(history, ({ input }) => input.directory);
  return judgeObjects(specification, [...objects.values()]);
}

/** Like `judgeTurns`, for a history that is already divided by object. */
export function judgeObjects<State, Input, Output>(
  specification: Specification<State, Input, Output>,
  objects: readonly (readonly Operation<Input, Output>[])[],
): Violation[] {
  return objects.flatMap((operations) => {
    const found = checkLinearizable(specification, operations);
    if (found === undefined) return [];
    const why =
      found.kind === "none"
        ? "no order explains the answers; the best attempt"
        : "there are too many orders to try all; the best of them";
    return {
      explanation: `linearizability: ${why} ends before the first of these, and has done the others`,
      operations: [found.operation, ...found.before.slice(-maxShown)],
    };
  });
}

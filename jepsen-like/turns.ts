/**
 * Objects that all clients use at the same time, each for a short while only: then they go on with the next one, in another
 * directory. So each object has a history that can be searched for an order that explains it (linearizability.ts).
 */
import type { InodeId } from "../src/lib/ids.ts";
import { eventually } from "../test/support/eventually.ts";
import { groupBy, type Operation, type Result, type Violation } from "./history.ts";
import { checkLinearizable, type Specification } from "./linearizability.ts";
import { type ClientOptions, directoryOf } from "./masters-workload.ts";

/** What an operation on one of the objects says besides. */
export interface Placed {
  readonly directory: InodeId;
}

/** For so long all clients are in one directory, unless told. */
const usualStayNs = 400_000_000n;
/** Where something takes several requests, or workers. */
export const longStayNs = 1_500_000_000n;
/** What came before an answer that cannot be: the last of it. */
const maxShown = 8;

export interface Turn {
  readonly directory: InodeId;
  /** Acts of this client before, in all turns. */
  readonly acts: number;
  /** It is the first act of this client here. */
  readonly isNew: boolean;
}

/** Has a client act until its time is over. */
export async function inTurns<Input, Output>(
  options: ClientOptions<Input, Output>,
  name: string,
  act: (turn: Turn) => Promise<void>,
  stayNs = usualStayNs,
): Promise<void> {
  let stay = 0n;
  let directory: InodeId | undefined;
  for (let acts = 0; process.hrtime.bigint() < options.untilNs; acts++) {
    const present = process.hrtime.bigint() / stayNs;
    const isNew = directory === undefined || present !== stay;
    if (isNew) {
      stay = present;
      directory = await directoryOf(options, `${name}-${String(stay)}`);
    }
    if (directory !== undefined) await act({ directory, acts, isNew });
  }
}

/** Has each object read once more, until that is answered. */
export async function lookAtEach<Input extends Placed, Output>(
  history: readonly Operation<Input, Output>[],
  read: (directory: InodeId) => Promise<Result<Output>>,
): Promise<void> {
  for (const directory of new Set(history.map(({ input }) => input.directory))) {
    await eventually("a last look", async () => (await read(directory)).kind === "ok");
  }
}

/** The objects whose answers no order explains. */
export function judgeTurns<State, Input extends Placed, Output>(
  specification: Specification<State, Input, Output>,
  history: readonly Operation<Input, Output>[],
): Violation[] {
  const objects = groupBy(history, ({ input }) => input.directory);
  return [...objects.values()].flatMap((operations) => {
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

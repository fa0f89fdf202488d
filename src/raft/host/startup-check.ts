/** Checks at startup that the journal and the state machine are consistent. */
import { WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import type { Journal } from "../journal.ts";
import { type StartingLog, startingLog } from "../replication/starting-log.ts";
import type { StateMachineHost } from "./node-options.ts";

type AppliedState = Pick<StateMachineHost, "appliedIndex" | "appliedTerm">;

/**
 * Checks that neither the journal nor the state has been lost.
 * @throws WeirError `Corrupt`, with recovery instructions
 */
export function checkState(options: {
  readonly name: string;
  readonly journal: Journal;
  readonly machine: AppliedState;
}): void {
  const { journal, machine, name } = options;
  const { nodeId, baseIndex } = journal.state;
  const { appliedIndex } = machine;
  if (nodeId === undefined && appliedIndex > 0) {
    throw new WeirError(
      "Corrupt",
      `Cannot start "${name}": its journal is empty, but its state is at entry ${appliedIndex}; ` +
        "the journal was lost: restore it, or remove the state too and replace the member",
    );
  }
  if (appliedIndex < baseIndex) {
    throw new WeirError(
      "Corrupt",
      `Cannot start "${name}": its state is at entry ${appliedIndex}, but its journal begins ` +
        `after entry ${baseIndex}; the state was lost: restore it, or replace the member`,
    );
  }
}

/** Returns the initial log, resetting the journal if it does not match the applied state. */
export async function reconcileLog(
  journal: Journal,
  machine: AppliedState,
  logger: Logger,
): Promise<StartingLog> {
  const { appliedIndex: index, appliedTerm: term } = machine;
  const log = startingLog(journal.state, { index, term });
  if (log.baseIndex !== journal.state.baseIndex) {
    logger.warn({ index, term }, "resetting the log to match the applied state");
    await journal.reset(log.baseIndex, log.baseTerm);
  }
  return log;
}

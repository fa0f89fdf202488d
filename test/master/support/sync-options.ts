import { silentLogger } from "../../../src/lib/logger.ts";
import { MoveIndex } from "../../../src/master/reads/move-index.ts";

/** The options of a `UfsObserver` that most tests do not care about. */
export const syncDefaults = {
  logger: silentLogger,
  syncIntervalMs: 60_000,
  syncWaitMs: 1000,
  servesStale: true,
  movesOf: () => new MoveIndex(),
  latestOpAt: () => undefined,
  hurry: () => undefined,
};

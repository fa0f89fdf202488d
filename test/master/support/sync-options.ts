import { silentLogger } from "../../../src/lib/logger.ts";

/** The options of a `UfsObserver` that most tests do not care about. */
export const syncDefaults = {
  logger: silentLogger,
  syncIntervalMs: 60_000,
  syncWaitMs: 1000,
  renamesOf: () => [],
  latestOpAt: () => undefined,
  hurry: () => undefined,
};

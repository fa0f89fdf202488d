/** Rate-limits log messages, so that remote peers cannot flood the log by provoking errors. */
import type { Logger } from "./logger.ts";

const linesPerMinute = 100;

/**
 * Returns a logger that limits the lines per minute at each log level. After lines were dropped,
 * the next line reports their number in the field `suppressed`.
 */
export function rateLimited(logger: Logger): Logger {
  const limit = (level: keyof Logger) => {
    let resetMs = 0;
    let lines = 0;
    return (fields: object, message: string) => {
      const suppressed = lines - linesPerMinute;
      if (performance.now() >= resetMs) [resetMs, lines] = [performance.now() + 60_000, 0];
      if (++lines > linesPerMinute) return;
      logger[level](suppressed > 0 ? { ...fields, suppressed } : fields, message);
    };
  };
  return { debug: limit("debug"), info: limit("info"), warn: limit("warn"), error: limit("error") };
}

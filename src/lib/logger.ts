/** A small logging interface over pino, so that pure modules do not depend on pino. */
import { pino } from "pino";
import { LineOutput } from "./os/output.ts";

export interface Logger {
  debug(fields: object, message: string): void;
  info(fields: object, message: string): void;
  warn(fields: object, message: string): void;
  error(fields: object, message: string): void;
}

/**
 * Returns a logger that writes JSON lines, tagged with `component`, to standard output. Lines that
 * cannot be written are dropped and counted. It uses `LineOutput` because pino's default output
 * hangs on a full disk.
 */
export function createLogger(component: string, level = "info"): Logger {
  const output = new LineOutput(process.stdout, (lines) =>
    logger.warn({ lines }, "log lost lines"),
  );
  const options = {
    level,
    base: { component, pid: process.pid },
    timestamp: pino.stdTimeFunctions.isoTime,
  };
  const logger = pino(options, output);
  return logger;
}

export const silentLogger: Logger = {
  debug: () => undefined,
  info: () => undefined,
  warn: () => undefined,
  error: () => undefined,
};

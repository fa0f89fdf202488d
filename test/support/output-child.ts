/**
 * A process that logs far more than a pipe can buffer, then touches the file in its first argument.
 * The second argument is `wait` (for a signal) or `die` (with a disk-full error).
 */
import { writeFileSync } from "node:fs";
import { setImmediate, setTimeout } from "node:timers/promises";
import { WeirError } from "../../src/lib/errors.ts";
import { createLogger } from "../../src/lib/logger.ts";
import { die, reportReady, stopOnSignals } from "../../src/lib/os/process.ts";

const [markPath, end] = process.argv.slice(2) as [string, "wait" | "die"];
const operation = "Cannot go on as a test";
process.on("uncaughtException", (error) => die(error, operation));
process.on("unhandledRejection", (error) => die(error, operation));

const logger = createLogger("child");
stopOnSignals({ stop: () => setImmediate(), logger, operation });
reportReady({ pid: process.pid });
for (let round = 0; round < 40; round++) {
  for (let i = 0; i < 10; i++) logger.info({ round, i, text: "x".repeat(10_000) }, "working");
  // Time for writes to fail, and for their errors to come back.
  await setTimeout(1);
}
writeFileSync(markPath, "through");
if (end === "die") die(new WeirError("DiskFull", "The end"), operation);
setInterval(() => logger.info({}, "waiting"), 20);

/**
 * Crashes a data thread of a real process. Preload it with `NODE_OPTIONS=--require`. Once the file
 * `$CRASH_TRIGGER` exists, the next thread that gets a message removes the file and throws.
 */
const { unlinkSync } = require("node:fs");
const { parentPort, workerData } = require("node:worker_threads");

function crashIfTriggered() {
  try {
    unlinkSync(process.env.CRASH_TRIGGER);
  } catch {
    return;
  }
  throw new Error("The test crashes this thread");
}

// Only the threads of a pool get `settings`. They have their own listener by the next turn.
if (workerData?.settings) setImmediate(() => parentPort.on("message", crashIfTriggered));

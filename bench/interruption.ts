/** Cleans up a benchmark's processes and files when it is interrupted. */

/**
 * On SIGINT or SIGTERM, calls `cleanUp` and exits synchronously, so that no new work starts.
 * Returns a function that removes the handlers.
 */
export function onInterruption(cleanUp: () => void): () => void {
  const onSignal = (signal: NodeJS.Signals) => {
    process.stderr.write(`Cannot finish: ended by ${signal}\n`);
    try {
      cleanUp();
    } finally {
      process.exit(1);
    }
  };
  const signals = ["SIGINT", "SIGTERM"] as const;
  for (const signal of signals) process.on(signal, onSignal);
  return () => {
    for (const signal of signals) process.off(signal, onSignal);
  };
}

/** Cleans up a benchmark's processes and files when it is interrupted. */

const signals = ["SIGINT", "SIGTERM"] as const;
const cleanUps = new Set<() => void>();

/**
 * On SIGINT or SIGTERM, calls `cleanUp` and exits synchronously, so that no new work starts.
 * Returns a function that removes the handler.
 */
export function onInterruption(cleanUp: () => void): () => void {
  if (cleanUps.size === 0) for (const signal of signals) process.on(signal, onSignal);
  cleanUps.add(cleanUp);
  return () => {
    cleanUps.delete(cleanUp);
    if (cleanUps.size === 0) for (const signal of signals) process.off(signal, onSignal);
  };
}

function onSignal(signal: NodeJS.Signals): void {
  process.stderr.write(`Cannot finish: ended by ${signal}\n`);
  try {
    // The stack runs the newest first, and goes on after one that throws.
    using stack = new DisposableStack();
    for (const cleanUp of cleanUps) stack.defer(cleanUp);
  } finally {
    process.exit(1);
  }
}

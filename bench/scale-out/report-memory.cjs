// Preloaded into a master: on SIGUSR2, collects garbage and prints the memory that is still in use.
if (require("node:worker_threads").isMainThread) {
  process.on("SIGUSR2", () => {
    globalThis.gc();
    globalThis.gc();
    require("node:fs").writeSync(1, `MEMORY ${JSON.stringify(process.memoryUsage())}\n`);
  });
}

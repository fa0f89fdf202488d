/**
 * Preloaded into the cluster's processes. Writes the bytes that survive a full garbage collection to
 * a file named by the pid. The heap metric includes garbage, which would hide a slow leak.
 */
import { renameSync, watchFile, writeFileSync } from "node:fs";
import { isMainThread } from "node:worker_threads";

const path = `${process.env.SOAK_HEAP_DIRECTORY}/${process.pid}`;
if (isMainThread) {
  const report = () => {
    globalThis.gc();
    // Dead buffers count as external memory until the next collection.
    globalThis.gc();
    const { heapUsed, external } = process.memoryUsage();
    writeFileSync(`${path}.new`, String(heapUsed + external));
    renameSync(`${path}.new`, path);
  };
  // The empty file tells `refreshHeaps` to wait for this process.
  writeFileSync(path, "");
  setInterval(report, 30_000).unref();
  watchFile(`${process.env.SOAK_HEAP_DIRECTORY}/request`, { interval: 500 }, report).unref();
}

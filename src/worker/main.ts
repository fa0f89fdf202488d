/**
 * Runs one worker as a process: `node … main.js --config weir.yaml`. SIGTERM and SIGINT stop it
 * after write-back. SIGUSR2 stops it without waiting for the UFS. Dirty data moves to disk either
 * way.
 */
import { resolve } from "node:path";
import { parseArgs } from "node:util";
import { exitCodeOf } from "../lib/errors.ts";
import { createLogger } from "../lib/logger.ts";
import { reclaimMemory } from "../lib/memory/reclaim.ts";
import { applyMemoryLimit } from "../lib/memory/settings.ts";
import {
  collectGarbage,
  postponeWasmOptimization,
  retainCompiledCode,
  tuneHeapGrowth,
} from "../lib/os/gc-tuning.ts";
import {
  printErrorLine,
  configOfProcess,
  die,
  endOnBugs,
  reportReady,
  stopOnSignals,
} from "../lib/os/process.ts";
import { serveMonitor } from "../metrics/server.ts";
import { runWorker } from "./restarts.ts";

const operation = "Cannot run the worker";
const dieAsWorker = (thrown: unknown) => die(thrown, operation);

async function main(): Promise<void> {
  const { values } = parseArgs({
    options: { config: { type: "string" }, insecure: { type: "boolean" } },
  });
  tuneHeapGrowth();
  retainCompiledCode();
  postponeWasmOptimization();
  const config = await configOfProcess(values.config, { "security.insecure": values.insecure });
  applyMemoryLimit(config, "worker");
  reclaimMemory(collectGarbage);
  if (values.config !== undefined) {
    config.worker.hiddenPaths = [...config.worker.hiddenPaths, resolve(values.config)];
  }
  const logger = createLogger("worker", config.logLevel);
  const threads = Number(process.env["UV_THREADPOOL_SIZE"] ?? 4);
  const monitor = await serveMonitor({ role: "worker", config, logger });
  monitor.whyNotReady = () => "opening the tiers";
  const starting = runWorker(config, logger, { threads, monitor });
  const skipWriteback = new AbortController();
  // Handle signals during startup too: memory tiers may still hold dirty data from the last run.
  const end = stopOnSignals({
    prepare: async () => (await starting).prepareStop(skipWriteback.signal),
    stop: async () => (await starting).stop(),
    monitor,
    logger,
    operation,
  });
  process.on("SIGUSR2", () => {
    skipWriteback.abort();
    end(0);
  });
  const worker = await starting;
  monitor.warnIfMoved();
  process.on("exit", () => {
    // If a disk hangs, exit through SIGKILL. A normal exit waits for the I/O threads, which that
    // disk can block forever.
    if (worker.hangs()) process.kill(process.pid, "SIGKILL");
  });
  void worker.failure.then((error) => {
    printErrorLine(error.message);
    skipWriteback.abort();
    end(exitCodeOf[error.code]);
  });
  const { port, natsUrl, uuid } = worker;
  const id = await worker.registered.catch(() => undefined);
  if (id === undefined) return;
  if (await worker.checkRoot())
    reportReady({ port, natsUrl, worker: id, uuid, metricsUrl: monitor.url });
}

endOnBugs(dieAsWorker);
main().catch(dieAsWorker);

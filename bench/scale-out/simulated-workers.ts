/**
 * `simulated-workers.ts CONFIG COUNT`: runs the worker's own code many times in one process, so that
 * the masters see all of its traffic. The workers cache nothing, and share the NATS server that the
 * environment names.
 */
import { readFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import pMap from "p-map";
import { loadConfig } from "../../src/lib/config/config.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { startWorker } from "../../src/worker/server.ts";

const [path, count] = process.argv.slice(2) as [string, string];
const file = { path, text: await readFile(path, "utf8") };

async function start(name: string): Promise<void> {
  const home = join(dirname(path), name);
  const tiers = [{ medium: "SSD", directories: [join(home, "ssd")], quotaBytes: 2 ** 26 }];
  const environment = {
    ...process.env,
    WEIR_WORKER_MACHINE: name,
    WEIR_WORKER_TIERS: JSON.stringify(tiers),
    WEIR_WORKER_DATA_DIR: join(home, "data"),
    WEIR_WORKER_SCRATCH_DIR: join(home, "scratch"),
  };
  const worker = await startWorker(loadConfig({ file, environment }), silentLogger);
  void worker.failure.then((error) => Promise.reject(error));
  await worker.registered;
}

const names = Array.from({ length: Number(count) }, (_, i) => `simulated-${i + 1}`);
await pMap(names, start, { concurrency: 8 });
process.stdout.write("READY {}\n");

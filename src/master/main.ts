/** Runs one master as a process: `node … main.js --config weir.yaml --name master-1`. */
import { parseArgs } from "node:util";
import { hasLeader, requireLatestRestore } from "../client/monitoring/outdated-masters.ts";
import { createLogger } from "../lib/logger.ts";
import { reclaimMemory } from "../lib/memory/reclaim.ts";
import { applyMemoryLimit } from "../lib/memory/settings.ts";
import { retainCompiledCode } from "../lib/os/gc-tuning.ts";
import { configOfProcess, die, endOnBugs, reportReady, stopOnSignals } from "../lib/os/process.ts";
import { lowerHelpers } from "../lib/os/thread-priority.ts";
import { serveMonitor } from "../metrics/server.ts";
import { convertMasters } from "./convert-directory.ts";
import { startMaster } from "./server.ts";

const operation = "Cannot continue as a master";
const dieAsMaster = (thrown: unknown) => die(thrown, operation);

async function main(): Promise<void> {
  const { values } = parseArgs({
    options: {
      config: { type: "string" },
      insecure: { type: "boolean" },
      name: { type: "string" },
    },
  });
  const config = await configOfProcess(values.config, { "security.insecure": values.insecure });
  applyMemoryLimit(config, "master");
  reclaimMemory();
  await lowerHelpers();
  const name = values.name ?? config.masters[0]!.name;
  const logger = createLogger(name, config.logLevel);
  const monitor = await serveMonitor({ role: "master", config, logger });
  monitor.whyNotReady = () => "opening the journal and the metastore";
  await convertMasters([config.master.dataDir], {
    segmentBytes: config.master.segmentBytes,
    onStart: (format) => logger.info({ format }, "converting the metadata"),
    hasLeader: (clusterId) => hasLeader(config, clusterId),
  });
  const master = await startMaster(config, name, logger, monitor);
  monitor.warnIfMoved();
  retainCompiledCode();
  stopOnSignals({ stop: () => master.stop(), monitor, logger, operation });
  void master.failure.then(dieAsMaster);
  await requireLatestRestore(config, name);
  // A master that is waiting to join a cluster is not ready until it has been added.
  await master.ready;
  reportReady({ port: master.rpcPort, raftPort: master.raftPort, name, metricsUrl: monitor.url });
}

endOnBugs(dieAsMaster);
main().catch(dieAsMaster);

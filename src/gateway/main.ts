/** Runs one gateway as a process: `node … main.js --config weir.yaml`. SIGTERM stops it. */
import { parseArgs } from "node:util";
import { createLogger } from "../lib/logger.ts";
import { configOfProcess, die, endOnBugs, reportReady, stopOnSignals } from "../lib/os/process.ts";
import { retainCompiledCode, tuneHeapGrowth } from "../lib/os/gc-tuning.ts";
import { limitMemory } from "./memory.ts";
import { runChild } from "./pool/child.ts";
import { startGateway } from "./server.ts";

const operation = "Cannot run the gateway";
const dieAsGateway = (thrown: unknown) => die(thrown, operation);
/** Parses a numeric option. Other text is returned unchanged, so that validation can report it. */
const asNumber = (text?: string) => (/^\d+$/.test(text ?? "") ? Number(text) : text);

async function main(): Promise<void> {
  const { values } = parseArgs({
    options: {
      config: { type: "string" },
      insecure: { type: "boolean" },
      child: { type: "boolean" },
      host: { type: "string" },
      port: { type: "string" },
      "s3-port": { type: "string" },
    },
  });
  tuneHeapGrowth();
  retainCompiledCode();
  if (values.child === true) return runChild();
  const config = await configOfProcess(values.config, {
    "security.insecure": values.insecure,
    "gateway.host": values.host,
    "gateway.port": asNumber(values.port),
    "gateway.s3Port": asNumber(values["s3-port"]),
  });
  limitMemory(config);
  const logger = createLogger("gateway", config.logLevel);
  const { drain, stop, ...addresses } = await startGateway(config, logger);
  stopOnSignals({ prepare: drain, stop, logger, operation });
  reportReady(addresses);
}

endOnBugs(dieAsGateway);
main().catch(dieAsGateway);

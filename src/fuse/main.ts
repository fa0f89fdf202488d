/**
 * Entry point of a FUSE mount. Starts a supervisor, which runs serve.ts with the same arguments.
 */
import { createLogger } from "../lib/logger.ts";
import { Supervisor } from "./supervisor/supervisor.ts";
import { onStopSignal } from "../lib/os/stop-signals.ts";

const supervisor = new Supervisor({
  args: process.argv.slice(2),
  logger: createLogger("fuse-supervisor"),
  exit: (status) => process.exit(status),
});
onStopSignal(() => supervisor.stop());
void supervisor.start();

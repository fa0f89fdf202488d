/**
 * Entry point of a FUSE mount. Starts a supervisor, which runs serve.ts with the same arguments.
 */
import { createLogger } from "../lib/logger.ts";
import { Supervisor } from "./supervisor/supervisor.ts";

const supervisor = new Supervisor({
  args: process.argv.slice(2),
  logger: createLogger("fuse-supervisor"),
  exit: (status) => process.exit(status),
});
process.on("SIGTERM", () => supervisor.stop());
process.on("SIGINT", () => supervisor.stop());
supervisor.start();

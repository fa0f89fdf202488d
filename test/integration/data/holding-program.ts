/** Keeps a file open until killed. Usage: `holding-program.ts CONFIG PATH`. */
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { configOfProcess, reportReady } from "../../../src/lib/os/process.ts";

const [configPath, path] = process.argv.slice(2);
const config = await configOfProcess(configPath);
const client = await WeirClient.connect({ config, logger: silentLogger, name: "holder" });
const file = await client.open(path!);
await file.read(0, 1);
reportReady({});

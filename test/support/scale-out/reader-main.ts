/** The program of a `Reader`. It answers each request with a byte count or the text of an error. */
import { on } from "node:events";
import { WeirClient } from "../../../src/client/client.ts";
import type { Config } from "../../../src/lib/config/config.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { type FileReads, readFiles } from "./read-files.ts";

for await (const [message] of on(process, "message")) {
  const { config, reads } = message as { config: Config; reads: FileReads };
  const options = { config, logger: silentLogger, name: "reader", role: "mount" } as const;
  const client = await WeirClient.connect(options);
  const reply = await readFiles(client, reads).then(() => client.inodes.readBytes.local, String);
  await client.close();
  process.send!(reply);
}

/**
 * Worker thread that verifies the block checksums and state hash of a received database (see
 * replacement.ts). Opening the database on this thread also replays LevelDB's logs, so the main
 * thread can open it quickly afterwards.
 */
import { parentPort, workerData } from "node:worker_threads";
import { toWeirError } from "../../../lib/errors.ts";
import { silentLogger } from "../../../lib/logger.ts";
import { lowerThisThread } from "../../../lib/os/thread-priority.ts";
import { assertRelease } from "../../../lib/os/threads.ts";
import { Database } from "../database.ts";
import type { CheckerData, CheckerReply } from "./replacement.ts";

const { path, release } = workerData as CheckerData;
const operation = `Cannot check "${path}"`;

async function check(): Promise<CheckerReply> {
  try {
    assertRelease(release, operation);
    const database = await Database.open(path, {
      cacheBytes: 0,
      logger: silentLogger,
      clock: undefined,
    });
    await database.assertChecksum().finally(() => database.close());
    return { ok: true };
  } catch (thrown) {
    const { code, message } = toWeirError(thrown, operation);
    return { ok: false, code, message };
  }
}

lowerThisThread();
void check().then((reply) => parentPort!.postMessage(reply));

/**
 * The program of the thread that looks through a database which came from another master (replacement.ts): every block of its
 * files, and the sum over all rows. LevelDB moves what is in its logs to tables meanwhile, so that the master opens it at once.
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
    return { isSound: true };
  } catch (thrown) {
    const { code, message } = toWeirError(thrown, operation);
    return { isSound: false, code, message };
  }
}

lowerThisThread();
void check().then((reply) => parentPort!.postMessage(reply));

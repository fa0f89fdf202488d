import type { WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { type HeartbeatOptions, WorkerHeartbeat } from "../../../src/worker/heartbeat/heartbeat.ts";
import { openStore, temporaryDirectory, twoTiers } from "../tools.ts";

describe("a worker's heartbeat loop", () => {
  it("stops immediately even during the startup scan", async () => {
    const root = await temporaryDirectory();
    const { blockStore } = await openStore(twoTiers(root.path, [1e6, 1e6]));
    const scanning = Object.create(blockStore) as typeof blockStore;
    const never = new Promise<void>(() => undefined);
    Object.defineProperties(scanning, {
      scanned: { value: never },
      usage: { value: blockStore.usage },
    });
    const registration = { worker: 1 as WorkerId, clusterId: "c", blockSizeBytes: 1, term: 1 };
    const leader = { address: "m:1", call: () => Promise.reject(new Error("no answer")) };
    const heartbeat = new WorkerHeartbeat({
      heartbeatMs: 1000,
      status: () => ({ jobs: false }),
      masters: { each: [], members: [], leader, call: () => Promise.resolve(registration) },
      blockStore: scanning,
      identity: { uuid: "u", host: "h", address: "h:1" },
      logger: silentLogger,
    } as unknown as HeartbeatOptions);
    await heartbeat.register();
    heartbeat.start();
    await heartbeat.stop();
    await blockStore.close();
    await root.remove();
  });
});

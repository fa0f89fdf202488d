import assert from "node:assert/strict";
import { cp, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Clock } from "../../../src/lib/clock.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { openMetastore } from "../../../src/master/metastore/level-store.ts";
import { describeStateStore } from "../../contract/metastore.ts";
import { MemoryMetastore } from "../../support/fakes/memory-metastore.ts";

/** Timers never fire, so the tests control every flush. */
const stoppedClock: Clock = {
  monotonicMs: () => 0,
  wallMs: () => 0,
  after: () => () => undefined,
};

/** Copies an open database, retrying if files of a replaced database vanish during the copy. */
async function copyWhileRunning(from: string, to: string): Promise<void> {
  for (let attempt = 0; ; attempt++) {
    try {
      await cp(from, to, { recursive: true });
      return;
    } catch (thrown) {
      if (attempt === 100 || (thrown as NodeJS.ErrnoException).code !== "ENOENT") throw thrown;
      await rm(to, { recursive: true, force: true });
    }
  }
}

describeStateStore("on LevelDB", async () => {
  const root = await mkdtemp(join(tmpdir(), "weir-state-"));
  let generation = 0;
  const open = () =>
    openMetastore({
      directory: join(root, String(generation)),
      clock: stoppedClock,
      logger: silentLogger,
    });
  return {
    open,
    crash: async (metastore) => {
      const from = join(root, String(generation++));
      await copyWhileRunning(from, join(root, String(generation)));
      await metastore.close();
      return open();
    },
    dispose: () => rm(root, { recursive: true, force: true }),
  };
});

describeStateStore("in memory", async () => ({
  open: async () => new MemoryMetastore(),
  crash: async (metastore) => {
    assert(metastore instanceof MemoryMetastore);
    return metastore.crash();
  },
  dispose: async () => undefined,
}));

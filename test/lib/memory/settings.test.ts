import assert from "node:assert/strict";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { remountOf, settingsOfOptions } from "../../../src/lib/config/mount-options.ts";
import {
  maxFuseReaders,
  memoryFor,
  setMemoryLimit,
  usableBytes,
} from "../../../src/lib/memory/limit.ts";
import { ReclaimPolicy } from "../../../src/lib/memory/reclaim.ts";
import {
  applyMemoryLimit,
  cacheEntriesOf,
  masterMemoryOf,
  planMemory,
} from "../../../src/lib/memory/settings.ts";
import { defaultDataThreads } from "../../../src/lib/os/cpu-limit.ts";
import { writeMemoryOf } from "../../../src/ufs/object-store/upload-memory.ts";

const MiB = 1024 ** 2;
const mounted = (options: string) => loadConfig({ flags: settingsOfOptions(options) });

describe("the memory limit", () => {
  afterEach(() => setMemoryLimit(undefined));

  it("comes from the environment or a mount option, and a remount can change it", () => {
    applyMemoryLimit(loadConfig({ environment: { WEIR_MEMORY_LIMIT_BYTES: "512MiB" } }), "worker");
    assert.equal(memoryFor("reads"), 128 * MiB);
    assert.equal(planMemory(mounted("memory=1GiB"), "mount").limitBytes, 1024 * MiB);
    assert.deepEqual(remountOf(settingsOfOptions("memory=1GiB")).fixed, {});
  });

  it("is refused if it is too small, or an override of this process does not fit", () => {
    assert.throws(() => mounted("memory=100MiB"), /memoryLimitBytes/);
    const config = mounted("memory=512MiB,read_ahead=512MiB");
    assert.throws(() => planMemory(config, "mount"), {
      code: "ConfigInvalid",
      message: /512 MiB.*client\.readAheadBytes/,
    });
    assert.equal(planMemory(config, "worker").limitBytes, 512 * MiB);
    const master = loadConfig({ flags: { memoryLimitBytes: "1GiB", "master.cacheBytes": "1GiB" } });
    assert.throws(() => planMemory(master, "master"), /master\.cacheBytes/);
  });

  it("makes room for an override in the other parts", () => {
    const { parts } = planMemory(mounted("memory=512MiB,read_ahead=256MiB"), "mount");
    const total = 256 * MiB + parts.writes + parts.caches + parts.threads + 32 * MiB;
    assert.ok(total <= usableBytes(512 * MiB) && total > usableBytes(510 * MiB));
  });

  it("covers both of a mount's pools of threads with one part", () => {
    for (const limitMiB of [256, 512, 2048, 16_384]) {
      applyMemoryLimit(mounted(`memory=${limitMiB}MiB`), "mount");
      const bytes = defaultDataThreads(1024) * 24 * MiB + maxFuseReaders() * 32 * MiB;
      assert.ok(bytes <= (usableBytes(limitMiB * MiB) * 4) / 15, `${limitMiB} MiB`);
    }
  });

  it("covers a worker's uploads and received batches with one part", () => {
    for (const order of [
      ["uploads", "batches"],
      ["batches", "uploads"],
    ] as const) {
      const memory = writeMemoryOf(64);
      const taken = order.map(
        (user) => Array.from({ length: 64 }).filter(() => memory[user].tryTake(1)).length,
      );
      assert.deepEqual(taken, order[0] === "uploads" ? [56, 8] : [32, 32]);
    }
  });

  it("grows for an override unless it is set", () => {
    assert.equal(
      planMemory(mounted("read_ahead=512MiB"), "mount", 512 * MiB).limitBytes,
      896 * MiB,
    );
  });

  it("shrinks the default caches only if it is small", () => {
    const sizesAt = (limitMiB: number) => {
      setMemoryLimit(limitMiB * MiB);
      const { cacheBytes, retainedBytes } = masterMemoryOf(loadConfig({}));
      return [cacheEntriesOf(loadConfig({}), true), cacheBytes / MiB, retainedBytes / MiB];
    };
    assert.deepEqual(sizesAt(2560), [100_000, 128, 128]);
    assert.deepEqual(sizesAt(512), [17_476, 128, 128]);
    assert.deepEqual(sizesAt(256), [6553, 48, 72]);
  });

  it("has memory reclaimed near the limit, and once after each load", () => {
    const policy = new ReclaimPolicy(512 * MiB);
    const dueCount = (seconds: number, usedMiB: number, busyRatio: number) =>
      Array.from({ length: seconds }).filter(() => {
        const isDue = policy.isDue(usedMiB * MiB, busyRatio);
        if (isDue) policy.reclaimed(usedMiB * MiB);
        return isDue;
      }).length;
    assert.deepEqual(
      [dueCount(60, 80, 0), dueCount(60, 300, 1), dueCount(60, 300, 0), dueCount(60, 500, 1)],
      [0, 0, 1, 1],
    );
    assert.equal(dueCount(60, 500, 0), 1);
  });
});

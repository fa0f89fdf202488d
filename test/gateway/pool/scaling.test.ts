import assert from "node:assert/strict";
import {
  connectionsToKeep,
  type Load,
  poolLimits,
  Scaling,
  tickMs,
} from "../../../src/gateway/pool/scaling.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";

describe("the size of a gateway's pool", () => {
  it("follows the limits on CPU and memory, unless it is configured", () => {
    const limits = (cores: number, gib: number, flags = {}) => {
      const config = loadConfig({ file: undefined, environment: {}, flags });
      const { min, max } = poolLimits(config, { cores, memoryBytes: gib * 2 ** 30 });
      return [min, max];
    };
    assert.deepEqual(limits(2, 64), [1, 1]);
    assert.deepEqual(limits(6, 64), [1, 6]);
    assert.deepEqual(limits(64, 64), [1, 16]);
    assert.deepEqual(limits(64, 3), [1, 4]);
    assert.deepEqual(limits(64, 0.5), [1, 1]);
    assert.deepEqual(limits(1, 1, { "gateway.processes": 8 }), [1, 8]);
    assert.deepEqual(limits(1, 1, { "gateway.minProcesses": 3 }), [3, 3]);
    assert.deepEqual(limits(8, 8, { "gateway.minProcesses": 3, "gateway.processes": 2 }), [2, 2]);
  });

  it("grows only under lasting load that can be divided, and shrinks when idle", () => {
    const scaling = new Scaling({ min: 1, max: 8 });
    const after = (seconds: number, ...loads: Load[]) => {
      for (let ms = 0; ms < 1000 * seconds; ms += tickMs) scaling.tick(loads);
      return scaling.wanted;
    };
    const light = { busyRatio: 0.15, active: 50 };
    assert.equal(after(0.5, { busyRatio: 1, active: 5 }), 1);
    assert.equal(after(9, light), 1);
    assert.equal(after(9, { busyRatio: 1, active: 1 }), 1);
    assert.equal(after(1, { busyRatio: 1, active: 5 }), 5);
    assert.equal(after(1, { busyRatio: 1, active: 50 }), 8);
    assert.equal(after(99, light, light), 8);
    assert.equal(after(29, light), 8);
    assert.equal(after(1, light), 1);
  });
});

describe("connectionsToKeep", () => {
  const kept = (...all: number[]) => all.map((own) => Math.min(own, connectionsToKeep(own, all)));

  it("sheds down to the mean, and even one connection for an idle process", () => {
    assert.deepEqual(kept(8, 0, 0, 0), [2, 0, 0, 0]);
    assert.deepEqual(kept(2, 1, 1, 0), [1, 1, 1, 0]);
    assert.deepEqual(kept(2, 2, 2, 0), [1, 1, 1, 0]);
  });

  it("leaves a nearly even distribution alone", () => {
    assert.deepEqual(kept(2, 1, 1), [2, 1, 1]);
    assert.deepEqual(kept(110, 100, 90), [110, 100, 90]);
  });
});

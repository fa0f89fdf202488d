import assert from "node:assert/strict";
import {
  cpuStatFiles,
  discountingStarvation,
  isStarved,
  useBetween,
} from "../../../src/lib/os/cpu-starvation.ts";
import { ManualClock } from "../../support/manual-clock.ts";

describe("CPU starvation", () => {
  const after = (runMs: number, waitMs: number, periods = 0, throttled = 0) => {
    const idle = { periods: 0, throttled: 0 };
    return useBetween(
      { atMs: 0, runMs: 0, waitMs: 0, groups: [idle, idle] },
      { atMs: 10_000, runMs, waitMs, groups: [{ periods, throttled }, idle] },
    );
  };

  it("needs a long wait, both in itself and beside the time that the process ran", () => {
    assert.deepEqual(after(500, 6000), { runPercent: 5, waitPercent: 60, throttledPercent: 0 });
    const uses = [after(500, 6000), after(5000, 5000), after(10, 300)];
    assert.deepEqual(uses.map(isStarved), [true, false, false]);
  });

  it("includes throttling by an ancestor's limit, but not a single burst", () => {
    assert.deepEqual([after(0, 0, 100, 80), after(0, 0, 4, 4)].map(isStarved), [true, false]);
  });

  it("finds the counters of both cgroup versions, on a host and in a container", () => {
    const v2 = "30 1 0:26 / /cg/unified rw - cgroup2 cgroup2 rw";
    const cpuset = "31 1 0:27 / /cg/cpuset rw - cgroup cgroup rw,cpuset";
    const v1 = (root: string) =>
      `${v2}\n${cpuset}\n32 1 0:28 ${root} /cg/cpu rw - cgroup cgroup rw,cpu,cpuacct\n`;
    const hybrid = "3:cpuset:/x\n2:cpu,cpuacct:/pod/c\n0::/y\n";
    const found = (groups: string, mounts: string) =>
      cpuStatFiles(groups, mounts).map((path) => path.replace(/\/cpu\.stat$/, ""));
    assert.deepEqual(found(hybrid, v1("/")), ["/cg/cpu", "/cg/cpu/pod", "/cg/cpu/pod/c"]);
    assert.deepEqual(found(hybrid, v1("/pod/c")), ["/cg/cpu"]);
    assert.deepEqual(found("0::/a\n", v2), ["/cg/unified", "/cg/unified/a"]);
    assert.deepEqual(found("0::/\n", v2), ["/cg/unified"]);
    assert.deepEqual(found("", ""), []);
  });

  it("stretches a timeout by the time that the process waited, up to a limit", () => {
    const secondsWith = (waitPercent: number) => {
      const clock = new ManualClock();
      const use = { runPercent: 1, waitPercent, throttledPercent: 0 };
      const timers = discountingStarvation(clock, () => (waitPercent > 0 ? use : undefined));
      timers.after(10_000, () => undefined);
      let seconds = 0;
      for (; clock.waiting > 0; seconds++) clock.advance(1000);
      return seconds;
    };
    assert.deepEqual([0, 50, 100].map(secondsWith), [10, 20, 60]);
  });
});

import assert from "node:assert/strict";
import { allProcesses, busiestWorker } from "../../bench/throughput/figures.ts";
import type { Cost } from "../../bench/throughput/metered-cluster.ts";
import { gib } from "../../bench/throughput/workload.ts";

describe("the figures of the throughput benchmark", () => {
  const pipe = 2;
  const threads = [1, 2].map((id) => ({
    id,
    pid: id,
    name: "node",
    owner: `worker-${id}`,
    seconds: id,
  }));
  const cost: Cost = {
    bytes: gib,
    seconds: 3,
    machineSeconds: 5,
    processes: threads,
    threads,
    workerBytes: new Map(threads.map(({ owner }) => [owner, gib])),
  };

  it("name the busier of two workers that have moved the same bytes", () => {
    assert.equal(busiestWorker("writers", cost, pipe)[0]!.value, 1);
  });

  it("show the CPU time of the whole machine beside that of Weir's processes", () => {
    const { value, setup } = allProcesses("remote-write", cost, pipe, "1 GiB");
    assert.equal(value, 1.5);
    assert.match(setup, /whole machine 2\.50$/);
  });
});

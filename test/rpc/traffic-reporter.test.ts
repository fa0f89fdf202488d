import assert from "node:assert/strict";
import { formatNeededBy } from "../../src/lib/codec/additions.ts";
import { WeirError } from "../../src/lib/errors.ts";
import { rootInodeId, rootMountId } from "../../src/lib/ids.ts";
import { ActivityCounters } from "../../src/rpc/activity-counters.ts";
import type { MasterConnection } from "../../src/rpc/leader-discovery/master-connection.ts";
import { MountCounters } from "../../src/rpc/mount-counters.ts";
import { type TrafficReport, trafficReport } from "../../src/rpc/protocol/traffic.ts";
import { maxReportedSamples } from "../../src/rpc/protocol/types/activity.ts";
import { TrafficReporter } from "../../src/rpc/traffic-reporter.ts";

describe("TrafficReporter", () => {
  for (const [code, outcome, expected] of [
    ["Unavailable", "notApplied", [5, 10]],
    ["DeadlineExceeded", "unknown", [5, 5]],
    ["InvalidArgument", "notApplied", [5, 5]],
  ] as const) {
    it(`reports ${expected.join(" and ")} bytes of a mount if ${code} is ${outcome}`, async () => {
      const sent: number[] = [];
      const call = (_method: unknown, { mounts }: TrafficReport) => {
        sent.push(mounts![0]!.readBytes);
        return Promise.reject(new WeirError(code, "Cannot report", { outcome }));
      };
      const counters = new MountCounters();
      const masters = { call } as unknown as MasterConnection;
      const reporter = TrafficReporter.to(masters, [counters], () => ({}));
      for (let report = 0; report < 2; report++) {
        counters.of(rootMountId).readBytes += 5;
        await reporter.close();
      }
      assert.deepEqual(sent, expected);
    });
  }

  it("keeps the total of each measure when there are too many samples", async () => {
    const byFile = new ActivityCounters();
    for (let uid = 0; uid < 600; uid++) {
      byFile.add("missBytes", uid, { inode: rootInodeId }, 1_000_000);
      byFile.add("fetchRequests", uid, { inode: rootInodeId }, 1);
    }
    const totals = { missBytes: 0, fetchRequests: 0, readBytes: 0, writtenBytes: 0 };
    let count = 0;
    const call = (_method: unknown, { activity = [] }: TrafficReport) => {
      count = activity.length;
      for (const { measure, amount } of activity) totals[measure] += amount;
      return Promise.resolve({});
    };
    const masters = { call } as unknown as MasterConnection;
    await TrafficReporter.to(masters, [], () => ({}), [byFile]).close();
    assert.deepEqual([totals.missBytes, totals.fetchRequests].map(Math.round), [600_000_000, 600]);
    assert.ok(count <= maxReportedSamples);
  });

  it("repeats a report without the additions that a master of format 17 refuses", async () => {
    const formats: number[] = [];
    const call = (_method: unknown, report: TrafficReport) => {
      formats.push(formatNeededBy(trafficReport, report));
      return formats.at(-1) === 0
        ? Promise.resolve({})
        : Promise.reject(new WeirError("NotSupported", "Cannot"));
    };
    const [byMount, byFile] = [new MountCounters(), new ActivityCounters()];
    byMount.of(rootMountId).readBytes += 5;
    byFile.add("readBytes", 1, { inode: rootInodeId }, 5);
    const masters = { call } as unknown as MasterConnection;
    await TrafficReporter.to(masters, [byMount], () => ({}), [byFile]).close();
    assert.deepEqual(formats, [18, 0]);
  });
});

import assert from "node:assert/strict";
import { firstDataSetId, type InodeId, type MountId } from "../../src/lib/ids.ts";
import { maxSamples, RecentActivity } from "../../src/master/monitoring/recent-activity.ts";
import { ActivityCounters } from "../../src/rpc/activity-counters.ts";

const fileOf = (inode: number) => ({ inode: inode as InodeId, mountId: 2 as MountId });
const totalOf = (all: readonly { amount: number }[]) =>
  Math.round(all.reduce((sum, { amount }) => sum + amount, 0));

describe("The activity of users", () => {
  it("is reported in a few samples that keep each user's total", () => {
    const counters = new ActivityCounters();
    for (let i = 1; i <= 100_000; i++) {
      counters.add("readBytes", 1, fileOf(i), 10);
      counters.add("readBytes", 3, fileOf(firstDataSetId + i), 1);
    }
    counters.add("readBytes", 2, fileOf(1), 7);
    const byUser = Map.groupBy(counters.take(), ({ uid }) => uid);
    const [counts, totals] = [
      [1, 2, 3].map((uid) => byUser.get(uid)!.length),
      [1, 2, 3].map((uid) => totalOf(byUser.get(uid)!)),
    ];
    assert.ok(counts[0]! <= 16 && counts[1] === 1 && counts[2] === 1);
    assert.deepEqual(totals, [1_000_000, 7, 100_000]);
    assert.deepEqual(counters.take(), []);
  });

  it("takes bounded memory on the leader, which keeps a heavy file and forgets old ones", () => {
    const recent = new RecentActivity();
    const add = (inode: number, amount: number, atMs: number) =>
      recent.add([{ measure: "readBytes", uid: inode % 5000, ...fileOf(inode), amount }], atMs);
    for (let i = 2; i < 50_002; i++) add(i, 1, i);
    add(1, 5000, 100_000);
    const all = recent.since(0, "readBytes");
    assert.ok(all.length <= maxSamples);
    assert.deepEqual([totalOf(all), all.find(({ inode }) => inode === 1)?.amount], [55_000, 5000]);
    assert.equal(totalOf(recent.since(60_000, "readBytes")), 5000);
    recent.prune(410_000);
    assert.deepEqual(recent.since(0, "readBytes"), []);
  });
});

import assert from "node:assert/strict";
import type { Measure } from "../../../jepsen-like/soak/growth.ts";
import {
  type Arrival,
  type Change,
  checkCosts,
  checkHidden,
  checkMarkers,
  checkOutcomes,
  checkProgress,
  checkReasons,
  checkRests,
  checkSilence,
  checkTurns,
  type Finding,
  type Turn,
} from "../../../jepsen-like/soak/tight/checkers.ts";

const namesOf = (findings: readonly Finding[]) => findings.map(({ checker }) => checker);
const times = <T>(length: number, make: (i: number) => T) =>
  Array.from({ length }, (_, i) => make(i));

function change(kind: Change["kind"], key: string, seconds: number, version = 0): Change {
  return { kind, key, version, beganMs: seconds * 1000, endedMs: seconds * 1000 + 10 };
}

function arrival(key: string, seconds: number, version = 0): Arrival {
  return { key, version, atMs: seconds * 1000 };
}

describe("the checkers of the tight soak", () => {
  describe("progress", () => {
    // Ten shards a second for 200 s. Each arrives 1,000 s later.
    const shards = times(2000, (i) => change("shard", `s${i}`, i / 10));
    const stored = times(2000, (i) => arrival(`s${i}`, 1000 + i / 10));
    const judge = (kind: Change["kind"], arrivals: Arrival[], elections = 0) =>
      namesOf(
        checkProgress([...shards, change(kind, "f", 0, 2)], [...stored, ...arrivals], elections),
      );

    it("accepts any wait behind earlier work, and a newer version in place of a change", () => {
      assert.deepEqual(judge("save", [arrival("f", 1035, 3)]), []);
    });

    it("reports a change that later work has passed, even if older versions arrive", () => {
      assert.deepEqual(judge("save", [arrival("f", 1000, 1), arrival("f", 1050, 2)]), ["progress"]);
    });

    it("reports a change that never arrives", () => {
      assert.match(checkProgress([change("save", "f", 0)], [], 0)[0]!.text, /never arrived/);
    });

    it("gives open logs their longer delay, and restarts delays at an election", () => {
      assert.deepEqual(judge("log", [arrival("f", 1120, 2)]), []);
      assert.deepEqual(judge("log", [arrival("f", 1130, 2)]), ["progress"]);
      assert.deepEqual(judge("log", [arrival("f", 1130, 2)], 1), []);
    });
  });

  it("reports a marker before the earlier files of its tree, and only those", () => {
    const marker = { ...change("marker", "t/1/_SUCCESS", 5), tree: "t/1/" };
    const judge = (data: Change, seconds: number) =>
      namesOf(checkMarkers([data, marker], [arrival(marker.key, 10), arrival(data.key, seconds)]));
    assert.deepEqual(judge(change("data", "t/1/a", 1), 11), ["markers"]);
    assert.deepEqual(judge(change("data", "t/1/a", 1), 9), []);
    assert.deepEqual(judge(change("data", "t/1/a", 6), 11), []);
    assert.deepEqual(judge(change("data", "t/10/a", 1), 11), []);
  });

  it("reports a waiter that later requests keep passing, but not a long wait", () => {
    const waiter: Turn = { kind: "flock", client: "a", beganMs: 0, endedMs: 1e6 };
    const judge = (count: number, other: Partial<Turn> = {}) => {
      const turns = times(count, (i) => ({
        ...waiter,
        client: "b",
        beganMs: i + 1,
        endedMs: i + 2,
        ...other,
      }));
      return namesOf(checkTurns([...turns, waiter]));
    };
    assert.deepEqual(judge(26), ["turns"]);
    assert.deepEqual(judge(25), []);
    assert.deepEqual(judge(26, { kind: "fcntl" }), []);
    assert.deepEqual(judge(26, { beganMs: -1 }), []);
  });

  it("reports an explanation that lacks the cause", () => {
    const judge = (said: string) => namesOf(checkReasons([{ subject: "s", cause: /space/, said }]));
    assert.deepEqual([judge("no space left"), judge("waiting")], [[], ["reasons"]]);
  });

  it("reports a false success, a failure and a command that hangs", () => {
    const judge = (status: number | undefined, missing: string[]) =>
      checkOutcomes([{ subject: "s", status, output: "", missing }]).length;
    assert.deepEqual(
      [judge(0, []), judge(0, ["f"]), judge(1, []), judge(undefined, [])],
      [0, 1, 1, 1],
    );
  });

  it("bounds retries, downloads and log bytes", () => {
    const costs = {
      ...{ seconds: 100, logBytes: 100_000, downloadedBytes: 200, demandedBytes: 100 },
      ...{ refusedFiles: 100, refusedRequests: 800, refusedSeconds: 90 },
    };
    assert.deepEqual(checkCosts(costs), []);
    assert.deepEqual(namesOf(checkCosts({ ...costs, refusedRequests: 2000 })), ["retries"]);
    assert.deepEqual(namesOf(checkCosts({ ...costs, downloadedBytes: 201 })), ["downloads"]);
    assert.deepEqual(namesOf(checkCosts({ ...costs, logBytes: 190_000 })), ["log bytes"]);
  });

  it("reports hidden files, but not the markers of Weir's own directories", () => {
    assert.deepEqual(checkHidden(["slow/.weir-tmp-staging/"]), []);
    for (const key of ["slow/.weir-tmp-staging/1", "slow/.weir-tmp-old-1", "slow/1/.weir-tmp-x/"])
      assert.deepEqual(namesOf(checkHidden([key])), ["hidden files"]);
  });

  it("reports each kind of noise, but not heartbeats, renewals or a round of UFS tests", () => {
    const probe = "GET ?list-type=2&max-keys=1&prefix=slow%2F";
    const calls = { heartbeat: 80, keepSession: 4, taskResults: 8, pinned: 0 };
    const quiet = { seconds: 13, requests: [probe], entries: 4, lines: [], calls };
    const judge = (noise: object) => namesOf(checkSilence({ ...quiet, ...noise }));
    assert.deepEqual(judge({}), []);
    assert.deepEqual(judge({ requests: ["GET data/1"] }), ["idle requests"]);
    assert.deepEqual(judge({ requests: times(11, () => probe) }), ["idle requests"]);
    assert.deepEqual(judge({ entries: 5 }), ["idle entries"]);
    assert.deepEqual(judge({ entries: 9, calls: { keepSession: 9 } }), ["idle entries"]);
    assert.deepEqual(judge({ lines: ["retrying"] }), ["idle logs"]);
    assert.deepEqual(judge({ calls: { ...calls, pinned: 1 } }), ["idle calls"]);
    assert.deepEqual(judge({ calls: { ...calls, taskResults: 11 } }), ["idle calls"]);
  });

  it("reports fast and slow leaks, but not a cache that fills or an outlier", () => {
    const judge = (measure: Measure, values: number[]) =>
      namesOf(checkRests(values.map((value, atMs) => ({ atMs, measure, subject: "s", value }))));
    const heap = "Live heap and buffers (MiB)";
    assert.deepEqual(judge("Open descriptors", [30, 200]), ["descriptors"]);
    assert.deepEqual(
      judge(
        heap,
        times(12, (i) => 30 + 3 * i),
      ),
      ["memory"],
    );
    assert.deepEqual(judge(heap, [30, 45, 55, 60, 61, 60, 62, 61]), []);
    assert.deepEqual(judge(heap, [30, 40, 40, 40, 40, 40, 40, 70]), []);
  });
});

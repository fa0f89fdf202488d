import assert from "node:assert/strict";
import * as fc from "fast-check";
import {
  faultKinds,
  inLanes,
  kindsNamed,
  longestMs,
  nemeses,
} from "../../jepsen-like/faults/kinds.ts";
import { randomOf, schedule } from "../../jepsen-like/nemesis.ts";
import { verdictOf } from "../../jepsen-like/verdict.ts";
import { operation } from "./checkers/operations.ts";

describe("the faults of a run", () => {
  it("number at least one, end in time, and cover every kind before repeating", async () => {
    const kinds = fc.subarray([...faultKinds], { minLength: 1 });
    const durations = fc.integer({ min: 2000, max: 60_000 });
    await fc.assert(
      fc.property(fc.nat(), kinds, durations, (seed, kinds, durationMs) => {
        const faults = schedule(randomOf(seed, 0), kinds, {
          durationMs,
          longestMs: longestMs(durationMs),
        });
        assert(faults.length > 0);
        assert(
          faults.reduce((sum, { afterMs, lastsMs }) => sum + afterMs + lastsMs, 0) <= durationMs,
        );
        const first = faults.slice(0, kinds.length).map(({ kind }) => kind);
        assert.equal(new Set(first).size, first.length);
      }),
    );
  });

  it("each belong to one nemesis, and an unknown name selects none", () => {
    assert.deepEqual(nemeses.flatMap(kindsNamed), kindsNamed("all"));
    assert.deepEqual(["kill-nats", "none", "kil"].map(kindsNamed), [["kill-nats"], [], undefined]);
  });

  it("kill and replace masters during partitions, and never take the data of two at once", () => {
    const laneOf = (kind: string) => inLanes([kind]).findIndex((lane) => lane.length > 0);
    for (const kind of [
      "kill-leader",
      "restart-masters",
      "damage-journal",
      "damage-state",
      "damage-snapshot",
    ]) {
      assert.equal(laneOf(kind), laneOf("replace-master"));
    }
    assert.notEqual(laneOf("cut-leader"), laneOf("replace-master"));
  });
});

describe("the verdict of a run", () => {
  const fault = {
    kind: "kill-leader",
    victim: "",
    afterMs: 0,
    lastsMs: 1,
    beganNs: 0n,
    endedNs: 1n,
  };
  const answered = (client: number) => operation<object, object>(client, [0, 1], {}, {});
  const good = { history: [answered(0)], faults: [fault], violations: [], isWrite: () => true };
  const judge = (shown: typeof good, wrong: readonly string[] = [], operations = 0) =>
    verdictOf({ faults: ["kill-leader"], operations }, { shown, details: [], wrong });

  it("is a failure if no client got a response or no fault was injected", () => {
    assert(judge(good).isGood);
    assert(!judge({ ...good, history: [answered(-1)] }).isGood);
    assert(!judge({ ...good, faults: [] }).isGood);
  });

  it("is a failure if the faults began only after the clients had finished", () => {
    const late = { ...fault, beganNs: 10n ** 12n, endedNs: 10n ** 13n };
    assert.match(judge({ ...good, faults: [late] }).details.join(), /^inconclusive/);
  });

  it("is a failure if too few operations succeeded", () => {
    assert(judge(good, [], 1).isGood);
    assert.match(judge(good, [], 2).details.join(), /^inconclusive: fewer than 2/);
  });

  it("counts cluster problems as violations", () => {
    const { isGood, summary } = judge(good, ["masters diverge"]);
    assert(!isGood);
    assert.match(summary, /; 1 violations$/);
  });
});

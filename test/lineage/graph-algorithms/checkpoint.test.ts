import assert from "node:assert/strict";
import * as fc from "fast-check";
import type { InodeId, LineageId } from "../../../src/lib/ids.ts";
import {
  cheapestCut,
  EdgeSurvey,
  mayRun,
} from "../../../src/lineage/graph-algorithms/checkpoint.ts";
import { buildGraph } from "../../../src/lineage/graph-algorithms/graph.ts";
import { planRecovery } from "../../../src/lineage/graph-algorithms/plan.ts";
import {
  recoveryOf,
  recoveryTimeMs,
  type UnpersistedJob,
  type UnpersistedJobs,
} from "../../../src/lineage/graph-algorithms/recovery-time.ts";
import { compare } from "../checkpointing/comparison.ts";
import { scheduledMs } from "../checkpointing/world.ts";

const id = (value: number) => value as LineageId;
/** By default a job takes one second including overhead and writes 10 bytes that nobody reads. */
const job = (
  of: number,
  parents: readonly number[] = [],
  change: Partial<UnpersistedJob> = {},
): UnpersistedJob => ({
  id: id(of),
  parents: parents.map(id),
  durationMs: 900,
  bytes: 10,
  isStorable: true,
  readers: 0,
  ...change,
});
const jobsOf = (...jobs: readonly UnpersistedJob[]): Map<LineageId, UnpersistedJob> =>
  new Map(jobs.map((each) => [each.id, each]));
const chain = (length: number, change: (of: number) => Partial<UnpersistedJob> = () => ({})) =>
  jobsOf(
    ...Array.from({ length }, (_, i) =>
      job(i + 1, i === 0 ? [] : [i], { readers: 1, ...change(i + 1) }),
    ),
  );
const survey = (
  jobs: UnpersistedJobs,
  { maxMs = 10_000, slots = 1, young = [] as number[], urgent = 0 } = {},
) =>
  new EdgeSurvey(jobs, {
    maxMs,
    slots,
    isInTransit: () => false,
    isUrgent: (each) => urgent === each,
    isSettled: (each) => !young.includes(each),
  }).step(Infinity)!;

const graphs = fc
  .array(
    fc.record({
      back: fc.uniqueArray(fc.integer({ min: 1, max: 8 }), { maxLength: 3 }),
      durationMs: fc.integer({ min: 0, max: 4900 }),
      bytes: fc.integer({ min: 1, max: 1000 }),
      readers: fc.integer({ min: 0, max: 4 }),
    }),
    { minLength: 1, maxLength: 30 },
  )
  .map((all) =>
    jobsOf(
      ...all.map(({ back, ...change }, i) => {
        const parents = back.map((each) => i + 1 - each).filter((each) => each > 0);
        return job(i + 1, parents, change);
      }),
    ),
  );

describe("estimated recovery time", () => {
  it("covers the jobs that a plan would run", async () => {
    await fc.assert(
      fc.property(graphs, (jobs) => {
        const nodes = [...jobs.values()].map(({ id: each, parents }) => ({
          id: each,
          inputs: parents as readonly number[] as readonly InodeId[],
          outputs: [each as number as InodeId],
        }));
        const last = [...jobs.keys()].at(-1)!;
        const plan = planRecovery(buildGraph(nodes), [last as number as InodeId], () => true);
        assert(plan.ok);
        assert.deepEqual(
          recoveryOf(jobs, last).jobs.map((each) => each.job.id),
          plan.steps.map(({ lineage }) => lineage).sort((a, b) => b - a),
        );
      }),
    );
  });

  it("is never less than the time of a greedy schedule", async () => {
    await fc.assert(
      fc.property(graphs, fc.integer({ min: 1, max: 5 }), (jobs, slots) => {
        const recovery = recoveryOf(jobs, [...jobs.keys()].at(-1)!);
        const tookMs = scheduledMs(recovery, slots);
        assert(tookMs <= recoveryTimeMs(recovery, slots));
        assert(tookMs >= recovery.chainMs);
      }),
    );
  });

  it("depends on the slot count for parallel jobs, but not for a chain", () => {
    const fan = jobsOf(job(1), job(2), job(3), job(4), job(5, [1, 2, 3, 4]));
    assert.equal(recoveryTimeMs(recoveryOf(fan, id(5)), 1), 5000);
    assert.equal(recoveryTimeMs(recoveryOf(fan, id(5)), 3), 3000);
    assert.equal(recoveryTimeMs(recoveryOf(chain(5), id(5)), 3), 5000);
  });

  it("is infinite when there are too many ancestors to visit", () => {
    assert.equal(recoveryTimeMs(recoveryOf(chain(10_001), id(10_001)), 2), Infinity);
  });
});

describe("checkpoint selection", () => {
  it("persists leaves, then hot outputs, and no other intermediates", () => {
    const jobs = jobsOf(
      job(1, [], { readers: 1 }),
      job(2, [1], { readers: 3 }),
      ...[job(3, [2]), job(4, [2]), job(5, [2]), job(6)],
    );
    assert.deepEqual(survey(jobs).next, [3, 4, 5, 6, 2]);
    assert.deepEqual(survey(jobs, { young: [3, 4, 2] }).next, [5, 6]);
    assert.deepEqual(survey(jobs, { young: [3, 4, 2], urgent: 1 }).next, [1, 5, 6]);
  });

  it("handles overlong recoveries first and cuts them at the cheapest point", () => {
    const jobs = chain(11, (of) => ({ bytes: of === 7 || of === 9 ? 1 : 100 }));
    const { next, longest, beyondBound } = survey(jobs, { young: [11] });
    assert.deepEqual(next, [7]);
    assert.deepEqual(longest, { id: 11, timeMs: 11_000 });
    assert.equal(beyondBound, 1);
  });

  it("persists a job that alone exceeds the recovery bound", () => {
    const jobs = jobsOf(job(1, [], { bytes: 1, readers: 1 }), job(2, [1], { durationMs: 20_000 }));
    assert.deepEqual(survey(jobs, { young: [2] }).next, [2]);
  });

  it("moves upstream when an intermediate output was deleted", () => {
    const jobs = chain(11, (of) => (of > 5 ? { isStorable: false, bytes: 0 } : {}));
    assert.deepEqual(cheapestCut(jobs, id(11), { maxMs: 12_000, slots: 1 }), [5]);
  });

  it("picks a job's inputs when it has too many ancestors to visit", () => {
    const jobs = chain(11_000);
    jobs.set(id(11_001), job(11_001, [10_999, 11_000], { durationMs: undefined, bytes: 0 }));
    assert.deepEqual(cheapestCut(jobs, id(11_001), { maxMs: 10_000, slots: 1 }), [10_999, 11_000]);
  });

  it("lets a job run when half of the bound is left for it", () => {
    const recorded = (length: number) => {
      const jobs = chain(length);
      return jobs.set(
        id(length + 1),
        job(length + 1, [length], { durationMs: undefined, bytes: 0 }),
      );
    };
    const bound = { maxMs: 10_000, slots: 1 };
    assert.equal(mayRun(recorded(5), id(6), bound), true);
    assert.equal(mayRun(recorded(6), id(7), bound), false);
    assert.equal(survey(recorded(6)).next.length, 1, "and has it cut before");
  });

  it("L7: leaves no recovery beyond the bound, whatever the graph", async () => {
    await fc.assert(
      fc.property(graphs, fc.integer({ min: 1, max: 5 }), (jobs, slots) => {
        const bound = { maxMs: 5000, slots };
        for (let rounds = 0; survey(jobs, bound).beyondBound > 0; rounds++) {
          assert(rounds < 2, "one choice is enough, but for what it cut off itself");
          for (const each of survey(jobs, { ...bound, young: [...jobs.keys()] }).next) {
            jobs.delete(each);
          }
        }
      }),
    );
  });

  it("gives the same result incrementally as in one pass", async () => {
    await fc.assert(
      fc.property(graphs, (jobs) => {
        const options = {
          maxMs: 5000,
          slots: 2,
          isInTransit: () => false,
          isUrgent: () => false,
          isSettled: () => true,
        };
        const pieces = new EdgeSurvey(jobs, options);
        let found = pieces.step(1);
        while (found === undefined) found = pieces.step(1);
        assert.deepEqual(found, new EdgeSurvey(jobs, options).step(Infinity));
      }),
    );
  });

  it("meets the bound with a slow simulated UFS and writes less than other policies [slow]", () => {
    const [edge, all, , none] = compare({ seed: 1, worlds: 4, jobs: 60, maxMs: 20_000 });
    assert.equal(edge!.beyondBound, 0);
    assert(none!.beyondBound > 0, "without checkpoints it does not hold");
    assert(edge!.stored < all!.stored);
  });
});

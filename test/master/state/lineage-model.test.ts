/**
 * Checks lineages against a reference model: one attempt at a time, a fixed first result, and retry
 * limits.
 */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import { type InodeId, type LineageId, rootInodeId, type WriteId } from "../../../src/lib/ids.ts";
import { inodeOf } from "../../../src/master/state/core/queries.ts";
import { lineageOf } from "../../../src/master/state/core/lineage-queries.ts";
import { followsModel } from "../../support/follows-model.ts";
import { Driver } from "./history/driver.ts";
import { extentsOver } from "./machine-fixture.ts";

const slot = fc.nat(1);
const step = fc.oneof(
  { weight: 3, arbitrary: fc.record({ kind: fc.constant("record" as const), slot }) },
  { weight: 6, arbitrary: fc.record({ kind: fc.constant("start" as const), slot }) },
  {
    weight: 6,
    arbitrary: fc.record({
      kind: fc.constant("commit" as const),
      slot,
      size: fc.constantFrom(50, 50, 150),
    }),
  },
  {
    weight: 2,
    arbitrary: fc.record({
      kind: fc.constant("fail" as const),
      slot,
      isFinal: fc.boolean(),
      blameless: fc.boolean(),
    }),
  },
  fc.record({
    kind: fc.constantFrom(
      "reset" as const,
      "stale" as const,
      "overwrite" as const,
      "persist" as const,
      "delete" as const,
    ),
    slot,
  }),
);
type Step = typeof step extends fc.Arbitrary<infer T> ? T : never;

/** The lineage in one slot. Its output is named after the slot. */
interface Recorded {
  readonly id: LineageId;
  readonly output: InodeId;
  epoch: WriteId | undefined;
  /** Result of the first committed attempt. */
  made: number | undefined;
  isFailed: boolean;
  failures: number;
  /** True if an attempt produced the output, false if a client wrote it. */
  isDerived: boolean;
  /** Bytes of the output. */
  size: number;
  isPersisted: boolean;
}

function stateOf({ epoch, isFailed, made }: Recorded): string {
  if (epoch !== undefined) return "running";
  if (isFailed) return "failed";
  return made === undefined ? "recorded" : "done";
}

class Model {
  readonly driver = new Driver();
  readonly worker = this.driver.machine.worker("w");
  readonly session = this.driver.machine.openSession();
  readonly slots = new Map<number, Recorded>();
  /** Slots whose names are still used by outputs of deleted lineages. */
  readonly taken = new Set<number>();

  apply(step: Step): void {
    const { driver, slots, worker } = this;
    const known = slots.get(step.slot);
    if (step.kind === "record") {
      this.#record(step.slot, known);
      return;
    }
    const lineage = known?.id ?? (999 as LineageId);
    const wanted = (code: string) => (known === undefined ? "NotFound" : code);
    switch (step.kind) {
      case "reset":
        assert.equal(driver.answer({ kind: "resetLineage", lineage }), wanted("done"));
        if (known !== undefined) Object.assign(known, { isFailed: false, failures: 0 });
        return;
      case "start": {
        const result = driver.run({ kind: "startAttempt", lineage, worker });
        const state = known && stateOf(known);
        const code = state === "running" ? "Busy" : state === "failed" ? "JobFailed" : "done";
        assert.equal(result.ok ? "done" : result.code, wanted(code));
        if (result.ok) known!.epoch = result.writeId;
        return;
      }
      case "stale": {
        const attempt = { epoch: 1 as WriteId, error: "late", exitCode: 1, durationMs: 1 };
        const late = { kind: "failAttempt", lineage, ...attempt } as const;
        assert.equal(driver.answer({ ...late, blameless: false, final: true }), wanted("Stale"));
        return;
      }
      case "fail": {
        const epoch = known?.epoch ?? (1 as WriteId);
        const how = { error: "no", exitCode: 1, durationMs: 1, blameless: step.blameless };
        const answer = driver.answer({
          kind: "failAttempt",
          lineage,
          epoch,
          ...how,
          final: step.isFinal,
        });
        assert.equal(answer, wanted(known?.epoch === undefined ? "Stale" : "done"));
        if (answer !== "done") return;
        known!.epoch = undefined;
        known!.isFailed = step.isFinal;
        known!.failures += step.blameless ? 0 : 1;
        return;
      }
      case "commit":
        this.#commit(step.size, known, wanted);
        return;
      case "overwrite": {
        if (known === undefined) return;
        const size = known.size + 1;
        const { output: inode } = known;
        assert.equal(driver.answer({ kind: "truncate", inode, size }, this.session), "done");
        Object.assign(known, { size, isDerived: false, isPersisted: false });
        return;
      }
      case "persist": {
        if (known === undefined || known.size === 0) return;
        assert.equal(driver.answer({ kind: "persist", inode: known.output }, this.session), "done");
        driver.machine.settle();
        known.isPersisted = true;
        return;
      }
      case "delete": {
        const isNeeded = known?.made !== undefined && known.isDerived && !known.isPersisted;
        const code = isNeeded ? "NotEmpty" : "done";
        assert.equal(driver.answer({ kind: "deleteLineage", lineage }), wanted(code));
        if (known === undefined || isNeeded) return;
        // An output that was never computed is deleted, or it would read as an empty file.
        if (known.made === undefined && known.isDerived) this.taken.delete(step.slot);
        slots.delete(step.slot);
      }
    }
  }

  #record(slot: number, known: Recorded | undefined): void {
    const name = String(slot);
    const result = this.driver.run({
      kind: "recordLineage",
      inputs: [],
      outputs: [{ path: `/${name}`, parent: rootInodeId, name }],
      job: { argv: ["true"], environment: {}, timeoutMs: 1, captureStdout: false },
      uid: 1,
      gid: 1,
    });
    const code = known !== undefined || this.taken.has(slot) ? "AlreadyExists" : "done";
    assert.equal(result.ok ? "done" : result.code, code);
    if (!result.ok) return;
    this.taken.add(slot);
    const output = this.driver.machine.child(rootInodeId, name)!;
    this.slots.set(slot, {
      id: result.lineage!,
      output,
      epoch: undefined,
      made: undefined,
      isFailed: false,
      failures: 0,
      isDerived: true,
      size: 0,
      isPersisted: false,
    });
  }

  #commit(size: number, known: Recorded | undefined, wanted: (code: string) => string): void {
    const { driver, worker } = this;
    const epoch = known?.epoch ?? (1 as WriteId);
    const extents = extentsOver(epoch, 0, size);
    const answer = driver.answer({
      kind: "commitAttempt",
      lineage: known?.id ?? (999 as LineageId),
      epoch,
      worker,
      outputs: known ? [{ inode: known.output, size, hash: String(size), extents }] : [],
      durationMs: 1,
    });
    const differs = known?.made !== undefined && known.made !== size;
    assert.equal(
      answer,
      wanted(known?.epoch === undefined ? "Stale" : differs ? "Corrupt" : "done"),
    );
    if (known?.epoch === undefined) return;
    known.epoch = undefined;
    known.failures = differs ? known.failures + 1 : 0;
    if (differs) return;
    known.made = size;
    if (known.isDerived) known.size = size;
  }

  check(): void {
    const { state } = this.driver.machine;
    for (const known of this.slots.values()) {
      const found = lineageOf(state, known.id)!;
      assert.deepEqual(
        [found.state, found.failures, found.committed, found.outputs[0]!.size],
        [stateOf(known), known.failures, known.made !== undefined, known.made],
      );
      const output = inodeOf(state, known.output)!;
      assert.deepEqual(
        [output.size, output.lineage?.producer === known.id],
        [known.size, known.isDerived],
      );
    }
    for (const slot of [0, 1]) {
      const isPresent = this.driver.machine.child(rootInodeId, String(slot)) !== undefined;
      assert.equal(isPresent, this.taken.has(slot), `output ${String(slot)}`);
    }
  }
}

describe("lineages", () => {
  it("match the state transitions of a reference model [slow]", async () => {
    await followsModel(step, () => new Model());
  });
});

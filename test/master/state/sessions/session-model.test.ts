/** Checks session expiry in cluster time against a reference model. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import type { SessionId } from "../../../../src/lib/ids.ts";
import { sessionOf } from "../../../../src/master/state/core/queries.ts";
import { followsModel } from "../../../support/follows-model.ts";
import { Driver } from "../history/driver.ts";

const which = fc.nat(4);
const step = fc.oneof(
  fc.record({ kind: fc.constant("open" as const), timeoutMs: fc.constantFrom(0, 10, 5000) }),
  fc.record({ kind: fc.constant("touch" as const), sessions: fc.array(which, { maxLength: 6 }) }),
  fc.record({ kind: fc.constant("touch" as const), sessions: fc.array(which, { minLength: 2 }) }),
  fc.record({ kind: fc.constant("close" as const), session: which }),
  fc.record({ kind: fc.constant("pass" as const), ms: fc.constantFrom(1, 9, 6000) }),
);
type Step = typeof step extends fc.Arbitrary<infer T> ? T : never;

interface Known {
  readonly id: SessionId;
  readonly timeoutMs: number;
  endsAtMs: number;
  isOpen: boolean;
}

class Model {
  readonly driver = new Driver();
  readonly sessions: Known[] = [];

  apply(step: Step): void {
    const { driver, sessions } = this;
    const { machine } = driver;
    const idOf = (place: number) => sessions[place]?.id ?? (999 as SessionId);
    switch (step.kind) {
      case "open": {
        const { timeoutMs } = step;
        const result = driver.run({ kind: "openSession", clientName: "c", timeoutMs });
        assert.ok(result.ok);
        const id = result.session!;
        assert.ok(!sessions.some((each) => each.id === id), "an id came again");
        sessions.push({ id, timeoutMs, endsAtMs: machine.clusterTimeMs + timeoutMs, isOpen: true });
        return;
      }
      case "touch": {
        const result = driver.run({ kind: "touchSessions", sessions: step.sessions.map(idOf) });
        const touched = step.sessions.flatMap((place) =>
          sessions[place]?.isOpen === true ? [sessions[place]] : [],
        );
        assert.equal(result.ok && result.count, touched.length);
        for (const each of touched) each.endsAtMs = machine.clusterTimeMs + each.timeoutMs;
        return;
      }
      case "close": {
        const result = driver.run({ kind: "closeSession", session: idOf(step.session) });
        assert.equal(result.ok && result.hasMore, false);
        const known = sessions[step.session];
        if (known !== undefined) known.isOpen = false;
        return;
      }
      case "pass":
        machine.clusterTimeMs += step.ms;
    }
  }

  check(): void {
    for (const { id, endsAtMs, isOpen } of this.sessions) {
      const found = sessionOf(this.driver.machine.state, id);
      assert.equal(found?.expiresAtMs, isOpen ? endsAtMs : undefined);
    }
  }
}

describe("sessions", () => {
  it("expire as in a reference model", async () => {
    await followsModel(step, () => new Model());
  });
});

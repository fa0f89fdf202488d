/** Exactly-once and cluster time cases that close gaps found by mutation testing. */
import assert from "node:assert/strict";
import { hasCode } from "../../../src/lib/errors.ts";
import { positionOf, type SessionId } from "../../../src/lib/ids.ts";
import type { Proposer } from "../../../src/master/runtime/proposer.ts";
import type { Request } from "../../../src/rpc/protocol/commands.ts";
import { type ManualClock, turn } from "../../support/manual-clock.ts";
import { ProposerFixture } from "../support/proposer-fixture.ts";

const request: Request = {
  session: 1 as SessionId,
  sequence: 1,
  acknowledgedBelow: 0,
  atomic: false,
  caller: "superuser",
  commands: [{ kind: "openSession", clientName: "a", timeoutMs: 1 }],
};

describe("Proposer, cases", () => {
  let stage: ProposerFixture;
  let clock: ManualClock;
  let proposer: Proposer;
  let log: ProposerFixture["log"];

  beforeEach(() => {
    stage = new ProposerFixture();
    ({ clock, proposer, log } = stage);
  });

  /** Applies the log entry at `place` as if it had been written in `term`. */
  const apply = (place: number, term = log[place]!.term) => {
    const { index, payload } = log[place]!;
    const applied = {
      results: [[{ ok: true as const, count: index }]],
      positions: [positionOf(index, 0)],
      replayed: [false],
      rows: [0],
      changes: { size: 0, inodes: [], links: [] },
      events: [],
    };
    proposer.applied({ index, term, payload, applied });
  };

  const submit = () => proposer.submit(request, AbortSignal.timeout(60_000));

  it("R13: proposes a request again whose entry was lost: nothing is remembered before it is committed", async () => {
    const first = submit();
    await turn();
    stage.become("follower", 3);
    apply(0, 3);
    await assert.rejects(first, (error) => hasCode(error, "NotLeader"));
    stage.lead(4);
    let isAnswered = false;
    const second = submit().finally(() => {
      isAnswered = true;
    });
    await turn();
    assert.equal(log.length, 2, "the retry stands in the log itself");
    assert.equal(isAnswered, false, "answered before its entry was applied");
    apply(1);
    assert.deepEqual((await second).results, [{ ok: true, count: 2 }]);
  });

  it("advances cluster time in a second term even if the state lags", async () => {
    clock.advance(1000);
    submit().catch(() => undefined);
    await turn();
    stage.become("follower", 3);
    stage.lead(4);
    submit().catch(() => undefined);
    await turn();
    assert.deepEqual(
      log.map(({ payload }) => payload.clusterTimeMs),
      [6000, 6000],
    );
  });
});

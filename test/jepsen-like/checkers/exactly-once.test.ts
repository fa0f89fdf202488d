import assert from "node:assert/strict";
import {
  checkExactlyOnce,
  sessionTimeoutMs,
  type SessionsInput,
  type SessionsOutput,
} from "../../../jepsen-like/checkers/exactly-once.ts";
import { operation } from "./operations.ts";

const turn = (sequence: number, at: number, answer: number | string) =>
  operation<SessionsInput, SessionsOutput>(
    ...([0, [at, at + 1]] as const),
    { kind: "turn", pair: "p", session: 7, sequence },
    typeof answer === "string" ? answer : { kind: "turned" },
    typeof answer === "string" ? 0 : answer,
  );
const see = (at: number, isTurned: boolean) =>
  operation<SessionsInput, SessionsOutput>(
    ...([0, [at, at + 1]] as const),
    { kind: "see", pair: "p" },
    { kind: "seen", isTurned },
  );

const validationErrors = (...history: Parameters<typeof checkExactlyOnce>[0]) =>
  checkExactlyOnce(history).map(({ explanation }) => explanation);

describe("the exactly-once checker", () => {
  it("accepts identical responses to all retries, even if some are lost", () => {
    assert.deepEqual(
      validationErrors(turn(1, 0, "?"), turn(1, 2, 50), turn(1, 4, 50), see(6, true)),
      [],
    );
    assert.deepEqual(validationErrors(turn(1, 0, 50), turn(2, 2, 51), see(6, false)), []);
  });

  it("does not judge a pair after a request that got no response", () => {
    for (const isTurned of [true, false]) {
      assert.deepEqual(validationErrors(turn(1, 0, "?"), see(2, isTurned)), []);
    }
    assert.equal(validationErrors(turn(1, 0, "Unavailable"), see(2, true)).length, 1);
  });

  it("refuses a request that was executed twice", () => {
    assert.match(validationErrors(turn(1, 0, 50), turn(1, 2, 60))[0]!, /with 2 positions/);
    assert.match(
      validationErrors(turn(1, 0, 50), turn(1, 2, "?"), see(4, false))[0]!,
      /not swapped/,
    );
  });

  it("rejects the expiry of a session in use", () => {
    const lateMs = sessionTimeoutMs * 1e6;
    assert.match(
      validationErrors(turn(1, 0, 50), turn(2, 2, "SessionExpired"))[0]!,
      /session has disappeared/,
    );
    assert.deepEqual(validationErrors(turn(1, 0, 50), turn(2, lateMs, "SessionExpired")), []);
    assert.deepEqual(validationErrors(turn(1, 0, "SessionExpired")), []);
  });

  it("rejects two requests at one log position", () => {
    assert.match(validationErrors(turn(1, 0, 50), turn(2, 2, 50))[0]!, /position 50/);
  });
});

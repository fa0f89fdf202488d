/** Tests a core whose peers send well-formed messages that no correct node would send. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import { hasCode } from "../../src/lib/errors.ts";
import { decodeMessage, encodeMessage } from "../../src/raft/messages.ts";
import { entry, makeCore, message, persistAll, receive } from "./support/core-cluster.ts";

const voters = ["n1", "n2", "n3"];
const [number, flag] = [fc.nat(5), fc.boolean()];
const fields = fc.record({
  kind: fc.constantFrom(
    ...["append", "append", "appendReply", "heartbeat", "heartbeatReply", "commitNotice"],
    ...["requestVote", "voteReply", "timeoutNow", "snapshotDone", "readRequest", "readReply"],
  ),
  from: fc.constantFrom("n2", "n3"),
  termStep: fc.constantFrom(-1, 0, 0, 0, 1),
  terms: fc.array(number, { maxLength: 3 }),
  prevIndex: number,
  prevTerm: number,
  lastIndex: number,
  lastTerm: number,
  hintIndex: number,
  hintTerm: number,
  index: number,
  commit: number,
  readToken: number,
  request: number,
  ok: flag,
  preVote: flag,
  granted: flag,
  transfer: flag,
});

describe("a Raft core with hostile peers", () => {
  it("rejects their messages or stops with an error, but fails no assertion", async () => {
    const property = fc.property(fc.array(fields, { maxLength: 100 }), (messages) => {
      const core = makeCore({ voters });
      for (const { from, termStep, terms, ...rest } of messages) {
        const entries = terms.toSorted().map((term, i) => entry(rest.prevIndex + 1 + i, term));
        const term = Math.max(0, core.term + termStep);
        const bytes = encodeMessage(message({ ...rest, term, entries }));
        try {
          core.step({ kind: "receive", message: decodeMessage(bytes, from, core.id) });
        } catch (error) {
          if (hasCode(error, "Corrupt")) return;
          if (!hasCode(error, "ProtocolError")) throw error;
        }
        core.step({ kind: "tick" });
        persistAll(core, core.take());
      }
    });
    await fc.assert(property, { numRuns: 300 });
  });

  it("stops with a hint if the leader's log contradicts a committed entry", () => {
    const core = makeCore({ voters });
    const append = { kind: "append", from: "n2", term: 2, prevIndex: 0, prevTerm: 0, commit: 1 };
    receive(core, { ...append, entries: [entry(1, 2)] });
    assert.throws(() => receive(core, { ...append, entries: [entry(1, 1), entry(2, 1)] }), {
      code: "Corrupt",
      message: /Hint: Replace the master/,
    });
  });
});

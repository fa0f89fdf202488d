import assert from "node:assert/strict";
import { Draft, type DraftKind } from "../../../src/client/write/draft.ts";
import type { InodeId, SessionId } from "../../../src/lib/ids.ts";
import { ManualClock } from "../../support/manual-clock.ts";

describe("a draft that stays open", () => {
  const maxBytes = 16 * 1024 ** 2;
  const cases: [DraftKind, number, boolean][] = [
    ["overwrite", 0, false],
    ["overwrite", 1, true],
    ["overwrite", maxBytes, true],
    ["overwrite", maxBytes + 1, false],
    ["new", 1, false],
  ];
  for (const [kind, bytes, isLog] of cases) {
    it(`is ${isLog ? "a" : "no"} log as "${kind}" with ${bytes} bytes after 30 s`, () => {
      const clock = new ManualClock();
      let calls = 0;
      const targets = { clock } as unknown as ConstructorParameters<typeof Draft>[1];
      const draft = new Draft(2 as InodeId, targets, () => calls++);
      draft.begin(1 as SessionId, kind, {});
      draft.countWrite(bytes);
      clock.advance(29_999);
      assert.equal(calls, 0);
      clock.advance(1);
      // A checkpoint may be opened long before it is written.
      draft.countWrite(1);
      clock.advance(600_000);
      assert.equal(calls, isLog ? 1 : 0);
    });
  }
});

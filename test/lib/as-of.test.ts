import assert from "node:assert/strict";
import { parseTimeMs } from "../../src/lib/as-of.ts";

describe("The time of an as-of mount", () => {
  const nowMs = Date.UTC(2026, 2, 1, 14, 30);
  const parse = (text: string) => parseTimeMs(text, nowMs);

  it("is an instant, a local time, a date or an age", () => {
    const zoned = [
      "T14:30:00Z",
      " 14:30 UTC",
      "T15:30+01",
      "T09:00:00.000000-0530",
      "t16:30+02:00",
    ];
    for (const time of zoned) assert.equal(parse(`2026-03-01${time}`), nowMs, time);
    assert.equal(parse("2026-03-01 14:30"), new Date(2026, 2, 1, 14, 30).getTime());
    assert.equal(parse("2026-03-01"), new Date(2026, 2, 1).getTime());
    assert.deepEqual(["now", "2h ago", "2h"].map(parse), [nowMs, nowMs - 7.2e6, nowMs - 7.2e6]);
  });

  it("is never guessed", () => {
    const dates = ["2026-02-30", "2026-13-01", "2026-03-01T25:00", "03/01/2026", "2026", "March 1"];
    for (const text of [...dates, "", "ago", "99999w ago"])
      assert.equal(parse(text), undefined, text);
  });
});

import assert from "node:assert/strict";
import { parseTimeMs } from "../../src/lib/as-of.ts";

describe("The time of an as-of mount or a restore", () => {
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

  it("may be typed in words, or pasted from another program", () => {
    const ages = { "2 hours ago": 7.2e6, " An Hour  ago ": 3.6e6, "90 mins ago": 5.4e6 };
    const days = {
      "1 day ago": 8.64e7,
      yesterday: 8.64e7,
      "2 weeks": 14 * 8.64e7,
      "5 sec ago": 5000,
    };
    for (const [text, ms] of Object.entries({ ...ages, ...days }))
      assert.equal(parse(text), nowMs - ms, text);
    const today = new Date(nowMs);
    const local = (days: number) =>
      new Date(today.getFullYear(), today.getMonth(), today.getDate() + days, 9, 5).getTime();
    const recent = ["9:05", "today 09:05:00", "Yesterday at 9:05"];
    assert.deepEqual(recent.map(parse), [local(0), local(0), local(-1)]);
    const pasted = ["2026-03-01 15:30:00.000000000 +0100", "2026-03-01T14:30:00,000+00:00"];
    for (const text of [...pasted, `@${nowMs / 1000}`]) assert.equal(parse(text), nowMs, text);
  });

  it("is never guessed", () => {
    const dates = ["2026-02-30", "2026-13-01", "2026-03-01T25:00", "03/01/2026", "2026", "March 1"];
    for (const text of [...dates, "", "ago", "99999w ago", "5m ago", "today", "25:00", "9:05 CST"])
      assert.equal(parse(text), undefined, text);
  });
});

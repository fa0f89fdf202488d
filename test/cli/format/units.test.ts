import assert from "node:assert/strict";
import * as fc from "fast-check";
import { parseDuration, parseMode, parseNumber, parseSize } from "../../../src/cli/format/units.ts";
import { spanText } from "../../../src/lib/units.ts";

describe("numeric arguments", () => {
  it("are parsed with their units", () => {
    assert.equal(parseSize("10GiB"), 10 * 2 ** 30);
    assert.equal(parseSize("10Gi"), 10 * 2 ** 30);
    assert.equal(parseSize("1.5 kB"), 1500);
    assert.equal(parseSize("4096"), 4096);
    assert.equal(parseNumber("1M"), 1_000_000);
    assert.equal(parseDuration("90s"), 90_000);
    assert.equal(parseDuration("7d"), 604_800_000);
    assert.equal(parseMode("0750"), 0o750);
  });

  it("are rejected if the unit is unknown or the number is invalid", () => {
    const bad = ["", "GiB", "-1", "1e3", "10gib", "10G", "1 2", "0x10", "9999999PiB", "NaN"];
    for (const text of bad) assert.throws(() => parseSize(text), /expected a size/, text);
    assert.throws(() => parseDuration("5 m"), /expected a duration/);
    assert.throws(() => parseNumber("1MB"), /expected a number/);
    for (const text of ["8", "", "-7", "7777777"]) assert.throws(() => parseMode(text), /octal/);
  });

  it("round-trip through formatting and parsing as durations", async () => {
    await fc.assert(
      fc.property(fc.nat(), (durationMs) => {
        assert.equal(parseDuration(spanText(durationMs)), durationMs);
      }),
    );
    assert.equal(spanText(604_800_000), "7 d");
    assert.equal(spanText(0), "0 s");
    assert.equal(spanText(5_400_000), "90 min");
  });
});

import assert from "node:assert/strict";
import { modeText } from "../../../src/cli/commands/fs/file-text.ts";
import { bytesText } from "../../../src/lib/bytes-text.ts";
import { durationText } from "../../../src/lib/units.ts";
import { countOf, countText, outputTo, table } from "../../../src/cli/format/output.ts";

describe("human-readable values", () => {
  it("have three digits and a unit", () => {
    assert.deepEqual([0, 999, 1000, 98_932_688, 104_857_600, 1e12].map(bytesText), [
      "0 B",
      "999 B",
      "1.00 kB",
      "98.9 MB",
      "105 MB",
      "1.00 TB",
    ]);
    assert.deepEqual([1.234, 14.4, 2310, 185_000].map(durationText), [
      "1.2 ms",
      "14 ms",
      "2.31 s",
      "3 min 5 s",
    ]);
    const [hour, day] = [3_600_000, 86_400_000];
    const texts = new Map([
      [-5, "0 s"],
      [999.7, "1 s"],
      [30_000, "30 s"],
      [119_700, "2 min"],
      [hour - 400, "1 h"],
      [2.5 * hour + 7000, "2 h 30 min"],
      [day + 6 * hour, "1 day 6 h"],
      [7 * day - 39_000, "7 days"],
    ]);
    for (const [durationMs, text] of texts) assert.equal(durationText(durationMs), text);
    assert.deepEqual([7, 1234, 1_234_567].map(countText), ["7", "1,234", "1,234,567"]);
    assert.deepEqual(
      [0, 1, 2000].map((count) => countOf(count, "file")),
      ["0 files", "1 file", "2,000 files"],
    );
  });

  it("are aligned in columns, with numbers on the right", () => {
    assert.equal(
      table(
        ["NAME", "SIZE"],
        [
          ["ä", 5],
          ["long name", 1000],
        ],
      ),
      "NAME       SIZE\nä             5\nlong name  1000\n",
    );
  });

  it("show modes as ls does", () => {
    assert.equal(modeText({ kind: "directory", mode: 0o1777 }), "drwxrwxrwt");
    assert.equal(modeText({ kind: "file", mode: 0o4755 }), "-rwsr-xr-x");
    assert.equal(modeText({ kind: "symlink", mode: 0o2640 }), "lrw-r-S---");
  });

  it("are coloured only on a terminal, unless colour is disabled", () => {
    const write = () => undefined;
    const options = (environment: Record<string, string>) => ({ json: false, environment });
    assert.equal(outputTo({ write, isTTY: true }, options({})).colour, true);
    assert.equal(outputTo({ write, isTTY: true }, options({ NO_COLOR: "1" })).colour, false);
    assert.equal(outputTo({ write }, options({})).colour, false);
  });
});

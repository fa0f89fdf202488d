import assert from "node:assert/strict";
import { LogBuffer } from "../../src/lib/log-buffer.ts";

function bufferOf(count: number, padding = 0): LogBuffer {
  const buffer = new LogBuffer();
  for (let n = 0; n < count; n++) buffer.add(String(n).padEnd(padding));
  return buffer;
}

describe("LogBuffer", () => {
  it("returns the newest lines, and then each later line once", () => {
    const buffer = bufferOf(5);
    const first = buffer.read(undefined, 2);
    for (const line of ["a", "b", "c"]) buffer.add(line);
    const second = buffer.read(first.cursor, 2);
    const third = buffer.read(second.cursor, 2);
    assert.deepEqual([first.lines, second.lines, third.lines], [["3", "4"], ["a", "b"], ["c"]]);
    assert.deepEqual(buffer.read(third.cursor, 2).lines, []);
  });

  it("starts over for a cursor of another run, and counts evicted lines", () => {
    const { lines, dropped } = bufferOf(2003).read(bufferOf(9).read(undefined, 1).cursor, 1);
    assert.deepEqual([lines, dropped], [["3"], 3]);
  });

  it("bounds its size, and keeps an oversized line valid", () => {
    const buffer = bufferOf(500, 8192);
    assert.equal(buffer.read(undefined, 500).lines.length, 128);
    buffer.add(JSON.stringify({ msg: "big", data: "x".repeat(2 ** 21) }));
    assert.deepEqual(buffer.read(undefined, 1).lines, ['{"msg":"big","truncated":true}']);
  });
});

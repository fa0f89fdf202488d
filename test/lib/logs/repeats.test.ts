import assert from "node:assert/strict";
import { RepeatSummary } from "../../../src/lib/logs/repeats.ts";

function setUp() {
  const lines: { message: string; repeated?: number; error?: string }[] = [];
  const log = (fields: object, message: string) => void lines.push({ ...fields, message });
  const clock = { nowMs: 0, monotonicMs: () => clock.nowMs };
  const logger = new RepeatSummary({ debug: log, info: log, warn: log, error: log }, clock);
  const refuse = (count: number) => {
    for (let i = 0; i < count; i++)
      logger.warn({ op: i, error: `Cannot write "a b${i}" to s3://b/${i}: denied` }, "failed");
  };
  return { lines, clock, logger, refuse };
}

describe("the summary of repeated errors", () => {
  it("logs the first lines in full, and counts the others in the latest", () => {
    const { lines, logger, refuse } = setUp();
    refuse(500);
    assert.equal(lines.length, 10);
    logger.flush();
    logger.flush();
    assert.equal(lines.length, 11);
    assert.equal(lines[10]!.repeated, 490);
    assert.match(lines[10]!.error!, /b499/);
  });

  it("lets other errors, other messages and events through during a flood", () => {
    const { lines, logger, refuse } = setUp();
    refuse(500);
    logger.warn({ err: new Error("the disk is full") }, "failed");
    logger.error({}, "lost a worker");
    for (let i = 0; i < 50; i++) logger.info({ user: i }, "logged in");
    assert.equal(lines.length, 62);
  });

  it("logs an error in full again only after a quiet time", () => {
    const { lines, logger, clock, refuse } = setUp();
    for (let minute = 0; minute < 60; minute++, clock.nowMs += 60_000) {
      refuse(100);
      logger.flush();
    }
    assert.equal(lines.length, 70);
    clock.nowMs += 600_000;
    refuse(100);
    assert.equal(lines.length, 80);
  });

  it("bounds and counts lines that all differ", () => {
    const wordOf = (i: number) => String(i).replace(/\d/g, (digit) => "abcdefghij"[+digit]!);
    const { lines, logger } = setUp();
    for (let i = 0; i < 5000; i++) logger.warn({ error: wordOf(i) }, "failed");
    assert.equal(lines.length, 18);
    for (let i = 0; i < 5000; i++) logger.warn({}, wordOf(i));
    logger.flush();
    assert.ok(lines.length < 300);
    assert.equal(
      lines.reduce((sum, { repeated = 1 }) => sum + repeated, 0),
      10_000,
    );
  });
});

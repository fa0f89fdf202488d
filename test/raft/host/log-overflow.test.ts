import assert from "node:assert/strict";
import { mkdtemp, readdir, readlink, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { silentLogger } from "../../../src/lib/logger.ts";
import { LogOverflow } from "../../../src/raft/host/log-overflow.ts";
import type { Entry, Index } from "../../../src/raft/types.ts";
import { eventually } from "../../support/eventually.ts";
import { entry } from "../support/core-cluster.ts";

/** Two fill an append. The term is a tenth of the index. */
const large = (index: number): Entry => ({
  ...entry(index, Math.floor(index / 10)),
  payload: Buffer.alloc(400_000, index),
});

describe("the overflow of the log", () => {
  let directory: string;
  let overflow: LogOverflow;
  let isDiskFull: boolean;

  const open = (at: string, maxBytes = 10_000_000) =>
    new LogOverflow({
      directory: at,
      maxBytes,
      logger: silentLogger,
      isDiskFull: () => isDiskFull,
    });

  beforeEach(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-overflow-"));
    isDiskFull = false;
    overflow = open(directory);
  });
  afterEach(async () => {
    await overflow.close();
    assert.deepEqual([await readdir(directory), await openFiles()], [[], []]);
    await rm(directory, { recursive: true, force: true });
  });

  /** Entries `from` to `to`, for a follower that has those up to 17. */
  function keep(from: number, to: number): void {
    const entries = Array.from({ length: to - from + 1 }, (_, i) => large(from + i));
    const { index: prevIndex, term: prevTerm } = large(from - 1);
    overflow.keep({ prevIndex, prevTerm, lastIndex: to as Index, entries }, 17);
  }

  async function behind(match: number): Promise<number[][]> {
    const found: number[][] = [];
    for await (const { prevIndex, prevTerm, commit, entries } of overflow.appendsAfter(match)) {
      for (const each of entries) assert.deepEqual(each, large(each.index));
      found.push([prevIndex, prevTerm, commit]);
    }
    return found;
  }

  async function openFiles(): Promise<string[]> {
    const links = (await readdir("/proc/self/fd")).map((each) => `/proc/self/fd/${each}`);
    const paths = await Promise.all(links.map((each) => readlink(each).catch(() => "")));
    return links.filter((_, place) => paths[place]!.startsWith(directory));
  }

  it("returns the entries after a follower's last one as consecutive appends", async () => {
    keep(16, 20);
    keep(21, 23);
    const all = [
      [17, 1, 19],
      [19, 1, 20],
      [20, 2, 22],
      [22, 2, 23],
    ];
    assert.deepEqual(await behind(17), all);
    assert.deepEqual(await behind(21), all.slice(2));
    const follows = [14, 15, 22, 23].map((index) => overflow.follows(index));
    assert.deepEqual(follows, [false, true, true, false]);
  });

  it("drops unneeded parts, and everything after a gap or on a full disk", () => {
    keep(16, 20);
    keep(21, 23);
    overflow.forget(22);
    assert.deepEqual([overflow.follows(19), overflow.follows(22)], [false, true]);
    keep(25, 26);
    assert.deepEqual([overflow.follows(22), overflow.follows(25)], [false, false]);
    keep(16, 20);
    isDiskFull = true;
    overflow.forget(17);
    assert.ok(!overflow.follows(17));
  });

  it("never returns corrupt data and is empty afterwards", async () => {
    keep(16, 20);
    await behind(17);
    await writeFile((await openFiles())[0]!, Buffer.from("\0\0\0\x10damaged"), { flag: "r+" });
    assert.deepEqual([await behind(17), overflow.follows(17)], [[], false]);
  });

  it("reports filling up from half its limit until entries are dropped", async () => {
    overflow = open(directory, 12 * large(16).payload.length);
    keep(16, 20);
    await behind(17);
    assert.equal(overflow.isFilling, false);
    keep(21, 22);
    await behind(17);
    assert.equal(overflow.isFilling, true);
    overflow.forget(20);
    await eventually("its room to be given back", () => !overflow.isFilling);
  });

  it("reserves free space for the journal and the state", async () => {
    overflow = open(directory, Number.MAX_SAFE_INTEGER);
    keep(16, 20);
    assert.deepEqual([await behind(17), overflow.follows(17)], [[], false]);
  });

  it("is empty if it cannot write", async () => {
    overflow = open("/dev/null/nowhere");
    keep(16, 20);
    await eventually("it to be given up", () => !overflow.follows(17));
  });
});

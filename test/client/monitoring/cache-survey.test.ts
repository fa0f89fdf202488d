/** Surveys computed trees, which are too large for a real cluster in a test. */
import assert from "node:assert/strict";
import { Cache } from "../../../src/client/monitoring/cache.ts";
import type { Paths } from "../../../src/client/paths.ts";
import { WeirError } from "../../../src/lib/errors.ts";

interface Shape {
  /** The entries of a directory on each level. Each is a power of ten. */
  readonly fanOuts: readonly number[];
  /** Takes a file's number. */
  readonly isCached: (file: number) => boolean;
  /** The inode id of a directory that is listed in its parent, but cannot be found. */
  readonly gone?: number;
}

const fileBytes = 1000;
/** An inode id is its level times this, plus its number on that level. */
const perLevel = 2 ** 40;

function clusterOf({ fanOuts, isCached, gone }: Shape) {
  const counts = { calls: 0, entries: 0, pieces: 0 };
  const levelOf = (inode: number) => Math.floor(inode / perLevel);
  const statusOf = (inode: number) =>
    levelOf(inode) === fanOuts.length
      ? { inode, kind: "file", size: fileBytes, nlink: 1 }
      : { inode, kind: "directory", nlink: 2 };
  const digitsIn = (directory: number) => Math.log10(fanOuts[levelOf(directory)]!);
  const entriesOf = (directory: number, from: number, length: number) => {
    const level = levelOf(directory);
    const first = (level + 1) * perLevel + (directory % perLevel) * fanOuts[level]!;
    counts.entries += length;
    return Array.from({ length }, (_, i) => ({
      name: `${from + i}`,
      status: statusOf(first + from + i),
    }));
  };
  const methods = {
    outlineDirectory: ({ directory, prefix }: { directory: number; prefix: string }) => {
      const count = 10 ** (digitsIn(directory) - prefix.length);
      const entries = count > 128 ? [] : entriesOf(directory, Number(prefix) * count, count);
      const prefixes = count > 128 ? Array.from({ length: 10 }, (_, i) => `${prefix}${i}`) : [];
      return { entries, prefixes, isListed: true };
    },
    list: (page: { directory: number; after?: string; limit: number }) => {
      const from = Number(page.after ?? -1) + 1;
      const left = fanOuts[levelOf(page.directory)]! - from;
      const entries = entriesOf(page.directory, from, Math.min(left, page.limit));
      return { entries, more: left > page.limit };
    },
    usageOf: () => ({ usages: [] }),
    cachedPieces: ({ inodes }: { inodes: number[] }) => {
      counts.pieces += inodes.length;
      const pieces = inodes.map((inode) => {
        return { bytes: fileBytes, cachedBytes: isCached(inode % perLevel) ? fileBytes : 0 };
      });
      return { pieces, unresponsive: [] };
    },
  };
  const paths = {
    stat: () => Promise.resolve(statusOf(0)),
    read: ({ name }: { name: keyof typeof methods }, request: never) => {
      counts.calls++;
      if (gone !== undefined && (request as { directory?: number }).directory === gone)
        return Promise.reject(new WeirError("NotFound", "Cannot list it"));
      return Promise.resolve(methods[name](request));
    },
  };
  return { cache: new Cache(paths as unknown as Paths), counts };
}

describe("A survey of the cache", function () {
  this.timeout(60_000);

  for (const fanOuts of [[1e6], [1000, 1000], [10, 10, 10, 10, 10, 10], [1e6, 1], [1e4, 1e5]]) {
    it(`estimates ${fanOuts.join(" × ")} files with bounded work`, async () => {
      const files = fanOuts.reduce((product, each) => product * each);
      const patterns = [(n: number) => n < 0.3 * files, (n: number) => n % 1000 < 300];
      for (const isCached of patterns) {
        const { cache, counts } = clusterOf({ fanOuts, isCached });
        const found = await cache.measure("/");
        assert.ok(found.isEstimate && Math.abs(found.percent - 30) <= 5, `${found.percent}`);
        assert.deepEqual([found.files, found.bytes], [files, files * fileBytes]);
        const { calls, entries, pieces } = counts;
        assert.ok(calls <= 2000 && entries <= 60_000 && pieces <= 8192, JSON.stringify(counts));
      }
    });
  }

  it("does not let a wait succeed on a sample that has missed the one uncached file", async () => {
    let missing = 54_321;
    const { cache } = clusterOf({ fanOuts: [100, 1000], isCached: (n) => n !== missing });
    assert.equal((await cache.measure("/")).percent, 100);
    const refused = await cache.waitFor("/", { percent: 100, timeoutMs: 0 });
    assert.deepEqual([refused.isReached, refused.percent], [false, 99.9]);
    const onSurvey = () => void (missing = -1);
    const reached = await cache.waitFor("/", { percent: 100, timeoutMs: 60_000, onSurvey });
    assert.deepEqual([reached.isReached, reached.isEstimate, reached.files], [true, false, 1e5]);
  });

  it("does not let a wait succeed on a count during which a directory has vanished", async () => {
    const { cache } = clusterOf({ fanOuts: [10, 10], isCached: () => true, gone: perLevel + 3 });
    assert.equal((await cache.waitFor("/", { percent: 100, timeoutMs: 0 })).isReached, false);
  });

  it("counts exactly only when the estimate is near the goal", async () => {
    const { cache, counts } = clusterOf({ fanOuts: [1e6], isCached: (n) => n % 2 === 0 });
    assert.equal((await cache.waitFor("/", { percent: 90, timeoutMs: 0 })).isReached, false);
    assert.ok(counts.pieces <= 8192);
  });
});

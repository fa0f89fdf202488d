import assert from "node:assert/strict";
import { type ResponseFreshness, MetadataCache } from "../../../src/client/metadata/cache.ts";
import type { Clock } from "../../../src/lib/clock.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import type { ClientCommand } from "../../../src/rpc/protocol/client-commands.ts";
import type { FileStatus } from "../../../src/rpc/protocol/namespace.ts";

const inode = 7 as InodeId;
const root = 1 as InodeId;
const status = (size: number) => ({ inode, size, version: size }) as FileStatus;

interface Set {
  readonly cache: MetadataCache;
  readonly pass: (ms: number) => void;
  /** Returns the timing of a response at log index `index` to a request sent now. */
  readonly at: (index: number) => ResponseFreshness;
}

function set(): Set {
  let nowMs = 0;
  const clock: Clock = {
    monotonicMs: () => nowMs,
    wallMs: () => nowMs,
    after: () => () => undefined,
  };
  const pass = (ms: number) => {
    nowMs += ms;
  };
  const at = (index: number) => ({ index, requestedAtMs: nowMs });
  return { cache: new MetadataCache(clock, 10), pass, at };
}

describe("the metadata cache", () => {
  it("keeps entries for one second without the feed, and no negative entries", () => {
    const { cache, pass, at } = set();
    cache.putStatus(status(1), at(5));
    cache.putAbsence(root, "a", cache.mark());
    assert.equal(cache.status(inode)?.size, 1);
    assert.equal(cache.name(root, "a"), undefined);
    pass(1001);
    assert.equal(cache.status(inode), undefined);
  });

  it("keeps no name beyond the time at which it is due for a sync", () => {
    const { cache, pass, at } = set();
    cache.onLive(true, 4);
    cache.onConfirmed(0);
    cache.putName(root, "found", inode, { ...at(5), freshForMs: 300 });
    cache.putAbsence(root, "missing", cache.mark(), 300);
    const names = () => [cache.name(root, "found"), cache.name(root, "missing")];
    pass(299);
    assert.deepEqual([...names(), cache.nameLeftMs(root, "found")], [inode, "absent", 1]);
    pass(1);
    assert.deepEqual(names(), [undefined, undefined]);
  });

  it("drops invalidated entries, and all entries after a gap or loss of the feed", () => {
    const { cache, pass, at } = set();
    cache.onLive(true, 4);
    cache.putStatus(status(1), at(5));
    cache.putName(root, "a", inode, at(5));
    cache.putAbsence(root, "b", cache.mark());
    pass(2000);
    cache.onConfirmed(1500);
    assert.equal(cache.status(inode)?.size, 1);
    assert.equal(cache.name(root, "b"), "absent");
    cache.invalidateName(root, "b", 6);
    cache.invalidateStatus(inode, 6);
    assert.equal(cache.status(inode), undefined);
    assert.equal(cache.name(root, "b"), undefined);
    assert.equal(cache.name(root, "a"), inode);
    cache.onGap(7);
    assert.equal(cache.name(root, "a"), undefined);
    cache.putName(root, "a", inode, at(7));
    cache.onLive(false, 7);
    assert.equal(cache.name(root, "a"), undefined);
  });

  it("serves entries read or confirmed within a second, and resumes once the feed is confirmed", () => {
    const { cache, pass, at } = set();
    cache.onLive(true, 4);
    cache.onConfirmed(0);
    cache.putStatus(status(1), at(5));
    cache.putName(root, "a", inode, at(5));
    cache.putAbsence(root, "b", cache.mark());
    const known = () => [cache.status(inode)?.size, cache.name(root, "a"), cache.name(root, "b")];
    pass(999);
    assert.deepEqual(known(), [1, inode, "absent"]);
    pass(1);
    assert.deepEqual(known(), [undefined, undefined, undefined]);
    cache.onConfirmed(300);
    assert.deepEqual(known(), [1, inode, "absent"]);
    pass(299);
    assert.deepEqual(known(), [1, inode, "absent"]);
    pass(1);
    assert.deepEqual(known(), [undefined, undefined, undefined]);
    cache.putStatus(status(2), at(6));
    cache.putAbsence(root, "b", cache.mark());
    assert.deepEqual(known(), [2, undefined, undefined], "what is read anew is good for a second");
    pass(1000);
    assert.deepEqual(known(), [undefined, undefined, undefined]);
  });

  it("ignores a response older than a known change", () => {
    const { cache, at } = set();
    cache.onLive(true, 0);
    const mark = cache.mark();
    cache.invalidateStatus(inode, 9);
    cache.invalidateName(root, "a", 9);
    cache.putStatus(status(1), at(8));
    cache.putAbsence(root, "a", mark);
    assert.equal(cache.status(inode), undefined);
    assert.equal(cache.name(root, "a"), undefined);
    cache.putStatus(status(2), at(9));
    assert.equal(cache.status(inode)?.size, 2);
    for (let i = 100; i < 120; i++) cache.invalidateStatus(i as InodeId, i);
    cache.putStatus({ ...status(1), inode: 8 as InodeId }, at(50));
    assert.equal(cache.status(8 as InodeId), undefined, "also of changes that it has forgotten");
  });

  it("does not replace a newer response with an older one", () => {
    const { cache, at } = set();
    for (const index of [6, 5]) {
      cache.putStatus(status(index), at(index));
      cache.putName(root, "a", index as InodeId, at(index));
    }
    assert.deepEqual([cache.status(inode)?.size, cache.name(root, "a")], [6, 6]);
  });

  it("keeps a read at the index of an invalidation, but drops a command result at that index", () => {
    const { cache, at } = set();
    cache.onLive(true, 0);
    cache.putStatus(status(1), at(9));
    cache.invalidateStatus(inode, 9);
    assert.equal(cache.status(inode)?.size, 1);
    cache.putResult(status(2), at(10));
    assert.equal(cache.status(inode)?.size, 2);
    cache.invalidateStatus(inode, 10);
    assert.equal(cache.status(inode), undefined);
  });

  it("ignores a command result if the feed already reported a change at or after its index", () => {
    for (const heard of [7, 8]) {
      const { cache, at } = set();
      cache.onLive(true, 5);
      cache.onChange({ index: heard, inodes: [inode], links: [[root, inode]] });
      cache.putResult(status(1), at(7));
      cache.putNameResult(root, "a", inode, at(7));
      assert.equal(cache.status(inode), undefined);
      assert.equal(cache.name(root, "a"), undefined);
      cache.putResult(status(2), at(9));
      cache.putNameResult(root, "a", inode, at(9));
      assert.equal(cache.status(inode)?.size, 2, "nothing is known against a later one");
      assert.equal(cache.name(root, "a"), inode);
    }
  });

  it("keeps post-op attributes until a later log entry changes them", () => {
    const { cache, pass, at } = set();
    const directory = { ...status(4), inode: root };
    const create = { kind: "create", parent: root, name: "a" } as ClientCommand;
    const result = { ok: true, status: status(1) } as const;
    const told = { appliedIndex: 6, statuses: [directory, status(2)], named: [0] };
    const heard = (index: number) =>
      cache.onChange({ index, inodes: [root, inode], links: [[root, inode]] });
    for (const isHeardBefore of [true, false]) {
      cache.onLive(true, 4);
      pass(1);
      if (isHeardBefore) heard(6);
      cache.putPostOpAttributes(told, {
        commands: [create],
        results: [result],
        requestedAtMs: at(0).requestedAtMs,
      });
      cache.putResult(status(1), at(6));
      cache.putNameResult(root, "a", inode, at(6));
      if (!isHeardBefore) heard(6);
      const known = [cache.status(root), cache.status(inode)].map((each) => each?.size);
      assert.deepEqual([...known, cache.name(root, "a")], [4, 2, inode]);
      heard(7);
      const after = [cache.status(root), cache.status(inode), cache.name(root, "a")];
      assert.deepEqual(after, [undefined, undefined, undefined]);
    }
  });

  it("drops a name when its inode's links change, and negative entries when the directory does", () => {
    const { cache, at } = set();
    const [other, directory] = [8 as InodeId, 9 as InodeId];
    const told = (index: number, links: [InodeId, InodeId][]) =>
      cache.onChange({ index, inodes: [], links });
    cache.onLive(true, 4);
    cache.onConfirmed(0);
    cache.putName(root, "a", inode, at(5));
    cache.putName(root, "b", other, at(5));
    const mark = cache.mark();
    cache.putAbsence(root, "c", mark);
    cache.putAbsence(directory, "c", mark);
    const known = () => [
      ...["a", "b", "c"].map((name) => cache.name(root, name)),
      cache.name(directory, "c"),
    ];
    told(5, [[root, inode]]);
    assert.deepEqual(known(), [inode, other, undefined, "absent"], "the answer reflects entry 5");
    told(6, [[root, inode]]);
    assert.deepEqual(known(), [undefined, other, undefined, "absent"]);
    cache.putAbsence(root, "c", mark);
    cache.putName(root, "a", inode, at(5));
    assert.deepEqual(known(), [undefined, other, undefined, "absent"], "older than the change");
  });

  it("applies a feed gap to command results too", () => {
    const { cache, at } = set();
    cache.onLive(true, 5);
    cache.onGap(8);
    cache.putResult(status(1), at(7));
    cache.putNameResult(root, "a", inode, at(8));
    assert.equal(cache.status(inode), undefined);
    assert.equal(cache.name(root, "a"), undefined);
  });

  it("measures the age of a response from the time of its request", () => {
    const { cache, pass, at } = set();
    const [asked, mark] = [at(5), cache.mark()];
    const keep = () => {
      cache.putName(root, "a", inode, asked);
      cache.putStatus(status(1), asked);
      cache.putNameResult(root, "b", inode, asked);
      cache.putResult({ ...status(1), inode: 8 as InodeId }, asked);
      const names = [cache.name(root, "a"), cache.name(root, "b")];
      return [...names, cache.status(inode)?.size, cache.status(8 as InodeId)?.size];
    };
    pass(999);
    assert.deepEqual(keep(), [inode, inode, 1, 1]);
    pass(1);
    assert.deepEqual(keep(), [undefined, undefined, undefined, undefined]);
    cache.onLive(true, 4);
    pass(9000);
    cache.onConfirmed(10_000);
    cache.putAbsence(root, "c", { ...cache.mark(), requestedAtMs: mark.requestedAtMs });
    assert.equal(cache.name(root, "c"), undefined, "absences as well");
  });

  it("A11: is bounded", () => {
    const { cache, at } = set();
    for (let i = 0; i < 100; i++) cache.putStatus({ ...status(1), inode: i as InodeId }, at(1));
    const held = Array.from({ length: 100 }, (_, i) => cache.status(i as InodeId)).filter(Boolean);
    assert.equal(held.length, 10);
  });
});

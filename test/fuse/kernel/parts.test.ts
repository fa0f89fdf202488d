/** The parts of the kernel transport that need no kernel. */
import assert from "node:assert/strict";
import { DirectoryStream } from "../../../src/fuse/kernel/directory-stream.ts";
import { PageCache, type Use } from "../../../src/fuse/kernel/caching/page-cache.ts";
import { openFlag } from "../../../src/fuse/kernel/protocol/structures.ts";
import { PendingRequests } from "../../../src/fuse/kernel/in-flight.ts";
import { OwnVersions } from "../../../src/client/files/own-versions.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import type { FileStatus } from "../../../src/rpc/protocol/namespace.ts";
import { statusOfFile } from "../status.ts";
import { ManualClock } from "../../support/manual-clock.ts";

const inode = 5 as InodeId;

describe("A paginated directory stream", () => {
  const numbered = (from: number, to: number) =>
    Array.from({ length: to - from }, (_, i) => String(from + i).padStart(6, "0"));
  const streamOf = (names: string[], listings = { count: 0 }) =>
    new DirectoryStream(async function* (after = "") {
      listings.count++;
      for (const name of [...names].sort()) {
        if (name > after && names.includes(name)) yield { name, status: statusOfFile(1) };
      }
    });
  const nameAt = async (stream: DirectoryStream, position: number) =>
    (await stream.at(position))?.name;

  it("returns each name once from one listing, even if entries overflow replies", async () => {
    const names = numbered(0, 30);
    const listings = { count: 0 };
    const stream = streamOf(names, listings);
    const seen = [];
    for (let i = 0; i < 30; i++) {
      // Position 0 would rewind the stream.
      if (i > 0) await stream.at(i);
      seen.push(await nameAt(stream, i));
    }
    assert.deepEqual(seen, names);
    assert.equal(await nameAt(stream, 30), undefined);
    assert.equal(listings.count, 1);
  });

  it("marks a repeated entry as possibly stale", async () => {
    const stream = streamOf(numbered(0, 3));
    const isDatedAt = async (position: number) => (await stream.at(position))?.isDated === true;
    assert.deepEqual([await isDatedAt(2), await isDatedAt(2)], [false, true]);
  });

  it("neither skips nor repeats existing names while others are added and removed", async () => {
    const names = numbered(0, 10);
    const stream = streamOf(names);
    for (let i = 0; i < 5; i++) await stream.at(i);
    names.splice(0, 4);
    names.push("0000025", "000020");
    const rest = [];
    for (let i = 5; ; i++) {
      const name = await nameAt(stream, i);
      if (name === undefined) break;
      rest.push(name);
    }
    assert.deepEqual(rest, ["000005", "000006", "000007", "000008", "000009"]);
    assert.equal(await nameAt(stream, 0), "0000025", "a new reading begins with what there is now");
  });

  it("seeks back to any position in a large directory with bounded memory [slow]", async () => {
    const names = numbered(0, 21_000);
    const stream = new DirectoryStream(async function* (after = "") {
      for (let i = after === "" ? 0 : Number(after) + 1; i < names.length; i++) {
        yield { name: names[i]!, status: statusOfFile(1) };
      }
    });
    for (let i = 0; i < names.length; i++) await stream.at(i);
    for (const position of [20_999, 1, 12_345, 20_000, 999, 1000]) {
      assert.equal(await nameAt(stream, position), names[position]);
    }
  });

  it("resumes after the last name following a failure", async () => {
    let fails = false;
    const stream = new DirectoryStream(async function* (after) {
      if (fails) throw new Error("away");
      yield { name: after === undefined ? "a" : "b", status: statusOfFile(1) };
      if (after === undefined) throw new Error("away");
    });
    assert.equal(await nameAt(stream, 0), "a");
    fails = true;
    await assert.rejects(stream.at(1), /away/);
    fails = false;
    assert.equal(await nameAt(stream, 1), "b");
  });
});

describe("The kernel page cache", () => {
  const { keepCache, directIo } = openFlag;

  it("survives an open only for the same version or one that this mount derived from it", () => {
    const own = new OwnVersions();
    const pages = new PageCache((inode, from, to) => own.include(inode, from, to));
    const opened = (handle: number, version: number) =>
      pages.open(handle, statusOfFile(inode, version));
    assert.equal(opened(1, 3), 0);
    assert.equal(opened(2, 3), keepCache);
    own.record(inode, { from: 3, to: 4 });
    own.record(inode, { from: 4, to: 5 });
    assert.equal(opened(3, 5), keepCache);
    own.record(inode, { from: 6, to: 7 });
    assert.equal(opened(4, 7), 0, "another client made version 6");
    assert.equal(opened(5, 8), 0);
    assert.equal(opened(6, 8), keepCache);
    pages.forget(inode);
    assert.equal(opened(7, 8), 0, "what was written here was lost");
  });

  it("does not treat a version as local if other clients wrote in between", () => {
    const own = new OwnVersions();
    own.record(inode, { from: 3, to: 5 });
    assert.ok(!own.include(inode, 3, 5));
    own.record(inode, { from: 5, to: 5 });
    assert.ok(!own.include(inode, 4, 5));
  });

  it("is invalidated on a lock only if another client has written to the file", async () => {
    const own = new OwnVersions();
    const pages = new PageCache((inode, from, to) => own.include(inode, from, to));
    let dropped = 0;
    const locked = (version: number) =>
      pages.renew(statusOfFile(inode, version), async () => {
        dropped++;
        assert.equal(pages.open(9, statusOfFile(inode, version)), 0, "nobody uses them meanwhile");
        pages.close(9);
      });
    pages.open(1, statusOfFile(inode, 3));
    await locked(3);
    own.record(inode, { from: 3, to: 4 });
    await locked(4);
    assert.equal(dropped, 0);
    await locked(5);
    assert.equal(dropped, 1);
    await locked(5);
    assert.equal(dropped, 1);
  });

  it("is bypassed by an open while a different version is being read", () => {
    const pages = new PageCache(() => false);
    let read = 1;
    assert.equal(pages.open(1, statusOfFile(inode, 1), { reads: () => read }), 0);
    assert.equal(pages.open(2, statusOfFile(inode, 2), { reads: () => 2 }), directIo);
    assert.equal(pages.close(2), false);
    pages.open(2, statusOfFile(inode, 2), { writes: true });
    assert.equal(pages.close(2), true, "the reader has pages of before that write");
    read = 2;
    assert.equal(pages.open(3, statusOfFile(inode, 2), { reads: () => 2 }), 0);
    pages.close(1);
    pages.close(3);
    assert.equal(pages.open(4, statusOfFile(inode, 3), { reads: () => 3 }), 0);
  });

  it("is not dropped by an open during writes, or after a file was filled with direct I/O", () => {
    const pages = new PageCache(() => true);
    pages.allowsDirectWrites = true;
    pages.open(1, { ...statusOfFile(inode, 1), size: 0 }, { writes: true });
    pages.close(1);
    const filled = { ...statusOfFile(inode, 2), size: 9 };
    assert.equal(pages.open(2, filled, { reads: () => 2, writes: true }), keepCache);
    assert.equal(pages.open(3, statusOfFile(inode, 3), { reads: () => 3 }), directIo | keepCache);
  });

  it("is bypassed by the sole writer of an empty file, and by all opens until writing ends", () => {
    const pages = new PageCache(() => true);
    const empty = { ...statusOfFile(inode, 1), size: 0 };
    const [writer, reader] = [{ writes: true }, { reads: () => 1 }];
    const flagsAlone = (status: FileStatus, use: Use) => {
      const flags = pages.open(9, status, use);
      assert.equal(pages.close(9), false);
      return flags & directIo;
    };
    assert.equal(flagsAlone(empty, writer), 0, "the kernel is too old");
    pages.allowsDirectWrites = true;
    assert.equal(flagsAlone(empty, writer), directIo);
    assert.equal(flagsAlone({ ...empty, size: 1 }, writer), 0);
    assert.equal(flagsAlone(empty, { ...writer, ...reader }), 0);

    pages.open(1, empty, reader);
    assert.equal(flagsAlone(empty, writer), 0, "somebody reads by the pages");
    pages.close(1);

    pages.open(1, empty, writer);
    assert.equal(pages.open(2, empty, { ...writer, ...reader }), directIo);
    assert.equal(pages.close(1), true, "the other may have mapped it");
    assert.equal(pages.open(3, empty, reader), directIo);
    pages.close(2);
    assert.equal(pages.open(4, empty, reader), 0, "nothing is kept of before");
  });
});

describe("Request interrupts", () => {
  it("abort only requests whose thread is killed, immediately or later", () => {
    const timers: (() => void)[] = [];
    const dying = new Set<number>();
    const killed: number[] = [];
    const after = (_: number, callback: () => void) => {
      timers.push(callback);
      return () => undefined;
    };
    const unanswered = new PendingRequests({
      clock: { monotonicMs: () => 0, wallMs: () => 0, after },
      signalOf: (pid) => (dying.has(pid) ? "fatal" : undefined),
      onAbandoned: (unique) => killed.push(unique),
    });
    for (const unique of [2, 4, 6, 8])
      unanswered.add(unique, unique * 100, { kind: "unlink", name: "a" });
    dying.add(200);
    for (const unique of [2, 4, 6]) unanswered.interrupt(unique);
    assert.deepEqual(killed, [2]);
    assert.ok(!unanswered.settle(2), "its answer is out");
    assert.ok(unanswered.settle(4));
    dying.add(400).add(600).add(800);
    for (const timer of timers.splice(0)) timer();
    assert.deepEqual(killed, [2, 6]);
    assert.ok(unanswered.settle(8));
    assert.equal(timers.length, 0);
  });

  it("get EINTR for a handled signal only if they have no effect and it asks to stop", () => {
    const clock = new ManualClock();
    const abandoned: number[] = [];
    const unanswered = new PendingRequests({
      clock,
      signalOf: (pid) => (pid === 1 ? "stop" : undefined),
      onAbandoned: (unique) => abandoned.push(unique),
    });
    unanswered.add(2, 1, { kind: "lookup", name: "a" });
    unanswered.add(4, 1, { kind: "unlink", name: "a" });
    unanswered.add(6, 2, { kind: "lookup", name: "a" });
    for (const unique of [2, 4, 6]) unanswered.interrupt(unique);
    assert.equal(abandoned.length, 0, "a query may still finish");
    for (let step = 0; step < 100; step++) clock.advance(100);
    assert.deepEqual(abandoned, [2]);
  });
});

import assert from "node:assert/strict";
import { isMoved } from "../../../src/client/read/layouts.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { LayoutBuilder } from "../../../src/master/reads/layouts.ts";
import type { WritebackOp } from "../../../src/master/state/core/records/writeback.ts";
import type { FileLayout, Segment } from "../../../src/rpc/protocol/types/layouts.ts";
import { commitCommand, entryOf, extentsOver, pageOf } from "../state/machine-fixture.ts";
import { LeaderFixture, obey, ObservedMachine } from "../support/leader-fixture.ts";
import { sourceOf } from "../../../src/master/state/core/file-states.ts";
import { MoveIndex } from "../../../src/master/reads/move-index.ts";

describe("LayoutBuilder", () => {
  let fixture: LeaderFixture;
  let layouts: LayoutBuilder;
  let renames: WritebackOp[];

  function start(machine = ObservedMachine.start()) {
    fixture = new LeaderFixture(machine);
    renames = [];
    layouts = new LayoutBuilder({
      reader: machine.state,
      locations: fixture.locations,
      movesOf: () => new MoveIndex(renames),
      silentMs: () => 0,
      lookup: fixture.caches.lookup,
    });
    return machine;
  }

  afterEach(() => fixture.end());

  it("shows a UFS file as blocks that any worker can load", async () => {
    const machine = start(ObservedMachine.start({ rootLoaded: false }));
    machine.done(pageOf(rootInodeId, [entryOf("f", { size: 250 })]));
    const worker = fixture.worker("w", obey);
    const { id } = machine.at("/f");
    const source = sourceOf(machine.at("/f"));
    fixture.cached.put(worker, { inode: id, ...source! }, { from: 100, to: 200 });
    const { segments, ufs } = await layouts.verified(await layouts.layoutOf(id));
    assert.deepEqual(
      segments.map(({ fileOffset, length, block, locations }) => [
        fileOffset,
        length,
        block!.blockIndex,
        block!.length,
        locations,
      ]),
      [
        [0, 100, 0, 100, []],
        [100, 100, 1, 100, [worker]],
        [200, 50, 2, 50, []],
      ],
    );
    assert.deepEqual(ufs, {
      mountId: 1,
      path: "f",
      fingerprint: "print of f",
      writeId: source!.writeId,
    });
    assert.equal(layouts.isLost(await layouts.layoutOf(id)), false);
  });

  it("paginates both extents and UFS blocks", async () => {
    const machine = start(ObservedMachine.start({ rootLoaded: false }));
    machine.done(pageOf(rootInodeId, [entryOf("f", { size: 1050 })]));
    const { id } = machine.at("/f");
    const holders = [machine.worker("w")];
    const session = machine.openSession();
    const { writeId } = machine.done({ kind: "lease", inode: id }, session);
    const extents = [1, 3, 5, 7].map((place) => ({
      fileOffset: place * 10,
      length: 10,
      writeId: writeId!,
      blockIndex: 0,
      offset: place * 10,
    }));
    const commit = commitCommand({ inode: id, writeId: writeId!, size: 1050, extents, holders });
    machine.done({ ...commit, baseVersion: machine.inode(id).version }, session);
    const whole = await layouts.layoutOf(id);
    const segments: Segment[] = [];
    const pages: number[] = [];
    for (let from: number | undefined = 0; from !== undefined;) {
      const page: FileLayout = await layouts.layoutOf(id, from, undefined, 3);
      segments.push(...page.segments);
      pages.push(page.segments.length);
      from = page.end;
    }
    assert.ok(Math.max(...pages) <= 7, `pages of ${String(pages)} segments`);
    assert.ok(pages.length >= 4);
    const bytesOf = (all: readonly Segment[]) =>
      all.flatMap(({ fileOffset, length, block }) =>
        Array.from({ length }, (_, i) => [
          fileOffset + i,
          block?.writeId,
          block && block.blockIndex * 100 + block.offset + i,
        ]),
      );
    assert.deepEqual(bytesOf(segments), bytesOf(whole.segments));
  });

  it("points to the object in a removed directory until it is deleted", async () => {
    const machine = start(ObservedMachine.start({ rootLoaded: false }));
    machine.done(pageOf(rootInodeId, [entryOf("d", { kind: "directory" })]));
    machine.done(pageOf(machine.at("/d").id, [entryOf("f", { size: 150 })]));
    const worker = fixture.worker("w", obey);
    const { id } = machine.at("/d/f");
    const source = sourceOf(machine.at("/d/f"));
    fixture.cached.put(worker, { inode: id, ...source! }, { from: 100, to: 150 });
    machine.removeTree(rootInodeId, "d");
    const { segments, ufs } = await layouts.verified(await layouts.layoutOf(id));
    assert.deepEqual(
      [segments.map(({ locations }) => locations), ufs?.path],
      [[[], [worker]], "d/f"],
    );
  });

  it("names the last holders of persisted data, unless it asks the workers", async () => {
    const machine = start();
    const [holder, reader, silent] = ["u", "v", "w"].map((name) => fixture.worker(name, obey));
    const file = machine.write("/f", 200, { session: machine.openSession(), holders: [holder!] });
    machine.settle();
    fixture.cached.put(reader!, file, { from: 0, to: 140 });
    fixture.responding.delete(silent!);
    const layout = await layouts.layoutOf(file.inode);
    const places = ({ segments }: FileLayout) => segments.map(({ locations }) => locations);
    assert.deepEqual(places(layout), [[holder], [holder]]);
    const verified = await layouts.verified(layout);
    assert.deepEqual(places(verified), [[reader], []]);
    assert.deepEqual(verified.segments[1]!.partial, [{ worker: reader, bytes: 40 }]);
    const salvaged = await layouts.verified(layout, { anyChance: true });
    assert.deepEqual(places(salvaged), Array(2).fill([reader, silent]));
  });

  it("takes a file whose object is gone for lost only if no worker caches it", async () => {
    const machine = start();
    const worker = fixture.worker("w", obey);
    const file = machine.write("/f", 100, { session: machine.openSession(), holders: [worker] });
    machine.settle();
    machine.done({ kind: "unlink", parent: rootInodeId, name: "f", held: false });
    machine.settle();
    assert.equal(await layouts.isMissing(file.inode), true);
    fixture.cached.put(worker, file, { from: 0, to: 100 });
    assert.equal(await layouts.isMissing(file.inode), false);
    fixture.responding.delete(worker);
    assert.equal(await layouts.isMissing(file.inode), false, "it is silent, but not lost");
  });

  it("clips to the requested range and file size", async () => {
    const machine = start(ObservedMachine.start({ rootLoaded: false }));
    machine.done(pageOf(rootInodeId, [entryOf("f", { size: 250 })]));
    const { id } = machine.at("/f");
    const part = await layouts.layoutOf(id, 150, 60);
    assert.deepEqual(
      part.segments.map(({ fileOffset, length, block }) => [fileOffset, length, block!.offset]),
      [
        [150, 50, 50],
        [200, 10, 0],
      ],
    );
    assert.deepEqual((await layouts.layoutOf(id, 250, 10)).segments, []);
    assert.deepEqual((await layouts.layoutOf(id, 1e9, 10)).segments, []);
  });

  it("shows holes and lists holders before cached replicas", async () => {
    const machine = start();
    const session = machine.openSession();
    const [holder, cache] = [machine.worker("holder"), machine.worker("cache")];
    const made = machine.create("/f", { lease: true }, session);
    const { writeId } = machine.inode(made.inode).lease!;
    machine.done(
      commitCommand({
        inode: made.inode,
        writeId,
        size: 300,
        extents: extentsOver(writeId, 120, 180),
        holders: [holder],
        release: true,
      }),
      session,
    );
    fixture.locations.put(cache, made.inode, writeId, [0, 1]);
    const { segments } = await layouts.layoutOf(made.inode);
    assert.deepEqual(
      segments.map(({ fileOffset, length, block, locations }) => [
        fileOffset,
        length,
        block?.offset,
        locations,
      ]),
      [
        [0, 120, undefined, []],
        [120, 60, 20, [holder, cache]],
        [180, 120, undefined, []],
      ],
    );
  });

  it("reports a file as lost until its holder returns", async () => {
    const machine = start();
    const session = machine.openSession();
    const holder = machine.worker("holder");
    const { inode, writeId } = machine.write("/f", 150, { holders: [holder], session });
    assert.equal(await layouts.isMissing(inode), false);
    machine.done({ kind: "workerLost", worker: holder });
    assert.equal(await layouts.isMissing(inode), true);
    const cache = machine.worker("cache");
    fixture.locations.put(cache, inode, writeId, [0]);
    assert.equal(await layouts.isMissing(inode), true, "one of two blocks is not enough");
    fixture.locations.put(cache, inode, writeId, [0, 1]);
    assert.equal(await layouts.isMissing(inode), false);
    fixture.locations.removeWorker(cache);
    machine.worker("holder");
    assert.equal(await layouts.isMissing(inode), false);
  });

  it("uses the old UFS path while a rename is pending", async () => {
    const machine = start(ObservedMachine.start({ rootLoaded: false }));
    machine.done(pageOf(rootInodeId, [entryOf("f")]));
    const session = machine.openSession();
    const { id } = machine.at("/f");
    machine.done(
      {
        kind: "rename",
        sourceParent: rootInodeId,
        sourceName: "f",
        targetParent: rootInodeId,
        targetName: "g",
        noReplace: true,
      },
      session,
    );
    renames = machine.pending();
    assert.equal((await layouts.layoutOf(id)).ufs!.path, "f");
    machine.settle();
    renames = [];
    assert.equal((await layouts.layoutOf(id)).ufs!.path, "g");
  });

  it("marks a cached layout as outdated when a load records other holders", async () => {
    const machine = start(ObservedMachine.start({ rootLoaded: false }));
    machine.done(pageOf(rootInodeId, [entryOf("f", { size: 250 })]));
    const holders = [fixture.worker("w", obey)];
    const { id: inode } = machine.at("/f");
    const cached = await layouts.layoutOf(inode);
    machine.done({ kind: "setLastHolders", inode, writeId: cached.ufs!.writeId, holders });
    const { status, segments } = await layouts.layoutOf(inode);
    assert.deepEqual([segments[0]!.locations, isMoved(cached, status)], [holders, true]);
  });

  it("rejects non-files", async () => {
    const machine = start();
    await assert.rejects(layouts.layoutOf(rootInodeId), (error) => hasCode(error, "IsDirectory"));
    const link = machine.create("/l", { fileKind: "symlink", target: "x" });
    await assert.rejects(layouts.layoutOf(link.inode), (error) =>
      hasCode(error, "InvalidArgument"),
    );
    await assert.rejects(layouts.layoutOf(999 as never), (error) => hasCode(error, "NotFound"));
  });

  it("stops at the extent limit and resumes there", async () => {
    const machine = start();
    const worker = machine.worker("w");
    const session = machine.openSession();
    const { inode, writeId } = machine.write("/f", 10, { holders: [worker], session });
    const lease = machine.done({ kind: "lease", inode }, session);
    const extents = [20, 40, 60].map((fileOffset, blockIndex) => {
      return { fileOffset, length: 5, writeId: lease.writeId!, blockIndex, offset: 0 };
    });
    const of = { inode, writeId: lease.writeId!, size: 90, extents, holders: [worker] };
    machine.done(commitCommand({ ...of, baseVersion: 2 }), session);
    assert.notEqual(writeId, lease.writeId);
    const whole = await layouts.layoutOf(inode);
    assert.equal(whole.end, undefined);
    const segments: unknown[] = [];
    for (let at: number | undefined = 0, ends = [25, 65, undefined]; at !== undefined;) {
      const page = await layouts.layoutOf(inode, at, 1000, 2);
      segments.push(...page.segments);
      assert.equal(page.end, ends.shift());
      at = page.end;
    }
    const told = whole.segments.filter(({ block }) => block !== undefined);
    const found = (segments as typeof told).filter(({ block }) => block !== undefined);
    assert.deepEqual(found, told);
  });
});

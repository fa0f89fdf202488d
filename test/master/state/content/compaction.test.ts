/** Tests compaction of small extents across leader changes and concurrent writes. */
import assert from "node:assert/strict";
import {
  type InodeId,
  rootInodeId,
  type SessionId,
  type WorkerId,
  type WriteId,
} from "../../../../src/lib/ids.ts";
import { compactionThreshold } from "../../../../src/master/state/extents/compaction.ts";
import { replaceLimit } from "../../../../src/master/state/extents/extent-rows.ts";
import { compactKey, blockFileKey } from "../../../../src/master/state/core/keys.ts";
import { blockFileOf, blockFileUse } from "../../../../src/master/state/core/block-file-queries.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import type { Extent } from "../../../../src/rpc/protocol/types/layouts.ts";
import {
  blockSizeBytes,
  commitCommand,
  createCommand,
  Machine,
  requestOf,
} from "../machine-fixture.ts";

const count = compactionThreshold + 200;

class Scattered {
  readonly machine: Machine;
  readonly session: SessionId;
  readonly worker: WorkerId;
  readonly inode: InodeId;

  /** Creates a file with one-byte extents at every other offset. */
  constructor(extentCount = count) {
    this.machine = Machine.make();
    this.session = this.machine.openSession();
    this.worker = this.machine.worker("w");
    const writeType = "MUST_CACHE";
    const { status } = this.machine.done(createCommand(rootInodeId, "a", { writeType }));
    this.inode = status!.inode;
    for (let from = 0; from < extentCount; from += 400) {
      const to = Math.min(from + 400, extentCount);
      this.write(Array.from({ length: to - from }, (_, i) => 2 * (from + i)));
    }
  }

  get of() {
    return this.machine.inode(this.inode);
  }

  /** Writes at the given offsets in one commit. */
  write(offsets: readonly number[], length = 1): void {
    const { machine, inode, session, worker } = this;
    const { writeId, status } = machine.done({ kind: "lease", inode }, session);
    const extents: Extent[] = offsets.map((fileOffset, i) => {
      const place = i * blockSizeBytes;
      return {
        fileOffset,
        length,
        writeId: writeId!,
        blockIndex: place / blockSizeBytes,
        offset: 0,
      };
    });
    const size = Math.max(status!.size, offsets.at(-1)! + length);
    const of = { inode, writeId: writeId!, size, extents, holders: [worker], release: true };
    machine.done(commitCommand({ ...of, baseVersion: status!.version }), session);
  }

  start(from = 0, to = 1600) {
    const { inode } = this;
    return this.machine.done({ kind: "startCompaction", inode, from, to }).writeId!;
  }

  end(writeId?: WriteId): void {
    this.machine.done({ kind: "endCompaction", inode: this.inode, writeId });
  }

  compactCommand(writeId: WriteId): Extract<Command, { kind: "compactContent" }> {
    return { kind: "compactContent", inode: this.inode, writeId, holders: [this.worker] };
  }

  isWanted(): boolean {
    return this.machine.state.get(compactKey(this.inode)) !== undefined;
  }
}

describe("compaction of extents", function () {
  this.timeout(60_000);

  it("is requested for many small extents and keeps the version", () => {
    assert.ok(!new Scattered(compactionThreshold).isWanted());
    const world = new Scattered();
    assert.ok(world.isWanted());
    const { version, size, mtime } = world.of;
    const writeId = world.start();
    world.machine.done(world.compactCommand(writeId));
    // 800 extents are 16 blocks.
    assert.equal(world.of.extentCount, count - 800 + 16);
    assert.deepEqual([world.of.version, world.of.size, world.of.mtime], [version, size, mtime]);
    const made = blockFileOf(world.machine.state, world.inode, writeId)!;
    assert.deepEqual([made.references, made.size, made.holders], [16, 1600, [world.worker]]);
    world.end();
    assert.ok(!world.isWanted());
  });

  it("notifies readers of the new layout", () => {
    const world = new Scattered();
    const writeId = world.start();
    const { machine } = world;
    const command = world.compactCommand(writeId);
    const { changes } = machine.apply(requestOf([command]));
    assert.deepEqual([...changes.inodes], [world.inode]);
    assert.ok(world.of.placement! > writeId);
  });

  it("frees replaced block files once unreferenced", () => {
    const world = new Scattered();
    const { machine, inode } = world;
    const before = machine.state.entries("blockFile/").length;
    machine.done(world.compactCommand(world.start(0, 2 * replaceLimit - 1)));
    machine.done(world.compactCommand(world.start(2 * replaceLimit - 1, 2 * count - 1)));
    assert.equal(machine.state.entries("blockFile/").length, before + 2);
    assert.equal(machine.state.entries("garbage/").length, before);
    machine.clusterTimeMs += 1000;
    const keys = machine.state.entries("garbage/").map(([key]) => key);
    machine.done({ kind: "reapGarbage", keys });
    assert.equal(machine.state.entries("blockFile/").length, 2);
    assert.ok(machine.state.get(blockFileKey(inode, world.of.compaction!.done!)));
  });

  it("aborts and orphans its block file if its range changes [slow]", () => {
    const changes: ((world: Scattered) => void)[] = [
      (world) => world.write([1599]),
      (world) => world.write([0]),
      (world) => world.machine.done({ kind: "truncate", inode: world.inode, size: 1599 }),
      (world) => world.machine.done({ kind: "truncate", inode: world.inode, size: 0 }),
      (world) => {
        world.machine.done({ kind: "persist", inode: world.inode });
        world.machine.settle();
      },
    ];
    for (const change of changes) {
      const world = new Scattered();
      const { machine, inode } = world;
      const writeId = world.start();
      assert.equal(blockFileUse(machine.state, { inode, writeId }), "writing");
      change(world);
      assert.equal(blockFileUse(machine.state, { inode, writeId }), "unknown");
      machine.refused("Stale", world.compactCommand(writeId));
    }
  });

  it("survives writes outside its range", () => {
    const world = new Scattered();
    const writeId = world.start();
    world.write([1600]);
    world.machine.done({ kind: "truncate", inode: world.inode, size: 2300 });
    world.machine.done({ kind: "truncate", inode: world.inode, size: 9000 });
    world.machine.done(world.compactCommand(writeId));
    assert.equal(world.of.extentCount, 1150 - 800 + 16);
  });

  it("runs one at a time, and any leader can abort it", () => {
    const world = new Scattered();
    const { machine, inode } = world;
    const first = world.start();
    machine.refused("Busy", { kind: "startCompaction", inode, from: 0, to: 100 });
    machine.refused("Busy", { kind: "endCompaction", inode, writeId: undefined });
    world.end(first);
    world.end(first);
    const second = world.start();
    world.end(first);
    machine.refused("Stale", world.compactCommand(first));
    machine.done(world.compactCommand(second));
    machine.refused("Stale", world.compactCommand(second));
  });

  it("stays requested if the file changed since the scan", () => {
    const world = new Scattered();
    const { machine, inode } = world;
    const { version } = world.of;
    world.write([1600]);
    const wanted = () => machine.state.entries("compact/").length;
    machine.refused("Stale", { kind: "endCompaction", inode, writeId: undefined, version });
    assert.equal(wanted(), 1);
    const now = world.of.version;
    machine.done({ kind: "endCompaction", inode, writeId: undefined, version: now });
    assert.equal(wanted(), 0);
  });

  it("requires holders and a bounded range whose extent count shrinks", () => {
    const world = new Scattered();
    const { machine, inode } = world;
    for (const [from, to] of [
      [0, 0],
      [0, 2 * count],
    ] as const) {
      machine.refused("InvalidArgument", { kind: "startCompaction", inode, from, to });
    }
    const large = world.start(0, 2 * replaceLimit + 1);
    machine.refused("InvalidArgument", world.compactCommand(large));
    world.end(large);
    const one = world.start(0, 1);
    machine.refused("InvalidArgument", world.compactCommand(one));
    world.end(one);
    const nobody = world.start();
    machine.refused("InvalidArgument", { ...world.compactCommand(nobody), holders: [] });
    const { session } = world;
    machine.refused("NotPermitted", { kind: "startCompaction", inode, from: 0, to: 9 }, session);
  });

  it("is not requested again until fragmentation doubles", () => {
    const world = new Scattered();
    world.end();
    for (let at = 2 * count; at <= 4 * count; at += 800) {
      assert.ok(!world.isWanted());
      world.write(Array.from({ length: 400 }, (_, i) => at + 2 * i));
    }
    assert.ok(world.isWanted());
  });

  it("is not requested for large extents", () => {
    const world = new Scattered(10);
    for (let block = 1; block < 6; block++) {
      world.write(
        Array.from({ length: 300 }, (_, i) => block * 30_000 + i * blockSizeBytes),
        blockSizeBytes - 1,
      );
    }
    assert.ok(world.of.extentCount > compactionThreshold);
    assert.ok(!world.isWanted());
  });

  it("leaves nothing of a deleted file", () => {
    const world = new Scattered();
    const { machine } = world;
    world.start();
    machine.done({ kind: "unlink", parent: rootInodeId, name: "a", held: false });
    for (let i = 0; i < 20 && machine.state.entries("garbage/").length > 0; i++) {
      machine.clusterTimeMs += 1000;
      for (const [key] of machine.state.entries("clearing/")) {
        const generation = key.charCodeAt(key.length - 1);
        machine.done({ kind: "clearExtents", inode: world.inode, generation });
      }
      const keys = machine.state.entries("garbage/").map(([key]) => key);
      machine.done({ kind: "reapGarbage", keys });
    }
    assert.equal(machine.inode(world.inode), undefined);
    assert.equal(machine.state.entries("compact/").length, 0);
  });
});

describe("a commit over very many extents", function () {
  this.timeout(60_000);

  it("applies in bounded parts that only the same command can continue [slow]", () => {
    const world = new Scattered(3 * replaceLimit);
    const { machine, inode, session, worker } = world;
    machine.isChecked = false;
    const { writeId, status } = machine.done({ kind: "lease", inode }, session);
    const extents: Extent[] = [];
    for (let at = 0; at < status!.size; at += blockSizeBytes) {
      const length = Math.min(blockSizeBytes, status!.size - at);
      const blockIndex = at / blockSizeBytes;
      extents.push({ fileOffset: at, length, writeId: writeId!, blockIndex, offset: 0 });
    }
    const { version, size } = status!;
    const holders = [worker];
    const of = { inode, writeId: writeId!, size, extents, holders, release: true };
    const command = commitCommand({ ...of, baseVersion: version });
    let max = 0;
    let parts = 0;
    for (; ; parts++) {
      const before = machine.state.rowsUsed;
      const result = machine.run(command, session);
      max = Math.max(max, machine.state.rowsUsed - before);
      if (result.ok) break;
      assert.deepEqual([result.code, world.of.version], ["Busy", version + parts + 1]);
      const stale = commitCommand({ ...of, baseVersion: version - 1 });
      machine.refused("VersionConflict", stale, session);
    }
    assert.equal(parts, 3);
    assert.ok(max < 5 * replaceLimit, `${String(max)} rows`);
    machine.isChecked = true;
    assert.equal(world.of.extentCount, extents.length);
    machine.refused("LeaseLost", command, session);
  });
});

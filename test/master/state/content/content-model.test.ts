/** Checks file content against a byte array under random writes, truncates and persists. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import type {
  InodeId,
  SessionId,
  WritebackOpId,
  WorkerId,
  WriteId,
} from "../../../../src/lib/ids.ts";
import { rootInodeId } from "../../../../src/lib/ids.ts";
import { extentsOf } from "../../../../src/master/reads/listings.ts";
import { clearStepLimit, decodeExtent } from "../../../../src/master/state/extents/extent-rows.ts";
import { clearingOfKey, extentRange } from "../../../../src/master/state/core/keys.ts";
import { isSuperseded } from "../../../../src/master/state/writeback/superseded.ts";
import { holesOf } from "../../../../src/master/state/core/queries.ts";
import {
  blockFileOf,
  blockFileUse,
  visibleSource,
} from "../../../../src/master/state/core/block-file-queries.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import type { Extent } from "../../../../src/rpc/protocol/types/layouts.ts";
import { followInMemory } from "../history/another-master.ts";
import { blockSizeBytes, commitCommand, entryOf, Machine, pageOf } from "../machine-fixture.ts";
import { persistenceOf, sourceOf } from "../../../../src/master/state/core/file-states.ts";

/** Identifies a byte by where it was written. Holes read as 0. */
type Byte = string | 0;

const range = fc.record({ at: fc.nat(400), length: fc.integer({ min: 1, max: 150 }) });
const step = fc.oneof(
  fc.record({
    kind: fc.constant("write"),
    ranges: fc.array(range, { maxLength: 3 }),
    release: fc.boolean(),
    /** An earlier truncate in the same log entry. */
    cutTo: fc.option(fc.nat(500), { nil: undefined }),
  }),
  /** More unmergeable extents than one command can remove. */
  fc.record({ kind: fc.constant("scatter"), at: fc.nat(300), count: fc.constantFrom(501, 700) }),
  fc.record({ kind: fc.constant("cutTail"), at: fc.nat(300), keeps: fc.nat(300) }),
  /** More extents than one command replaces, and a write over all of them. */
  fc.record({ kind: fc.constant("cover"), over: fc.nat(300) }),
  fc.record({
    kind: fc.constant("compact"),
    from: fc.nat(1200),
    length: fc.integer({ min: 1, max: 1500 }),
  }),
  fc.record({ kind: fc.constant("compacted"), how: fc.constantFrom("done", "twice", "given up") }),
  fc.record({ kind: fc.constant("compactedAll") }),
  /** Relocates every nth extent. */
  fc.record({ kind: fc.constant("evacuate"), every: fc.integer({ min: 1, max: 20 }) }),
  fc.record({ kind: fc.constant("evacuated") }),
  fc.record({ kind: fc.constant("endBlockFileGc"), deadBytes: fc.constantFrom(0, 1, 2 ** 40) }),
  fc.record({ kind: fc.constant("punch"), from: fc.nat(1500), bytes: fc.nat(1500) }),
  fc.record({ kind: fc.constant("truncate"), size: fc.oneof(fc.nat(500), fc.nat(1500)) }),
  fc.record({ kind: fc.constant("truncateTwice"), sizes: fc.tuple(fc.nat(500), fc.nat(500)) }),
  fc.record({ kind: fc.constant("start") }),
  fc.record({ kind: fc.constant("finish"), fails: fc.boolean() }),
  fc.record({ kind: fc.constant("persist") }),
  fc.record({ kind: fc.constant("reap") }),
  fc.record({ kind: fc.constant("clear") }),
  fc.record({ kind: fc.constant("retain") }),
  fc.record({ kind: fc.constant("release"), version: fc.boolean() }),
);
type Step = typeof step extends fc.Arbitrary<infer T> ? T : never;

/** Punches a hole in a UFS object, amid more extents than one command can remove. */
const manyAroundHole: Step[] = [
  { kind: "punch", from: 0, bytes: 1 },
  { kind: "scatter", at: 0, count: 501 },
];

/** Removes all data that was appended to a UFS object. */
const holeBehindObject: Step[] = [
  { kind: "write", ranges: [{ at: 250, length: 40 }], release: false, cutTo: undefined },
  { kind: "punch", from: 250, bytes: 40 },
];

/** Random runs rarely finish a compaction. This one races with a write and is reported twice. */
const compactedBesideWrite: Step[] = [
  { kind: "scatter", at: 0, count: 501 },
  { kind: "scatter", at: 1002, count: 501 },
  { kind: "compact", from: 100, length: 700 },
  { kind: "write", ranges: [{ at: 900, length: 40 }], release: true, cutTo: undefined },
  { kind: "compacted", how: "twice" },
];

/** Extends and truncates a file while its old tail is still being cleared. */
const cutOverTail: Step[] = [
  { kind: "cover", over: 1 },
  { kind: "scatter", at: 3, count: 501 },
  { kind: "truncateTwice", sizes: [1, 3] },
  { kind: "truncateTwice", sizes: [2, 1] },
];

/** Leaves extents that refer to the UFS object by its former write id. */
const punchedDuringUpload: Step[] = [
  { kind: "truncate", size: 4 },
  { kind: "start" },
  { kind: "punch", from: 2, bytes: 1 },
  { kind: "finish", fails: false },
  { kind: "retain" },
  { kind: "cover", over: 2 },
];

/** A truncation to the same size writes back only the mtime. */
const touchedOnly: Step[] = [
  { kind: "truncate", size: 5 },
  { kind: "start" },
  { kind: "finish", fails: false },
];

/** Overwrites, truncates and persists extents between their copy and their relocation. */
const evacuatedBesideWrite: Step[] = [
  { kind: "write", ranges: [{ at: 20, length: 60 }], release: true, cutTo: undefined },
  { kind: "write", ranges: [{ at: 260, length: 30 }], release: true, cutTo: undefined },
  { kind: "retain" },
  { kind: "evacuate", every: 1 },
  { kind: "start" },
  { kind: "write", ranges: [{ at: 40, length: 10 }], release: true, cutTo: 280 },
  { kind: "finish", fails: false },
  { kind: "evacuated" },
  { kind: "reap" },
  { kind: "evacuate", every: 1 },
  { kind: "endBlockFileGc", deadBytes: 1 },
];

/** One file, its UFS object, and one writer that appends to its block file. */
class World {
  readonly machine: Machine;
  readonly session: SessionId;
  readonly worker: WorkerId;
  readonly inode: InodeId;
  bytes: Byte[];
  /** Object content by fingerprint. The UFS holds the latest. */
  readonly objects = new Map<string, readonly Byte[]>();
  /** Bytes of block files by write id. */
  readonly blockFiles = new Map<WriteId, Byte[]>();
  /** A reader's session, which holds one version of the file. */
  readonly reader: SessionId;
  held: { version: number; extents: readonly Extent[] } | undefined;
  /** The write id and data of the running compaction. */
  compacting: { writeId: WriteId; bytes: readonly Byte[] } | undefined;
  /** The write id and extents of the running garbage collection. */
  evacuating: { writeId: WriteId; extents: readonly Extent[] } | undefined;
  /** The running persist, with the content that it read at its start. */
  inFlight: { op: WritebackOpId; bytes: readonly Byte[]; version: number } | undefined;

  constructor(size: number) {
    this.machine = Machine.make();
    this.session = this.machine.openSession();
    this.reader = this.machine.openSession();
    this.worker = this.machine.worker("w");
    const mounted = this.machine.done({
      kind: "mount",
      parent: rootInodeId,
      name: "m",
      uri: "file:///m",
      readOnly: false,
      options: {},
    });
    this.bytes = Array.from({ length: size }, (_, i) => `object ${String(i)}`);
    this.objects.set("first", this.bytes);
    const entries = [entryOf("x", { size, fingerprint: "first" })];
    this.machine.done(pageOf(mounted.status!.inode, entries));
    this.inode = this.machine.at("/m/x").id;
  }

  do(step: Step): void {
    const { machine, inode } = this;
    if ("ranges" in step) this.write(step.ranges, step.release, step.cutTo);
    else if ("count" in step) this.scatter(step.at, step.count);
    else if ("keeps" in step) {
      this.scatter(step.at, 700);
      this.truncate(step.at + step.keeps);
    } else if ("over" in step) this.cover(step.over);
    else if ("bytes" in step) this.punch(step.from, step.from + step.bytes);
    else if ("length" in step) this.compact(step.from, step.length);
    else if ("how" in step) this.compacted(step.how);
    else if (step.kind === "compactedAll") this.compactedAll();
    else if ("every" in step) this.evacuate(step.every);
    else if (step.kind === "evacuated") this.evacuated();
    else if (step.kind === "endBlockFileGc") this.endBlockFileGc(step.deadBytes);
    else if ("size" in step) this.truncate(step.size);
    else if ("sizes" in step) this.truncate(...step.sizes);
    else if (step.kind === "start") this.start();
    else if ("fails" in step) this.finish(step.fails);
    else if (step.kind === "persist") machine.done({ kind: "persist", inode });
    else if (step.kind === "clear") this.clear();
    else if (step.kind === "retain") this.retain();
    else if (step.kind === "release") this.release("version" in step && step.version);
    else this.reap();
  }

  reap(): void {
    const { machine } = this;
    machine.clusterTimeMs += 1000;
    const keys = machine.state.entries("garbage/").map(([key]) => key);
    machine.done({ kind: "reapGarbage", keys });
  }

  retain(): void {
    const { machine, inode } = this;
    const { version } = machine.inode(inode);
    const source = sourceOf(machine.inode(inode));
    if (this.held !== undefined) return;
    machine.done({ kind: "retain", inode, version }, this.reader);
    // Skip persisted extents, which are read from the UFS.
    const extents = this.#resolved().filter(({ writeId }) => writeId !== source?.writeId);
    this.held = { version, extents };
  }

  release(isVersion: boolean): void {
    const { machine, inode, held } = this;
    if (held === undefined) return;
    const { version } = held;
    if (isVersion) machine.done({ kind: "release", inode, version }, this.reader);
    machine.done({ kind: "release", inode }, this.reader);
    this.held = undefined;
  }

  /** Checks that the held version is readable from block files or the UFS. */
  checkHeld(): void {
    const { machine, inode, held } = this;
    if (held === undefined) return;
    const adopted = sourceOf(machine.inode(inode))?.writeId;
    const extents = held.extents.filter(({ writeId }) => writeId !== adopted);
    this.held = { ...held, extents };
    for (const { writeId } of extents) {
      const kept = blockFileOf(machine.state, inode, writeId);
      assert.ok(kept, `version ${String(held.version)} is read, and ${String(writeId)} is gone`);
    }
  }

  /** Returns the live extent rows. */
  #stored(): Extent[] {
    const file = this.machine.inode(this.inode);
    const prefix = extentRange(file).from.slice(0, -8);
    const end = file.cleared?.tailFrom ?? file.size;
    return this.machine.state
      .entries(prefix)
      .map(decodeExtent)
      .filter(({ fileOffset }) => fileOffset < end);
  }

  /** Like `#stored`, but names the UFS object by its current write id, as readers see it. */
  #resolved(): Extent[] {
    const { content } = this.machine.inode(this.inode);
    return this.#stored().map((extent) =>
      content.kind === "spliced" && extent.writeId === content.named
        ? { ...extent, writeId: content.source.writeId }
        : extent,
    );
  }

  /** Runs one clearing step and returns whether more remain. */
  clear(): boolean {
    const [first, ...others] = this.machine.state.entries("clearing/");
    if (first === undefined) return false;
    const { hasMore } = this.machine.done({ kind: "clearExtents", ...clearingOfKey(first[0]) });
    return hasMore === true || others.length > 0;
  }

  scatter(at: number, count: number): void {
    const ranges = Array.from({ length: count }, (_, i) => ({ at: at + 2 * i, length: 1 }));
    this.write(ranges, false);
  }

  write(ranges: readonly { at: number; length: number }[], release: boolean, cutTo?: number): void {
    const { machine, inode } = this;
    const reach = Math.max(0, ...ranges.map(({ at, length }) => at + length));
    const isLong = cutTo !== undefined && machine.inode(inode).extentCount > clearStepLimit;
    if (isLong || reach > (machine.inode(inode).cleared?.tailFrom ?? reach)) {
      if (!isLong) this.#refusedAtTail();
      while (this.clear());
      if (isLong) return;
    }
    const leased = machine.done({ kind: "lease", inode }, this.session);
    const writeId = leased.writeId!;
    const blockFile = this.blockFiles.get(writeId) ?? [];
    this.blockFiles.set(writeId, blockFile);
    const extents: Extent[] = [];
    const cut: Command[] = cutTo === undefined ? [] : [{ kind: "truncate", inode, size: cutTo }];
    const isCut = cutTo !== undefined && cutTo !== this.bytes.length;
    if (cutTo !== undefined) this.#resize(cutTo);
    let size = this.bytes.length;
    let end = 0;
    for (const { at, length } of [...ranges].sort((a, b) => a.at - b.at)) {
      for (let fileOffset = Math.max(at, end); fileOffset < at + length;) {
        const place = blockFile.length;
        const offset = place % blockSizeBytes;
        const part = Math.min(at + length - fileOffset, blockSizeBytes - offset);
        const blockIndex = (place - offset) / blockSizeBytes;
        extents.push({ fileOffset, length: part, writeId, blockIndex, offset });
        while (this.bytes.length < fileOffset) this.bytes.push(0);
        for (let i = 0; i < part; i++) {
          const byte = `write ${String(writeId)} ${String(place + i)}`;
          blockFile.push(byte);
          this.bytes[fileOffset + i] = byte;
        }
        fileOffset += part;
        end = fileOffset;
      }
      size = Math.max(size, end);
    }
    const { version } = leased.status!;
    const commit = commitCommand({
      inode,
      writeId,
      baseVersion: isCut ? version + 1 : version,
      size,
      extents,
      holders: [this.worker],
      release,
    });
    machine.allDone([...cut, commit], this.session);
  }

  /** Overwrites a range from front to back in parts, each of which creates a version. */
  cover(over: number): void {
    const { machine, inode } = this;
    this.scatter(0, 700);
    this.scatter(1400, 700);
    const before = [...this.bytes];
    const leased = machine.done({ kind: "lease", inode }, this.session);
    const writeId = leased.writeId!;
    const blockFile = this.blockFiles.get(writeId) ?? [];
    this.blockFiles.set(writeId, blockFile);
    const extents: Extent[] = [];
    const to = 2800 - over;
    for (let fileOffset = over; fileOffset < to;) {
      const place = blockFile.length;
      const offset = place % blockSizeBytes;
      const length = Math.min(to - fileOffset, blockSizeBytes - offset);
      const blockIndex = (place - offset) / blockSizeBytes;
      extents.push({ fileOffset, length, writeId, blockIndex, offset });
      for (let i = 0; i < length; i++) {
        this.bytes[fileOffset + i] = `write ${String(writeId)} ${String(place + i)}`;
        blockFile.push(this.bytes[fileOffset + i]!);
      }
      fileOffset += length;
    }
    const { version, size } = leased.status!;
    const holders = [this.worker];
    const of = { inode, writeId, baseVersion: version, size: Math.max(size, to), extents, holders };
    for (let parts = 1; ; parts++) {
      const result = machine.run(commitCommand(of), this.session);
      if (result.ok) break;
      assert.equal(result.code, "Busy");
      assert.ok(parts < 10, "it does not come to an end");
      assert.equal(machine.inode(inode).version, version + parts);
      const found = this.#readBy(this.#resolved());
      const end = found.findIndex((byte, i) => byte !== this.bytes[i]);
      assert.deepEqual(found.slice(end), before.slice(end), "it is done from the start on");
    }
  }

  punch(from: number, to: number): void {
    const { machine, inode } = this;
    const { size, cleared } = machine.inode(inode);
    // A range that is being cleared rejects new data, but is already a hole.
    const end = Math.min(to, size);
    const before = machine.inode(inode).version;
    for (let parts = 0; ; parts++) {
      const result = machine.run({ kind: "punch", inode, from, to }, this.session);
      if (result.ok) break;
      if (result.code === "NotSupported") {
        assert.ok(machine.inode(inode).extentCount > clearStepLimit || cleared !== undefined);
        return;
      }
      assert.equal(result.code, "Busy");
      assert.ok(parts < 10, "it does not come to an end");
    }
    const isData = this.bytes.slice(from, end).some((byte) => byte !== 0);
    assert.ok(!isData || machine.inode(inode).version > before, "a hole without a version");
    for (let at = from; at < end; at++) this.bytes[at] = 0;
  }

  /** Starts compacting a range and reads it as a worker would. */
  compact(from: number, length: number): void {
    const { machine, inode } = this;
    const node = machine.inode(inode);
    if (node.compaction?.isWanted !== true) return;
    const to = Math.min(from + length, node.size, node.cleared?.tailFrom ?? node.size);
    const command = { kind: "startCompaction", inode, from, to } as const;
    if (node.compaction.running !== undefined) {
      machine.refused("Busy", command);
      return;
    }
    if (node.content.kind === "object" || from >= to) {
      machine.refused("InvalidArgument", command);
      return;
    }
    const writeId = machine.done(command).writeId!;
    const bytes = this.bytes.slice(from, to);
    assert.equal(blockFileUse(machine.state, { inode, writeId }), "writing");
    this.compacting = { writeId, bytes };
  }

  compacted(how: "done" | "twice" | "given up"): void {
    const { machine, inode, compacting, worker } = this;
    if (compacting === undefined) return;
    this.compacting = undefined;
    const { writeId, bytes } = compacting;
    const before = machine.inode(inode);
    const ended = { kind: "endCompaction", inode, writeId } as const;
    if (how === "given up") machine.done(ended);
    const command = { kind: "compactContent", inode, writeId, holders: [worker] } as const;
    const result = machine.run(command);
    const { extentCount, compaction, ...after } = machine.inode(inode);
    if (result.ok) {
      this.blockFiles.set(writeId, [...bytes]);
      assert.ok(extentCount < before.extentCount);
      assert.equal(after.version, before.version);
    } else {
      const isOver = before.compaction?.running?.writeId !== writeId || how === "given up";
      assert.equal(result.code, isOver ? "Stale" : "InvalidArgument", result.detail);
      machine.done(ended);
      assert.equal(blockFileUse(machine.state, { inode, writeId }), "unknown");
    }
    if (how === "twice" || !result.ok) machine.refused("Stale", command);
    assert.equal(machine.inode(inode).compaction?.running, undefined);
    assert.ok(compaction);
  }

  compactedAll(): void {
    const { machine, inode } = this;
    const { compaction } = machine.inode(inode);
    const command = { kind: "endCompaction", inode, writeId: undefined } as const;
    if (compaction?.running !== undefined) machine.refused("Busy", command);
    else machine.done(command);
  }

  /** Starts garbage collection of arbitrary extents and reads them as a worker would. */
  evacuate(every: number): void {
    const { machine, inode } = this;
    // Files this small have too few dead bytes to trigger garbage collection.
    if (machine.inode(inode).blockFileGc?.isWanted !== true) this.#waste();
    if (machine.inode(inode).blockFileGc?.isWanted !== true) return;
    const extents: Extent[] = [];
    const bytes: Byte[] = [];
    for (const [i, extent] of this.#stored().entries()) {
      if (i % every > 0 || bytes.length + extent.length > blockSizeBytes) continue;
      extents.push(extent);
      bytes.push(...this.bytes.slice(extent.fileOffset, extent.fileOffset + extent.length));
    }
    const writeId = machine.done({ kind: "startBlockFileGc", inode }).writeId!;
    this.blockFiles.set(writeId, bytes);
    this.evacuating = { writeId, extents };
  }

  evacuated(): void {
    const { machine, inode, evacuating, worker } = this;
    if (evacuating === undefined) return;
    this.evacuating = undefined;
    const { version, extentCount } = machine.inode(inode);
    machine.done({ kind: "moveExtents", inode, holders: [worker], ...evacuating });
    const after = machine.inode(inode);
    assert.deepEqual([after.version, after.extentCount], [version, extentCount]);
  }

  /** Ends garbage collection. Data copied so far is orphaned, and a late report is ignored. */
  endBlockFileGc(deadBytes: number): void {
    const { machine, inode, evacuating, worker } = this;
    this.evacuating = undefined;
    machine.done({ kind: "endBlockFileGc", inode, deadBytes });
    if (evacuating === undefined) return;
    machine.refused("Stale", { kind: "moveExtents", inode, holders: [worker], ...evacuating });
    assert.equal(blockFileUse(machine.state, { inode, writeId: evacuating.writeId }), "unknown");
  }

  /** Writes the file's first byte after many dead bytes in the block file. */
  #waste(): void {
    const { writeId } = this.machine.done({ kind: "lease", inode: this.inode }, this.session);
    const blockFile = this.blockFiles.get(writeId!) ?? [];
    blockFile.length += 10_000_000;
    this.blockFiles.set(writeId!, blockFile);
    this.write([{ at: 0, length: 1 }], true);
  }

  /** Writes to a range that awaits clearing are rejected, and the client retries. */
  #refusedAtTail(): void {
    const { machine, inode, session } = this;
    const { writeId, status } = machine.done({ kind: "lease", inode }, session);
    const fileOffset = machine.inode(inode).cleared!.tailFrom!;
    const extent = { fileOffset, length: 1, writeId: writeId!, blockIndex: 0, offset: 0 };
    const size = Math.max(status!.size, fileOffset + 1);
    const holders = [this.worker];
    const command = commitCommand({ inode, writeId: writeId!, size, holders, extents: [extent] });
    machine.refused("Busy", { ...command, baseVersion: status!.version }, session);
  }

  /** Truncates to each size in one log entry. */
  truncate(...sizes: readonly number[]): void {
    const { inode, machine } = this;
    machine.allDone(
      sizes.map((size) => ({ kind: "truncate", inode, size })),
      this.session,
    );
    for (const size of sizes) this.#resize(size);
  }

  #resize(size: number): void {
    while (this.bytes.length < size) this.bytes.push(0);
    this.bytes.length = size;
  }

  /** Starts the first persist that is not superseded. Superseded ones finish immediately. */
  start(): void {
    if (this.inFlight !== undefined) return;
    for (const op of this.machine.pending()) {
      if (!isSuperseded(this.machine.state, op)) {
        const { version } = this.machine.inode(this.inode);
        this.inFlight = { op: op.id, bytes: [...this.bytes], version };
        return;
      }
      this.machine.ufsDone(op.id);
    }
  }

  finish(fails: boolean): void {
    if (this.inFlight === undefined) return;
    const { op, bytes, version } = this.inFlight;
    const queued = this.machine.pending().find(({ id }) => id === op)!.action;
    this.inFlight = undefined;
    if (fails) {
      this.machine.ufsDone(op, { error: "the store is full" });
      return;
    }
    if (queued.kind === "setAttributes") {
      this.machine.ufsDone(op, { fingerprint: [...this.objects.keys()][0]! });
      return;
    }
    const fingerprint = `of ${String(op)}`;
    // The new UFS object replaces the previous one.
    this.objects.clear();
    this.objects.set(fingerprint, bytes);
    const isLater = queued.kind === "persist" && queued.version !== version;
    const written = isLater ? { written: { version, size: bytes.length } } : {};
    this.machine.run({ kind: "ufsDone", op, fingerprint, error: undefined, ...written });
  }

  /** Reads the file as a client would, through extents, block files and the UFS. */
  async read(): Promise<Byte[]> {
    const { size } = this.machine.inode(this.inode);
    return this.#readBy(await extentsOf(this.machine.state, this.inode, { from: 0, to: size }));
  }

  #readBy(extents: readonly Extent[]): Byte[] {
    const file = this.machine.inode(this.inode);
    if (file.content.kind === "object") return [...this.objects.get(sourceOf(file)!.fingerprint)!];
    const bytes: Byte[] = Array.from({ length: file.size }, () => 0 as const);
    for (let i = 0; i < (visibleSource(file)?.end ?? 0); i++) {
      bytes[i] = this.objects.get(sourceOf(file)!.fingerprint)![i]!;
    }
    for (const { fileOffset, length, writeId, blockIndex, offset } of extents) {
      const source = sourceOf(file);
      const from =
        source?.writeId === writeId
          ? this.objects.get(source.fingerprint)!
          : this.blockFiles.get(writeId)!;
      for (let i = 0; i < length; i++) {
        bytes[fileOffset + i] = from[blockIndex * blockSizeBytes + offset + i]!;
      }
    }
    return bytes;
  }
}

describe("content", () => {
  it("reads as it was written, whatever is persisted, overwritten and reclaimed between [slow]", async function () {
    this.timeout(120_000);
    const work = fc.array(step, { maxLength: 25 });
    await fc.assert(
      fc.property(fc.nat(350), work, async (size, steps) => {
        const world = new World(size);
        world.machine.isAskedTwice = true;
        const byVersion = new Map<number, string>();
        for (const each of steps) {
          world.do(each);
          world.checkHeld();
          const file = world.machine.inode(world.inode);
          assert.equal(file.size, world.bytes.length);
          const found = await world.read();
          assert.deepEqual(found, world.bytes);
          const zeros = world.bytes.filter((byte) => byte === 0).length;
          assert.ok((holesOf(file) ?? 0) <= zeros, "data counts as a hole");
          const known = byVersion.get(file.version);
          assert.equal(known ?? found.join(), found.join(), "one version, two contents");
          byVersion.set(file.version, found.join());
        }
        await followInMemory(world.machine);
      }),
      {
        numRuns: 60,
        examples: [
          [250, holeBehindObject],
          [250, compactedBesideWrite],
          [250, evacuatedBesideWrite],
          [0, cutOverTail],
          [5, touchedOnly],
          [3, punchedDuringUpload],
        ],
      },
    );
  });

  it("is eventually persisted in full [slow]", async () => {
    await fc.assert(
      fc.property(fc.nat(350), fc.array(step, { maxLength: 15 }), (size, steps) => {
        const world = new World(size);
        for (const each of steps) world.do(each);
        world.write([], true);
        // A file that the UFS rejected stays unpersisted until a persist is requested again.
        world.machine.done({ kind: "persist", inode: world.inode });
        for (let i = 0; i < 100 && world.machine.pending().length > 0; i++) {
          world.start();
          world.finish(false);
        }
        const file = world.machine.inode(world.inode);
        assert.equal(persistenceOf[file.writeback.kind], "persisted");
        assert.deepEqual(world.objects.get(sourceOf(file)!.fingerprint), world.bytes);
      }),
      { numRuns: 25, examples: [[2, manyAroundHole]] },
    );
  });

  it("leaves nothing behind once the file is gone [slow]", async function () {
    this.timeout(120_000);
    await fc.assert(
      fc.property(fc.nat(350), fc.array(step, { maxLength: 15 }), (size, steps) => {
        const world = new World(size);
        const { machine, session } = world;
        for (const each of steps) world.do(each);
        const parent = machine.at("/m").id;
        machine.done({ kind: "unlink", parent, name: "x", held: false }, session);
        machine.done({ kind: "closeSession", session });
        machine.done({ kind: "closeSession", session: world.reader });
        for (let i = 0; i < 30 && machine.state.entries("garbage/").length > 0; i++) {
          while (world.clear());
          world.reap();
        }
        assert.equal(machine.inode(world.inode), undefined);
        for (const prefix of [
          "extent/",
          "extents/",
          "clearing/",
          "compact/",
          "sparse/",
          "blockFile/",
          "dirty/",
          "short/",
          "garbage/",
        ]) {
          assert.deepEqual(machine.state.entries(prefix), [], prefix);
        }
      }),
      { numRuns: 25 },
    );
  });
});

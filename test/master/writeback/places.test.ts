/** Checks when rewritten files and commit markers reach the UFS, relative to other changes. */
import assert from "node:assert/strict";
import { posix } from "node:path";
import * as fc from "fast-check";
import { seededRandom } from "../../../src/lib/clock.ts";
import { commitMarkerDepthOf } from "../../../src/lib/commit-markers.ts";
import { type ErrorCode, WeirError } from "../../../src/lib/errors.ts";
import { type InodeId, positionOf, rootInodeId } from "../../../src/lib/ids.ts";
import { targetPathOf } from "../../../src/master/state/writeback/base-versions.ts";
import { placeOf } from "../../../src/master/state/writeback/places.ts";
import { maxWaitMs } from "../../../src/master/writeback/backpressure.ts";
import { oldestChangeMs } from "../../../src/master/writeback/status/backlog-age.ts";
import { noPolicy } from "../../../src/rpc/protocol/path-policy.ts";
import { checkInvariants } from "../state/invariants.ts";
import { createCommand } from "../state/machine-fixture.ts";
import { World } from "../support/writeback-world.ts";

/** Makes changes by path, and remembers the order in which contents were written. */
class Files {
  readonly world: World;
  /** The UFS refuses uploads to this path. */
  refused: string | undefined;
  refusal: ErrorCode = "UfsRejected";
  /** From 900 bytes on, a file has too many extents for a batch. */
  size = 24;
  readonly #contents: string[] = [];
  #fillers = 0;

  /** With "objects", the UFS is `world.bucket`, which has keys and directory markers. */
  constructor(isBucket: boolean | "objects" = true) {
    const world = new World(seededRandom(1), { isBucket: isBucket === "objects" });
    this.world = world;
    if (isBucket === true) world.mountAsBucket();
    const write = world.ufs.write.bind(world.ufs);
    world.ufs.write = (path, ...rest) =>
      path === this.refused
        ? Promise.reject(new WeirError(this.refusal, "refused"))
        : write(path, ...rest);
  }

  /** Returns the directory entry for a path, and creates the directories above it. */
  link(path: string): { parent: InodeId; name: string } {
    const { machine, top } = this.world;
    const names = path.split("/");
    let parent = top;
    for (const name of names.slice(0, -1)) {
      machine.run(createCommand(parent, name, { fileKind: "directory", mode: 0o755 }));
      parent = machine.child(parent, name)!;
    }
    return { parent, name: names.at(-1)! };
  }

  inode(path: string): InodeId | undefined {
    const { parent, name } = this.link(path);
    return this.world.machine.child(parent, name);
  }

  /** Returns the new content's number. Later contents have higher ones. */
  write(path: string): number {
    const { parent, name } = this.link(path);
    const { machine, session } = this.world;
    const create = createCommand(parent, name, { lease: true, exclusive: false });
    const { inode } = machine.done(create, session).status!;
    this.world.writeEnd(inode, { from: 0, to: this.size, release: true });
    return this.#contents.push(this.world.contentOf(inode));
  }

  save(path: string): number {
    const content = this.write(`${path}.tmp`);
    this.rename(`${path}.tmp`, path);
    return content;
  }

  /** Writes a file in a new directory, which then replaces the file's own. That has no other entries. */
  swap(path: string): number {
    const directory = posix.dirname(path);
    const content = this.write(`${directory}.tmp/${posix.basename(path)}`);
    if (this.inode(path) !== undefined) this.unlink(path);
    this.world.machine.done({ kind: "rmdir", ...this.link(directory) });
    this.rename(`${directory}.tmp`, directory);
    return content;
  }

  /** Writes a file as the S3 API does. Returns its inode too. */
  put(path: string, isConditional = false): [number, InodeId] {
    const { machine, session } = this.world;
    const { parent, name } = this.link(path);
    const unnamed = createCommand(parent, name, { lease: true, unnamed: true });
    const { inode } = machine.done(unnamed, session).status!;
    this.world.writeEnd(inode, { from: 0, to: this.size, release: true });
    const publish = { inode, parent, name, expected: undefined, isConditional };
    machine.done({ kind: "publish", ...publish }, session);
    return [this.#contents.push(this.world.contentOf(inode)), inode];
  }

  rename(from: string, to: string): void {
    const [source, target] = [this.link(from), this.link(to)];
    const names = { sourceName: source.name, targetName: target.name, noReplace: false };
    const parents = { sourceParent: source.parent, targetParent: target.parent };
    this.world.machine.done({ kind: "rename", ...names, ...parents });
  }

  unlink(path: string): void {
    this.world.machine.done({ kind: "unlink", ...this.link(path), held: false });
  }

  chmod(path: string, mode: number): void {
    const none = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
    this.world.machine.done({ kind: "setAttributes", inode: this.inode(path)!, mode, ...none });
  }

  touch(path: string, sec: number): void {
    const none = { mode: undefined, uid: undefined, gid: undefined, atime: undefined };
    const mtime = { sec, nsec: 0 };
    this.world.machine.done({ kind: "setAttributes", inode: this.inode(path)!, mtime, ...none });
  }

  /** Queues uploads in another tree. They have too many extents for a batch. */
  fill(count: number): void {
    const { machine, session } = this.world;
    const { parent } = this.link("filler/f");
    for (let i = 0; i < count; i++) {
      const create = createCommand(parent, `${this.#fillers++}`, { lease: true });
      const { inode } = machine.done(create, session).status!;
      this.world.writeEnd(inode, { from: 0, to: 900, release: true });
    }
  }

  /** Returns the number of the content that the UFS has, or 0. */
  stored(path: string): number {
    const { ufs, bucket } = this.world;
    const found = ufs.nodes.get(path) ?? bucket.objects.get(path);
    return this.#contents.indexOf(String(found?.content)) + 1;
  }

  /** Runs until the UFS has at least this content. */
  untilStored(path: string, content: number): Promise<void> {
    return this.world.runUntil(() => this.stored(path) >= content);
  }

  /** Returns why the newest operation on a path waits. */
  reasonOf(path: string): string {
    const op = this.world.machine.pending().findLast((each) => targetPathOf(each) === path)!;
    const start = this.world.leader.queue.startOf(op);
    return start === "now" ? start : start.reason;
  }

  untilWaits(path: string, reason: string): Promise<void> {
    return this.world.runUntil(() => this.reasonOf(path) === reason);
  }
}

describe("the order of write-back", () => {
  let files: Files;
  afterEach(() => files?.world.end());

  /** More than the leader loads or starts at a time. */
  const backlog = 600;
  const saves: Record<string, (path: string, round: number) => number> = {
    "in place": (path) => files.write(path),
    "in place, with a chmod": (path, round) => {
      files.chmod(path, round % 2 === 0 ? 0o600 : 0o644);
      return files.write(path);
    },
    "by rename": (path) => files.save(path),
    "by HTTP upload": (path) => files.put(path)[0],
    "after its removal": (path) => {
      files.unlink(path);
      return files.write(path);
    },
  };
  for (const [way, save] of Object.entries(saves)) {
    for (const isBucket of way === "by rename" ? [true, false] : [true]) {
      it(`keeps the place of a file saved ${way} in a ${isBucket ? "bucket" : "file system"} [slow]`, async () => {
        files = new Files(isBucket);
        files.size = 900;
        files.write("d/f");
        // Behind a queued mkdir, the backlog would take no slots.
        files.fill(1);
        await files.world.settle();
        save("d/f", 0);
        files.fill(backlog);
        save("d/f", 1);
        files.world.newLeader();
        await files.untilStored("d/f", save("d/f", 2));
        assert.ok(files.world.ufs.nodes.size < backlog - 128, "it has waited for the backlog");
      }).timeout(60_000);
    }
  }

  const replacements: Record<string, () => number> = {
    "by HTTP upload": () => files.put("ck/f")[0],
    "after its removal": () => {
      if (files.inode("ck/f") !== undefined) files.unlink("ck/f");
      return files.write("ck/f");
    },
    "with its directory": () => files.swap("ck/f"),
  };

  /** Calls `change` during each upload. Returns a list that gets the kinds of their results. */
  function duringUploads(change: () => void): string[] {
    const { world } = files;
    const results: string[] = [];
    world.execute = async (task, run) => {
      if (task.kind !== "writebackOp" || task.action.kind !== "persist") return run();
      change();
      for (let i = 0; i < 12; i++) await world.steps.next();
      const index = results.push("failed") - 1;
      const result = await run();
      results[index] = result.kind;
      return result;
    };
    return results;
  }

  for (const [way, save] of Object.entries(replacements)) {
    it(`finishes an upload although a file is replaced ${way} during each one`, async () => {
      files = new Files();
      files.size = 900;
      const { world } = files;
      let latest = save();
      let left = 6;
      duringUploads(() => {
        if (left-- > 0) latest = save();
      });
      for (const round of [1, 2]) {
        await files.untilStored("ck/f", files.stored("ck/f") + 1);
        assert.ok(left >= 0, `each upload is cancelled in round ${round}`);
      }
      await world.settle();
      assert.equal(files.stored("ck/f"), latest);
      assert.deepEqual([...world.ufs.nodes.keys()].filter((path) => /^\.?[ct]/.test(path)).sort(), [
        "ck",
        "ck/f",
      ]);
      checkInvariants(world.machine.state);
    }).timeout(60_000);
  }

  it("keeps up with a directory that is replaced again and again behind slow uploads [slow]", async () => {
    files = new Files();
    const { world } = files;
    files.write("ck/f");
    files.fill(1);
    await world.settle();
    let round = 0;
    world.execute = async (task, run) => {
      if (task.kind === "writebackOp" && task.action.kind === "persist") {
        const isFiller = task.action.path.startsWith("filler/");
        for (const end = round + 60; isFiller && round < end;) await world.steps.next();
      }
      return run();
    };
    const stored = new Set<number>();
    const opsOf = (prefix: string) =>
      world.machine.pending().filter((op) => targetPathOf(op).startsWith(prefix)).length;
    for (let save = 0; save < 10; save++) {
      files.fill(100 - opsOf("filler/"));
      files.swap("ck/f");
      await world.runUntil(() => {
        stored.add(files.stored("ck/f"));
        return ++round % 100 === 0;
      });
    }
    assert.ok(Math.max(...stored) > 3, `only ${[...stored].join()} were stored`);
    assert.ok(opsOf("ck") < 20, "its operations pile up");
  }).timeout(120_000);

  it("cancels the upload of a scratch file, also if its name was used long before", async () => {
    files = new Files();
    files.size = 900;
    const results = duringUploads(() => files.unlink("f"));
    for (let i = 0; i < 2; i++) {
      files.save("f");
      await files.world.settle();
      files.world.machine.clusterTimeMs += 3_600_000;
    }
    assert.deepEqual(results, ["failed", "failed"]);
  }).timeout(60_000);

  it("cancels the upload of a checkpoint that is removed after its directory was renamed", async () => {
    files = new Files();
    files.size = 900;
    let step = 0;
    const results = duringUploads(() => {
      files.rename(`tmp-${step}`, `ck-${step}`);
      files.unlink(`ck-${step}/w`);
    });
    for (; step < 2; step++) {
      files.write(`tmp-${step}/w`);
      await files.world.settle();
    }
    assert.deepEqual(results, ["failed", "failed"]);
    assert.deepEqual(
      [...files.world.ufs.nodes.keys()].filter((path) => /^(ck|tmp)-/.test(path)).sort(),
      ["ck-0", "ck-1"],
    );
  }).timeout(60_000);

  for (const stuck of ["write", "mkdir"] as const) {
    it(`lets a rename and a delete pass a ${stuck} that lacks space`, async () => {
      files = new Files(false);
      const { ufs } = files.world;
      files.write("d/old");
      await files.world.settle();
      const call = ufs[stuck].bind(ufs) as (...args: unknown[]) => Promise<never>;
      ufs[stuck] = (...args: unknown[]): Promise<never> =>
        ufs.nodes.has("d/old") || ufs.nodes.has("e/old")
          ? Promise.reject(new WeirError("NoSpace", "it is full"))
          : call(...args);
      const content = files.write("d/sub/new");
      files.write("d/_SUCCESS");
      const untilMs = files.world.machine.clusterTimeMs + 60_000;
      await files.world.runUntil(() => files.world.machine.clusterTimeMs > untilMs);
      files.rename("d", "e");
      files.unlink("e/old");
      await files.world.settle();
      assert.equal(files.stored("e/sub/new"), content);
      const paths = [...ufs.nodes.keys()].filter((path) => /^\.?[de]/.test(path));
      assert.deepEqual(paths.sort(), ["e", "e/_SUCCESS", "e/sub", "e/sub/new"]);
      checkInvariants(files.world.machine.state);
    }).timeout(60_000);
  }

  /** Each queues work that lacks space, and a change of `d` that cannot pass it. Returns d's path. */
  const obstacles: Record<string, () => string> = {
    "a chown": () => {
      files.write("d/new");
      const none = { mode: undefined, atime: undefined, mtime: undefined };
      const inode = files.inode("d")!;
      files.world.machine.done({ kind: "setAttributes", inode, uid: 7, gid: 7, ...none });
      return "d";
    },
    "a rename that follows a save by rename": () => {
      files.save("d/saved");
      files.rename("d", "e");
      return "e";
    },
    "a rename that follows a mkdir and a chmod": () => {
      files.link("d/sub/f");
      files.write("d/sub/f");
      files.chmod("d/sub", 0o700);
      files.rename("d", "e");
      return "e";
    },
  };
  for (const [obstacle, arrange] of Object.entries(obstacles)) {
    it(`frees a full disk by a delete behind ${obstacle}, and spares the objects in use`, async () => {
      files = new Files(false);
      const { world } = files;
      const { ufs, machine } = world;
      for (const name of ["old", "open", "saved"]) files.write(`d/${name}`);
      const moved = files.write("d/moved");
      files.chmod("d", 0o750);
      await world.settle();
      for (const stuck of ["write", "mkdir"] as const) {
        const call = ufs[stuck].bind(ufs) as (...args: unknown[]) => Promise<never>;
        ufs[stuck] = (...args: unknown[]): Promise<never> =>
          ufs.nodes.has("d/old") || ufs.nodes.has("e/old")
            ? Promise.reject(new WeirError("NoSpace", "it is full"))
            : call(...args);
      }
      const path = arrange();
      const untilMs = machine.clusterTimeMs + 60_000;
      await world.runUntil(() => machine.clusterTimeMs > untilMs);
      const open = files.inode(`${path}/open`)!;
      machine.done({ kind: "unlink", ...files.link(`${path}/open`), held: true }, world.session);
      files.chmod(`${path}/old`, 0o600);
      files.rename(`${path}/moved`, `${path}/kept`);
      files.write(`${path}/moved`);
      for (const name of ["moved", "old"]) files.unlink(`${path}/${name}`);
      await world.settle();
      assert.equal(files.stored(`${path}/kept`), moved);
      assert.equal(files.stored(`${path}/old`) + files.stored(`${path}/open`), 0);
      assert.equal(await world.read(open), world.contentOf(open));
      assert.deepEqual([...machine.state.entries("conflict/")], []);
      checkInvariants(machine.state);
    }).timeout(60_000);
  }

  it("holds the new mtime of an old marker for the data of a job that runs again", async () => {
    files = new Files();
    const { world } = files;
    files.write("d/data");
    files.write("d/_SUCCESS");
    await world.settle();
    files.refused = "d/data";
    files.refusal = "NoSpace";
    const content = files.write("d/data");
    files.touch("d/_SUCCESS", 5000);
    const untilMs = world.machine.clusterTimeMs + 20_000;
    await world.runUntil(() => world.machine.clusterTimeMs > untilMs);
    assert.equal(files.reasonOf("d/_SUCCESS"), "markerAfterData");
    files.refused = undefined;
    await world.settle();
    assert.equal(files.stored("d/data"), content);
  });

  it("keeps an upload that lacks space before a marker that is renamed into place", async () => {
    files = new Files(false);
    const { machine, ufs } = files.world;
    const write = ufs.write.bind(ufs);
    ufs.write = (path, ...rest) =>
      path.endsWith("/data")
        ? Promise.reject(new WeirError("NoSpace", "it is full"))
        : write(path, ...rest);
    files.write("d/data");
    files.save("d/_SUCCESS");
    files.rename("d", "e");
    const untilMs = machine.clusterTimeMs + 60_000;
    await files.world.runUntil(() => machine.clusterTimeMs > untilMs);
    assert.equal(files.reasonOf("e/_SUCCESS"), "markerAfterData");
    assert.equal(files.stored("d/_SUCCESS") + files.stored("e/_SUCCESS"), 0);
  });

  for (const end of ["keeps changing", "is closed", "has a link renamed"]) {
    it(`stores all links of an open file that ${end} after its upload was queued`, async () => {
      files = new Files();
      const { world } = files;
      files.write("f");
      const inode = files.inode("f")!;
      world.machine.done({ kind: "link", inode, ...files.link("l") });
      await world.settle();
      let size = files.size;
      const append = () => world.writeEnd(inode, { from: size, to: ++size, release: false });
      const sizeAt = (path: string) => String(world.ufs.nodes.get(path)?.content).length;
      append();
      world.machine.done({ kind: "persist", inode });
      append();
      if (end === "keeps changing") {
        world.execute = (_task, run) => {
          append();
          return run();
        };
      } else if (end === "is closed") {
        await world.runUntil(() => {
          const { version, persistedVersion } = world.machine.inode(inode);
          return version === persistedVersion || world.machine.pending().length === 0;
        });
        assert.equal(sizeAt("f"), size);
        world.close(inode);
      } else files.rename("l", "m");
      await world.settle();
      for (const path of ["f", end === "has a link renamed" ? "m" : "l"])
        assert.ok(sizeAt(path) >= files.size + 2, path);
      checkInvariants(world.machine.state);
    });
  }

  it("keeps the places of many files that are all removed and then written again", () => {
    files = new Files();
    const { machine } = files.world;
    const paths = Array.from({ length: 200 }, (_, rank) => `d/rank-${rank}`);
    const places = () => machine.pending().map(placeOf).sort();
    for (const path of paths) files.write(path);
    files.fill(20);
    const before = places();
    for (const path of paths) files.unlink(path);
    for (const path of paths) files.write(path);
    assert.deepEqual(places(), before);
    checkInvariants(machine.state);
    machine.settle();
    files.write("f");
    assert.deepEqual([...machine.state.entries("ufsplace/")], []);
  }).timeout(60_000);

  it("counts the time for which uploads are refused, although deletes pass", async () => {
    files = new Files(false);
    const { world } = files;
    files.write("old");
    await world.settle();
    [files.refused, files.refusal] = ["new", "NoSpace"];
    files.write("new");
    const { mountId } = world.machine.pending()[0]!;
    const untilMs = world.clock.monotonicMs() + 60_000;
    await world.runUntil(() => world.clock.monotonicMs() > untilMs);
    let rounds = 0;
    const secondsAfter = async () => {
      await world.runUntil(() => world.machine.pending().length === 1);
      await world.runUntil(() => rounds++ % 4 === 3);
      return world.leader.queue.refusalOf(mountId)!.forMs / 1000;
    };
    files.unlink("old");
    assert.ok((await secondsAfter()) > 45);
    files.write("small");
    assert.ok((await secondsAfter()) < 15);
  });

  it("finds the oldest change at the end of a long queue [slow]", async () => {
    files = new Files();
    const { world } = files;
    const { machine } = world;
    files.write("f");
    machine.wallSeconds += 3600;
    const fromSeconds = machine.wallSeconds;
    for (let i = 0; i < 300; i++) files.write(`${i}`);
    files.write("f");
    const { id, mountId } = machine.pending().at(-1)!;
    await world.runUntil(() => world.leader.queue.progressOf(mountId, id) !== undefined);
    assert.ok(machine.pending().length > 256);
    const ageMs = await oldestChangeMs(machine.state, fromSeconds * 1000, world.leader.queue);
    assert.ok(ageMs! >= 3_600_000);
  }).timeout(60_000);

  it("recognizes commit markers", () => {
    const depths = {
      _SUCCESS: 1,
      "t/_SUCCESS.crc": undefined,
      "t/_delta_log/1.json": 2,
      "t/my_delta_log/1.json": undefined,
      "t/_delta_log/1.parquet": undefined,
      "metadata/v1.metadata.json": 2,
      "t/metadata/v1.json": undefined,
      "t/a.done": 1,
      "t/aba": undefined,
      "t/ab-ba": 1,
    };
    for (const [path, depth] of Object.entries(depths))
      assert.equal(commitMarkerDepthOf(path, ["*.done", "ab*ba"]), depth, path);
  });

  for (const end of ["retryWriteback", "discardWriteback"] as const) {
    it(`holds a marker behind a failed upload until ${end}, and no other`, async () => {
      files = new Files();
      const { world } = files;
      const policy = { ...noPolicy, commitMarkers: ["*.done"] };
      world.machine.done({ kind: "setPathPolicy", inode: world.top, policy });
      files.refused = "staged/data";
      const data = files.write("staged/data");
      files.rename("staged", "t/part");
      const marker = files.write("t/job.done");
      await files.untilStored("t/later", files.write("t/later"));
      await files.untilStored("u/_SUCCESS", files.write("u/_SUCCESS"));
      await files.untilWaits("t/job.done", "markerHeld");
      world.newLeader();
      await files.untilWaits("t/job.done", "markerHeld");
      world.machine.done({ kind: end, op: world.machine.pending()[0]!.id });
      await files.untilStored("t/job.done", marker);
      assert.equal(files.stored("t/part/data"), end === "retryWriteback" ? data : 0);
    });
  }

  it("lets a marker pass later uploads and open files, and drops a removed one", async () => {
    files = new Files();
    files.write("t/open");
    await files.world.settle();
    files.world.writeEnd(files.inode("t/open")!, { from: 0, to: 24, release: false });
    const marker = files.write("t/_SUCCESS");
    files.refused = "t/later";
    files.write("t/later");
    await files.untilStored("t/_SUCCESS", marker);
    files.write("t/_SUCCESS");
    await files.untilWaits("t/_SUCCESS", "markerHeld");
    files.unlink("t/_SUCCESS");
    await files.world.runUntil(() => files.stored("t/_SUCCESS") === 0);
  });

  for (const [isBucket, change] of [
    [false, "chmod"],
    [false, "rename"],
    [true, "rename"],
  ] as const) {
    it(`holds markers for a file rewritten after a ${change} of their directory in a ${isBucket ? "bucket" : "file system"}`, async () => {
      files = new Files(isBucket);
      const { world } = files;
      const tree = change === "rename" ? "u" : "t";
      const names = ["data", "_delta_log/0.json", "_delta_log/1.json", "_SUCCESS"];
      const contents = names.map((name) => files.write(`t/${name}`));
      if (change === "rename") files.rename("t", "u");
      else files.chmod("t", 0o700);
      contents[0] = files.write(`${tree}/data`);
      files.refused = `${tree}/later`;
      files.write(files.refused);
      await world.runUntil(() => {
        const stored = names.map((name) => files.stored(`t/${name}`) || files.stored(`u/${name}`));
        const count = stored.filter(Boolean).length;
        assert.deepEqual(stored.slice(0, count), contents.slice(0, count));
        return count === names.length;
      });
      checkInvariants(world.machine.state);
    });
  }

  /** Each brings the marker into place, and returns its last content. */
  const arrivals: Record<string, (path: string) => number> = {
    "a rename": (path) => files.save(path),
    "two renames and a chmod": (path) => {
      files.save(path);
      const content = files.save(path);
      files.chmod(path, 0o640);
      return content;
    },
    "a link": (path) => {
      const content = files.write("source");
      if (files.inode(path) !== undefined) files.unlink(path);
      files.world.machine.done({
        kind: "link",
        inode: files.inode("source")!,
        ...files.link(path),
      });
      return content;
    },
    "a conditional write": (path) => files.put(path, true)[0],
  };
  for (const [way, arrive] of Object.entries(arrivals)) {
    for (const [store, change] of [
      ["file system", "chmod"],
      ["file system", "rename"],
      ["bucket", "rename"],
    ] as const) {
      it(`holds a marker from ${way} for a file saved after a ${change} of its directory in a ${store}`, async () => {
        files = new Files(store === "bucket");
        const { world } = files;
        const tree = change === "rename" ? "u" : "t";
        const stored = (name: string) => files.stored(`t/${name}`) || files.stored(`u/${name}`);
        const old = files.write(way === "a conditional write" ? "t/data" : "t/_SUCCESS");
        await world.settle();
        files.write("t/data");
        const marker = arrive("t/_SUCCESS");
        if (change === "rename") files.rename("t", "u");
        else files.chmod("t", 0o700);
        const data = files.save(`${tree}/data`);
        await world.runUntil(() => {
          if (stored("_SUCCESS") > old) assert.equal(stored("data"), data, "the marker is first");
          return world.machine.pending().length === 0;
        });
        assert.equal(files.stored(`${tree}/_SUCCESS`), marker);
        const paths = [...world.ufs.nodes.keys()].filter((path) => /^[tu]\//.test(path));
        assert.deepEqual(paths.sort(), [`${tree}/_SUCCESS`, `${tree}/data`]);
        assert.deepEqual([...world.machine.state.entries("conflict/")], []);
        checkInvariants(world.machine.state);
      });
    }
  }

  it("hides the old marker from a directory's new readers while the new one is held", async () => {
    files = new Files(false);
    const { world } = files;
    const old = files.write("t/_SUCCESS");
    files.chmod("t", 0o700);
    await world.settle();
    files.write("t/data");
    const marker = files.save("t/_SUCCESS");
    files.chmod("t", 0o755);
    files.write("t/data");
    files.refused = "t/data";
    await files.untilWaits("t/_SUCCESS", "markerHeld");
    assert.equal(files.stored("t/_SUCCESS"), old);
    assert.equal(world.ufs.nodes.get("t/_SUCCESS")!.stat.mode & 0o77, 0);
    assert.equal(
      await world.read(files.inode("t/_SUCCESS")!),
      world.contentOf(files.inode("t/_SUCCESS")!),
    );
    files.refused = undefined;
    await world.settleFailed();
    assert.equal(files.stored("t/_SUCCESS"), marker);
    checkInvariants(world.machine.state);
  });

  for (const tree of ["t", "t/p"]) {
    it(`holds a marker for a file that waits for a chmod of ${tree} and a deeper marker`, async () => {
      files = new Files(false);
      files.link("t/p/q/f");
      await files.world.settle();
      files.write("t/p/data");
      const marker = files.write("t/_SUCCESS");
      files.write("t/p/q/_SUCCESS");
      files.chmod(tree, 0o700);
      const data = files.write("t/p/data");
      await files.untilStored("t/_SUCCESS", marker);
      assert.equal(files.stored("t/p/data"), data);
      await files.world.settle();
    });
  }

  it("takes the predecessors of a conditional write past the backlog [slow]", async () => {
    files = new Files();
    files.size = 900;
    files.fill(1);
    await files.world.settle();
    files.fill(backlog);
    const data = Array.from({ length: 20 }, (_, i) => files.write(`t/${i}`));
    await files.untilStored("t/_delta_log/0.json", files.put("t/_delta_log/0.json", true)[0]);
    assert.deepEqual(
      data.map((_, i) => files.stored(`t/${i}`)),
      data,
    );
    assert.ok(files.world.ufs.nodes.size < backlog - 128, "it has waited for the backlog");
  }).timeout(60_000);

  it("gives up a conditional write without effect after 30 s behind its data", async () => {
    files = new Files();
    const { machine } = files.world;
    files.refused = "t/data";
    files.write("t/data");
    const [, inode] = files.put("t/lock", true);
    const queuedMs = machine.clusterTimeMs;
    await files.world.runUntil(() => machine.clusterTimeMs > queuedMs + 10_000);
    files.world.newLeader();
    await files.world.runUntil(() => machine.inode(inode).conditional?.state !== "pending");
    assert.equal(machine.inode(inode).conditional?.state, "failed");
    assert.equal(Math.floor((machine.clusterTimeMs - queuedMs) / 10_000), 3);
    files.refused = undefined;
    await files.world.settleFailed();
    assert.deepEqual([files.stored("t/lock"), files.inode("t/lock")], [0, undefined]);
  });
});

describe("a checkpoint that is removed before each save", () => {
  let files: Files;
  afterEach(() => files.world.end());

  const removeTree = (paths: string[]) => {
    for (const path of paths) if (files.inode(path) !== undefined) files.unlink(path);
    for (const directory of new Set([
      ...paths
        .map((path) => posix.dirname(path))
        .sort()
        .reverse(),
      "ck",
    ]))
      files.world.machine.done({ kind: "rmdir", ...files.link(directory) });
  };
  /** Each returns the contents of `paths`. The directory gets `mode`, if it is a new one. */
  const ways = {
    "by rm": (paths: string[]) => {
      for (const path of paths) if (files.inode(path) !== undefined) files.unlink(path);
      return paths.map((path) => files.write(path));
    },
    "by rm -r and mkdir": (paths: string[], mode?: number) => {
      removeTree(paths);
      const contents = paths.map((path) => files.write(path));
      if (mode !== undefined) files.chmod("ck", mode);
      return contents;
    },
    "by a directory swap": (paths: string[], mode?: number) => {
      const contents = paths.map((path) => files.write(path.replace("ck", "t")));
      if (mode !== undefined) files.chmod("t", mode);
      removeTree(paths);
      files.rename("t", "ck");
      return contents;
    },
  };
  const keys = () => [...files.world.bucket.objects.keys()].filter((key) => /^\.?[ct]/.test(key));

  async function start(paths: string[], mode?: number): Promise<void> {
    files = new Files("objects");
    files.size = 900;
    for (const path of paths) files.write(path);
    if (mode !== undefined) files.chmod("ck", mode);
    files.fill(1);
    await files.world.settle();
  }

  for (const [way, save] of Object.entries(ways)) {
    for (const [load, paths] of [
      ["slow uploads", ["ck/w"]],
      ["slow uploads", ["ck/w", "ck/sub/x"]],
      ["a backlog", ["ck/w"]],
    ] as [string, string[]][]) {
      it(`stays in the bucket and advances if ${paths.join(" and ")} is saved ${way} behind ${load} [slow]`, async () => {
        await start(paths);
        const { world } = files;
        const [period, saves] = [100, 14];
        let round = 0;
        world.execute = async (task, run) => {
          if (task.kind === "writebackOp" && task.action.kind === "persist") {
            const isSlow = task.action.path.startsWith("filler/") === (load === "a backlog");
            // Either way, a save is stored after about 2.5 periods. The workers have 16 slots.
            const rounds = 2.5 * period * (load === "a backlog" ? 16 / 100 : 1);
            for (const end = round + rounds; isSlow && round < end;) await world.steps.next();
          }
          return run();
        };
        const opsOf = (prefix: RegExp) =>
          world.machine.pending().filter((op) => prefix.test(targetPathOf(op))).length;
        const seen: number[] = [];
        let latest: number[] = [];
        for (let i = 0; i < saves; i++) {
          if (load === "a backlog") files.fill(100 - opsOf(/^filler/));
          latest = save(paths);
          await world.runUntil(() => {
            seen.push(Math.min(...paths.map((path) => files.stored(path))));
            return ++round % period === 0;
          });
        }
        const missing = seen.filter((content) => content === 0).length;
        // A swap has no checkpoint between its deletes and its rename.
        const allowed = way === "by a directory swap" ? seen.length / 5 : 0;
        assert.ok(missing <= allowed, `it is missing in ${missing} of ${seen.length} rounds`);
        assert.ok(
          new Set(seen.filter(Boolean)).size > 2,
          `only ${[...new Set(seen)].join()} were stored`,
        );
        assert.ok(opsOf(/^\.?[ct]/) < 30 * paths.length, "its operations pile up");
        await world.runUntil(() => round++ > 0 && world.machine.pending().length === 0);
        assert.deepEqual(
          paths.map((path) => files.stored(path)),
          latest,
        );
        const markers = paths.map((path) => `${posix.dirname(path)}/`);
        assert.deepEqual(keys().sort(), [...markers, ...paths].sort());
        checkInvariants(world.machine.state);
      }).timeout(120_000);
    }

    it(`leaves another program's object alone if it is saved ${way}`, async () => {
      await start(["ck/w"]);
      const theirs = files.world.bucket.writeFromOutside("ck/w", "theirs");
      save(["ck/w"]);
      const [latest] = save(["ck/w"]);
      await files.world.settle();
      assert.equal(files.world.bucket.objects.get("ck/w"), theirs);
      assert.ok(keys().some((key) => /conflict/.test(key) && files.stored(key) === latest));
    });

    it(`leaves nothing behind if it is saved ${way} and then removed for good`, async () => {
      for (let rounds = 0; rounds < 60; rounds += 6) {
        if (rounds > 0) files.world.end();
        await start(["ck/w"]);
        save(["ck/w"]);
        save(["ck/w"]);
        let left = rounds;
        await files.world.runUntil(() => left-- === 0);
        removeTree(["ck/w"]);
        await files.world.settle();
        assert.deepEqual(keys(), []);
        checkInvariants(files.world.machine.state);
      }
    }).timeout(60_000);

    it(`does not stay in a directory that opens when it is saved ${way}`, async () => {
      await start(["ck/w"], 0o700);
      const { world } = files;
      const { Metadata: closed } = world.bucket.objects.get("ck/")!.head;
      if (way === "by rm") {
        files.unlink("ck/w");
        files.chmod("ck", 0o755);
      }
      save(["ck/w"], 0o755);
      const [latest] = save(["ck/w"], 0o755);
      await world.runUntil(() => {
        if (files.stored("ck/w") === 1)
          assert.deepEqual(world.bucket.objects.get("ck/")!.head.Metadata, closed);
        return world.machine.pending().length === 0;
      });
      assert.deepEqual([keys().sort(), files.stored("ck/w")], [["ck/", "ck/w"], latest]);
    });
  }

  for (const isClosed of [true, false]) {
    it(`waits for a new file that ${isClosed ? "takes a while to write" : "stays open, but not for long"}`, async () => {
      await start(["ck/w"]);
      const { world } = files;
      const { machine } = world;
      files.unlink("ck/w");
      const { parent, name } = files.link("ck/w");
      const create = createCommand(parent, name, { lease: true, draft: true });
      const { inode } = machine.done(create, world.session).status!;
      const removedMs = machine.clusterTimeMs;
      await world.runUntil(() => machine.clusterTimeMs > removedMs + 15_000);
      assert.deepEqual([files.stored("ck/w"), files.reasonOf("ck/w")], [1, "nextSave"]);
      if (isClosed) {
        world.writeEnd(inode, { from: 0, to: 24, release: true });
        machine.done({ kind: "persist", inode }, world.session);
      }
      await world.settle();
      assert.equal(world.bucket.requests.includes("DELETE ck/w"), !isClosed);
      assert.equal(world.bucket.objects.has("ck/w"), isClosed);
    });
  }

  it("passes no headers on to the new file", async () => {
    await start(["ck/w"]);
    const { bucket } = files.world;
    Object.assign(bucket.objects.get("ck/w")!.head, { ContentType: "text/old" });
    ways["by rm"](["ck/w"]);
    await files.world.settle();
    assert.ok(!bucket.requests.includes("DELETE ck/w"));
    assert.notEqual(bucket.objects.get("ck/w")!.head.ContentType, "text/old");
  });

  it("loses its commit marker before its data is overwritten", async () => {
    const paths = ["ck/w", "ck/_SUCCESS"];
    await start(paths);
    const [data, marker] = ways["by rm -r and mkdir"](paths);
    await files.untilStored("ck/w", data!);
    assert.equal(files.stored("ck/_SUCCESS"), 0);
    await files.untilStored("ck/_SUCCESS", marker!);
  });

  it("is deleted although the upload of the next save keeps failing", async () => {
    files = new Files();
    files.write("ck/w");
    await files.world.settle();
    [files.refused, files.refusal] = ["t/w", "PermissionDenied"];
    ways["by a directory swap"](["ck/w"]);
    await files.world.runUntil(() => files.stored("ck/w") === 0);
  });
});

describe("a write-back queue that does not fit in memory", () => {
  let files: Files;
  afterEach(() => files.world.end());

  /** Queues 500 uploads and then a file that keeps an early place. The leader can load 256. */
  async function overload(): Promise<void> {
    files = new Files();
    files.size = 900;
    files.world.maxLoadedOps = 1;
    files.write("d/f");
    files.fill(1);
    await files.world.settle();
    files.world.maxLoadedOps = 100;
    files.write("d/f");
    files.fill(500);
    files.write("d/f");
    const stored = files.world.ufs.nodes.size;
    await files.world.runUntil(() => files.world.ufs.nodes.size > stored + 10);
  }

  /** Makes changes, and returns the wait for their responses as if they were one request. */
  function request(change: () => void): Promise<unknown> | undefined {
    const { machine, leader } = files.world;
    const first = positionOf(machine.index + 1, 0);
    change();
    return leader.queue.delayResponse(first, positionOf(machine.index + 1, 0) - first);
  }

  const slowsWriters = () =>
    files.world.leader.queue.slowsWriters(files.world.machine.inode(files.world.top).mountId);

  it("slows writers until a file that is saved again and again is stored [slow]", async () => {
    await overload();
    const { world } = files;
    const before = files.stored("d/f");
    let [idle, added] = [8, 0];
    await world.runUntil(() => {
      for (let left = idle; left > 0; left--) {
        const delay = request(() => (++added % 8 === 0 ? files.write("d/f") : files.fill(1)));
        if (delay === undefined) continue;
        idle--;
        void delay.then(() => idle++);
      }
      assert.ok(added < 1500, "the file starves");
      return files.stored("d/f") > before;
    });
    assert.ok(slowsWriters());
    await world.settle();
    assert.equal(
      request(() => files.fill(1)),
      undefined,
    );
    world.pass(60_000);
    assert.ok(!slowsWriters());
  }).timeout(60_000);

  it("holds only requests that add to it, for a limited time, and not beyond the term", async () => {
    await overload();
    const { world } = files;
    assert.equal(
      request(() => world.machine.openSession(2 ** 40)),
      undefined,
    );
    assert.equal(
      request(() => world.write(rootInodeId, "in another mount")),
      undefined,
    );
    for (const end of [() => world.pass(maxWaitMs), () => world.newLeader()]) {
      const delay = request(() => files.fill(1));
      assert.ok(delay !== undefined);
      end();
      await delay;
    }
  }).timeout(60_000);

  it("slows writers although the operations of a slow UFS end a minute apart", async () => {
    await overload();
    const { world } = files;
    world.execute = () => new Promise(() => undefined);
    const untilMs = world.clock.monotonicMs() + 60_000;
    await world.runUntil(() => world.clock.monotonicMs() > untilMs);
    assert.ok(request(() => files.fill(1)) !== undefined);
  }).timeout(60_000);

  for (const code of ["Unavailable", "NoSpace", "PermissionDenied"] as const) {
    it(`slows nobody while the UFS fails with ${code}`, async () => {
      await overload();
      const { world } = files;
      world.ufs.write = () => Promise.reject(new WeirError(code, "refused"));
      const untilMs = world.clock.monotonicMs() + 30_000;
      await world.runUntil(() => world.clock.monotonicMs() > untilMs);
      assert.equal(
        request(() => files.fill(1)),
        undefined,
      );
    }).timeout(60_000);
  }
});

describe("commit markers in random histories", () => {
  const kinds = [
    ...(["write", "write", "save", "put", "replace", "chmod", "stage", "fill"] as const),
    ...(["marker", "marker", "marker", "run", "run", "refuse", "retry", "newLeader"] as const),
    ...(["touchMarkers", "chmodTree", "swap", "swap"] as const),
  ];
  const steps = fc.array(fc.noBias(fc.tuple(fc.constantFrom(...kinds), fc.nat(2), fc.nat(11))), {
    maxLength: 30,
    size: "max",
  });

  async function check(all: [(typeof kinds)[number], number, number][], files: Files) {
    const { world } = files;
    /** The latest content of each data file. */
    const latest = new Map<string, number>();
    const markers: { path: string; content: number; needs: [string, number][] }[] = [];
    const run = (isOver: (round: number) => boolean) => {
      let round = 0;
      return world.runUntil(() => {
        for (const { path, content, needs } of markers) {
          if (files.stored(path) !== content) continue;
          for (const [data, needed] of needs)
            assert(files.stored(data) >= needed, `"${path}" arrives before "${data}"`);
        }
        return isOver(round++) || world.machine.pending().length === 0;
      });
    };
    for (const [i, [kind, which, how]] of all.entries()) {
      const path = ["t/a", "t/b", "t/p/c"][which]!;
      if (kind === "write" || kind === "save") latest.set(path, files[kind](path));
      else if (kind === "put") latest.set(path, files.put(path)[0]);
      else if (kind === "replace" && latest.has(path)) {
        // The UFS may lack the file between its removal and its next upload.
        for (const each of markers) each.needs = each.needs.filter(([data]) => data !== path);
        files.unlink(path);
        latest.set(path, files.write(path));
      } else if (kind === "swap") {
        const swapped = `${["t/d", "t/p/d", "d"][which]}/f`;
        for (const each of markers) each.needs = each.needs.filter(([data]) => data !== swapped);
        latest.set(swapped, files.swap(swapped));
      } else if (kind === "chmod" && latest.has(path)) files.chmod(path, how % 2 ? 0o600 : 0o644);
      else if (kind === "stage") {
        latest.set(`t/s${i}/f`, files.write(`${how % 2 ? "t/" : ""}_temporary/${i}/f`));
        files.rename(`${how % 2 ? "t/" : ""}_temporary/${i}`, `t/s${i}`);
      } else if (kind === "marker") {
        const path = ["t/_SUCCESS", `t/_delta_log/${i}.json`, "t/p/_SUCCESS"][which]!;
        const needs = [...latest].filter(([data]) => data.startsWith(which < 2 ? "t/" : "t/p/"));
        const content = how % 2 ? files.save(path) : files.write(path);
        markers.push({ path, needs, content });
      } else if (kind === "touchMarkers") {
        for (const each of markers) files.touch(each.path, 1000 + i);
      } else if (kind === "chmodTree") {
        const tree = which === 2 ? "t/p" : "t";
        files.link(`${tree}/f`);
        files.chmod(tree, how % 2 ? 0o700 : 0o755);
      } else if (kind === "fill") files.fill(2 * how);
      else if (kind === "run") await run((round) => round >= 4 * how);
      else if (kind === "refuse") {
        files.refused = path;
        await run((round) => round > 200 || world.machine.pending().some((op) => op.failed));
        files.refused = undefined;
      } else if (kind === "retry") world.decide();
      else if (kind === "newLeader") world.newLeader();
    }
    await run(() => {
      world.decide();
      return false;
    });
    for (const [path, content] of latest) assert.equal(files.stored(path), content, path);
    checkInvariants(world.machine.state);
  }

  for (const store of ["file system", "bucket"]) {
    it(`reach a ${store} after the data that was queued before them`, async () => {
      const property = fc.property(steps, async (all) => {
        const files = new Files(store === "bucket");
        try {
          await check(all, files);
        } finally {
          files.world.end();
        }
      });
      await fc.assert(property, { numRuns: Number(process.env["WEIR_MODEL_RUNS"] ?? 40) });
    }).timeout(300_000);
  }
});

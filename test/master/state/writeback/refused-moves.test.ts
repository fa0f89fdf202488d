/**
 * Tests discarding and retrying write-back operations that the UFS rejects permanently. No object
 * may be lost or wrongly overwritten, and the UFS must converge to the namespace.
 */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import { type Random, seededRandom } from "../../../../src/lib/clock.ts";
import { type InodeId, rootInodeId } from "../../../../src/lib/ids.ts";
import { decode } from "../../../../src/lib/codec/schema.ts";
import { PathOrder } from "../../../../src/master/writeback/path-order.ts";
import { type Inode, inode } from "../../../../src/master/state/core/model.ts";
import type { WritebackOp } from "../../../../src/master/state/core/records/writeback.ts";
import { isSuperseded } from "../../../../src/master/state/writeback/superseded.ts";
import { pathOf } from "../../../../src/master/state/core/queries.ts";
import { pathInUfs } from "../../../../src/master/state/core/op-queries.ts";
import { ufsPathOf } from "../../../../src/master/state/mounts/ufs-paths.ts";
import { createCommand, entryOf, Machine, pageOf } from "../machine-fixture.ts";
import { conflictOf } from "../../../../src/master/state/conflicts/conflicts.ts";
import { uploadOpOf } from "../../../../src/master/state/core/file-states.ts";

const runs = Number(process.env["WEIR_MODEL_RUNS"] ?? 150);

/** Returns the content of a file's object. */
function contentOf({ id, version }: Pick<Inode, "id" | "version">): string {
  return `${String(id)} v${String(version)}`;
}

/** A fake object store that rejects the name "bad". */
class PickyStore {
  readonly objects = new Map<string, string>();

  /** Executes the operation and returns an error code if it is rejected. */
  execute({ action }: WritebackOp): string | undefined {
    const target = action.kind === "rename" ? action.to : action.path;
    if (action.kind !== "delete" && target.split("/").includes("bad")) return "NameTooLong";
    if (action.kind === "persist") {
      this.objects.set(action.path, contentOf({ id: action.inode, version: action.version }));
    } else if (action.kind === "delete") {
      for (const path of this.#within(action.path, false)) this.objects.delete(path);
    } else if (action.kind === "rename") {
      const moved = this.#within(action.from, true);
      const contents = moved.map((path) => this.objects.get(path)!);
      for (const path of moved) this.objects.delete(path);
      for (const [i, path] of moved.entries()) {
        this.objects.set(action.to + path.slice(action.from.length), contents[i]!);
      }
    }
    return undefined;
  }

  #within(path: string, isTree: boolean): string[] {
    return [...this.objects.keys()].filter(
      (key) => key === path || (isTree && key.startsWith(`${path}/`)),
    );
  }
}

class World {
  readonly machine = Machine.make();
  readonly store = new PickyStore();
  readonly #random: Random;
  #fresh = 0;

  constructor(seed: number) {
    this.#random = seededRandom(seed);
    const { machine } = this;
    const directory = { kind: "directory" } as const;
    machine.done(pageOf(rootInodeId, [entryOf("a"), entryOf("b"), entryOf("d", directory)]));
    machine.done(pageOf(machine.at("/d").id, [entryOf("x"), entryOf("y")]));
    for (const path of ["a", "b", "d/x", "d/y"]) {
      this.store.objects.set(path, contentOf(machine.at(`/${path}`)));
    }
  }

  #one<T>(of: readonly T[]): T {
    return of[this.#random.below(of.length)]!;
  }

  inodes(): Inode[] {
    const all = this.machine.state.entries("inode/").map(([, value]) => value);
    return all
      .map((value) => this.#decode(value))
      .filter(
        ({ id, nlink }) => id > 2 && nlink > 0 && pathOf(this.machine.state, id) !== undefined,
      );
  }

  #decode(value: Uint8Array): Inode {
    return decode(inode, value, "inode");
  }

  /** Attempts a random namespace change, which may be rejected. */
  change(): void {
    const { machine } = this;
    const directories = this.inodes().filter(({ kind }) => kind === "directory");
    const parent = this.#one([rootInodeId, ...directories.map(({ id }) => id)]);
    const name = this.#one(["a", "b", "c", "d", "bad", "bad"]);
    const inode = this.#one(this.inodes());
    switch (inode === undefined ? 0 : this.#random.below(8)) {
      case 0:
        machine.run(createCommand(parent, name));
        break;
      case 1:
        if (inode?.kind === "file")
          machine.run({ kind: "truncate", inode: inode.id, size: inode.size + 1 });
        break;
      case 2:
        machine.removeTree(inode.link!.parent, inode.link!.name);
        break;
      default:
        this.move(inode, parent, name);
    }
  }

  move({ link }: Inode, targetParent: InodeId, targetName: string): void {
    const from = { sourceParent: link!.parent, sourceName: link!.name };
    this.machine.run({ kind: "rename", ...from, targetParent, targetName, noReplace: false });
  }

  /** Executes runnable operations in per-path order, as the leader does. */
  settle(max: number): void {
    const order = new PathOrder();
    let left = max;
    for (const op of this.machine.pending()) {
      const { id, action, failed } = op;
      const holdsUp = action.kind === "delete" || action.kind === "rename";
      if (failed !== undefined && !holdsUp) continue;
      const paths = action.kind === "rename" ? [action.from, action.to] : [action.path];
      order.put(id, paths);
      if (failed !== undefined || !order.checkFree(id) || left-- <= 0) continue;
      const code = isSuperseded(this.machine.state, op) ? undefined : this.store.execute(op);
      if (code === undefined) {
        this.machine.ufsDone(id, { fingerprint: "print" });
        order.delete(id);
      } else if (action.kind === "rename" && action.maySubstitute === true) {
        const obstacle = { reason: "refused", path: /^.*?bad/.exec(action.to)![0] } as const;
        this.machine.done({ kind: "ufsConflict", op: id, obstacle, affected: [], scannedUpTo: id });
        return;
      } else {
        this.machine.done({ kind: "ufsFailed", op: id, error: "no", attempts: 5, code });
      }
    }
  }

  /** Retries or discards failed operations, as an operator would. */
  decide(): void {
    for (const { id: op, action, failed } of this.machine.pending()) {
      if (failed === undefined) continue;
      const isForgotten = action.kind !== "delete" && this.#random.below(3) === 0;
      const kind = action.kind === "rename" || isForgotten ? "discardWriteback" : "retryWriteback";
      this.machine.run({ kind, op });
    }
  }

  /** Renames entries that have the rejected name. */
  rename(): void {
    for (const inode of this.inodes()) {
      if (inode.link!.name === "bad")
        this.move(inode, inode.link!.parent, `good${String(this.#fresh++)}`);
    }
  }

  /** Persists files whose write-back was discarded. */
  persist(): void {
    for (const { kind, id: inode, version, persistedVersion, writeback } of this.inodes()) {
      if (
        kind !== "file" ||
        version === persistedVersion ||
        uploadOpOf({ writeback }) !== undefined
      )
        continue;
      this.machine.done({ kind: "persist", inode });
    }
  }

  /** Checks that every persisted file is readable. */
  check(): void {
    const { state } = this.machine;
    const renames = this.machine.pending().filter(({ action }) => action.kind === "rename");
    for (const inode of this.inodes()) {
      if (
        inode.kind !== "file" ||
        inode.content.kind !== "object" ||
        inode.persistedVersion !== inode.version
      )
        continue;
      const place = pathInUfs(ufsPathOf(state, inode)!, renames);
      assert.equal(
        this.store.objects.get(place),
        contentOf(inode),
        `${pathOf(state, inode.id)} at ${place}`,
      );
    }
  }

  shown(): [string, string][] {
    const files = this.inodes().filter(({ kind }) => kind === "file");
    return files.map((inode) => [pathOf(this.machine.state, inode.id)!.slice(1), contentOf(inode)]);
  }
}

describe("a rename rejected by the UFS", () => {
  it("can be discarded, and nothing is lost by it, whatever was queued behind it [slow]", async function () {
    this.timeout(120_000);
    await fc.assert(
      fc.property(
        fc.noShrink(fc.nat()),
        fc.array(fc.constantFrom("change", "change", "change", "settle", "decide"), {
          maxLength: 25,
        }),
        (seed, steps) => {
          const world = new World(seed);
          world.machine.isChecked = false;
          for (const step of steps) {
            if (step === "change") world.change();
            else if (step === "settle") world.settle(2);
            else world.decide();
            world.check();
          }
          world.rename();
          world.persist();
          for (let round = 0; world.machine.pending().length > 0; round++) {
            assert.ok(
              round < 100,
              `it does not end: ${JSON.stringify(world.machine.pending()[0])}`,
            );
            world.settle(Infinity);
            world.check();
            world.decide();
            world.persist();
          }
          assert.deepEqual([...world.store.objects].sort(), world.shown().sort());
        },
      ),
      { numRuns: runs },
    );
  });

  it("gets a substitute name when discarded, together with all that was written below it", () => {
    const world = new World(1);
    const { machine } = world;
    world.move(machine.at("/d"), rootInodeId, "bad");
    world.settle(1);
    const [{ id: op }] = machine.pending() as [WritebackOp];
    machine.create("/bad/new");
    machine.done({ kind: "discardWriteback", op });
    world.settle(Infinity);
    world.check();
    world.settle(Infinity);
    const name = `weir-renamed-${op}`;
    assert.ok(machine.exists(`/${name}/new`));
    assert.equal(conflictOf(machine.state, { parent: rootInodeId, name })?.kind, "refused");
    assert.deepEqual([...world.store.objects].sort(), world.shown().sort());
  });

  it("of a hard link ends with the file's current content", () => {
    const world = new World(1);
    const { machine } = world;
    const { id: inode, size } = machine.at("/a");
    machine.done({ kind: "link", inode, parent: rootInodeId, name: "n" });
    world.settle(Infinity);
    const place = { sourceParent: rootInodeId, targetParent: rootInodeId, noReplace: false };
    machine.done({ kind: "rename", ...place, sourceName: "n", targetName: "bad" });
    world.settle(Infinity);
    machine.done({ kind: "truncate", inode, size: size + 1 });
    machine.done({ kind: "rename", ...place, sourceName: "bad", targetName: "good" });
    while (machine.pending().length > 0) {
      world.settle(Infinity);
      world.decide();
    }
    const content = contentOf(machine.inode(inode));
    assert.deepEqual(
      [world.store.objects.get("a"), world.store.objects.get("good")],
      [content, content],
    );
  });

  it("leaves no object of a replaced file behind, if the replacement's upload is discarded", () => {
    const world = new World(1);
    const { machine } = world;
    machine.run(createCommand(rootInodeId, "bad"));
    const [{ id: op }] = machine.pending() as [WritebackOp];
    world.move(machine.at("/bad"), rootInodeId, "a");
    world.settle(Infinity);
    machine.done({ kind: "discardWriteback", op });
    world.move(machine.at("/a"), rootInodeId, "good");
    world.persist();
    world.settle(Infinity);
    assert.deepEqual([...world.store.objects].sort(), world.shown().sort());
  });

  for (const [source, target] of [
    ["file", "symlink"],
    ["symlink", "file"],
  ] as const) {
    it(`deletes a replaced ${target}, if the creation of the ${source} in its place is discarded`, () => {
      const world = new World(1);
      const { machine } = world;
      const create = (name: string, fileKind: "file" | "symlink") =>
        machine.done(
          createCommand(rootInodeId, name, {
            fileKind,
            ...(fileKind !== "file" && { target: "a" }),
          }),
        );
      create("old", target);
      machine.settle();
      create("bad", source);
      const [{ id: op }] = machine.pending() as [WritebackOp];
      world.move(machine.at("/bad"), rootInodeId, "old");
      world.settle(Infinity);
      machine.done({ kind: "discardWriteback", op });
      world.settle(Infinity);
      machine.done({ kind: "unlink", parent: rootInodeId, name: "old", held: false });
      assert.deepEqual(
        machine.pending().map(({ action }) => action.kind),
        ["delete"],
      );
    });
  }

  it("can only be retried if the name was not the cause", () => {
    const world = new World(1);
    const { machine } = world;
    world.move(machine.at("/a"), rootInodeId, "c");
    const [{ id: op }] = machine.pending() as [WritebackOp];
    machine.done({ kind: "ufsFailed", op, error: "no", attempts: 5, code: "ReadOnly" });
    assert.match(
      machine.refused("InvalidArgument", { kind: "discardWriteback", op }),
      /writeback retry/,
    );
    machine.done({ kind: "retryWriteback", op });
    world.settle(Infinity);
    assert.deepEqual([...world.store.objects].sort(), world.shown().sort());
  });
});

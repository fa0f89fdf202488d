/** Checks that bytes never become readable in the UFS to a user who could never read them in Weir. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import { seededRandom } from "../../../src/lib/clock.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import { isHidden } from "../../support/fakes/memory-ufs.ts";
import { checkInvariants } from "../state/invariants.ts";
import { createCommand } from "../state/machine-fixture.ts";
import { World } from "../support/writeback-world.ts";

/** The read bits of a member of the group, and of any other user. */
const readers = [0o40, 0o4];
const kinds = [
  ...([
    "write",
    "write",
    "writeOpen",
    "writeOpen",
    "overwrite",
    "append",
    "save",
    "remove",
  ] as const),
  ...(["chmod", "chmod", "chmodDirectory", "chmodDirectory", "move", "moveDirectory"] as const),
  ...(["moveDirectory", "run", "fail", "retry", "newLeader"] as const),
];
type Step = readonly [(typeof kinds)[number], number, number];
const steps = fc.array(fc.noBias(fc.tuple(fc.constantFrom(...kinds), fc.nat(5), fc.nat(11))), {
  maxLength: 30,
  size: "max",
});

class History {
  readonly world = new World(seededRandom(1));
  readonly #directories: InodeId[] = [];
  /** The contents that each reader could read in Weir at some time. */
  readonly #shown = new Map(readers.map((bit) => [bit, new Set([""])]));
  #refused: string | undefined;

  async start(isBucket: boolean): Promise<void> {
    const { world } = this;
    if (isBucket) world.mountAsBucket();
    const mkdir = (parent: InodeId, name: string, mode: number) =>
      world.machine.done(createCommand(parent, name, { fileKind: "directory", mode })).status!
        .inode;
    const outer = mkdir(world.top, "a", 0o700);
    const inner = mkdir(outer, "b", 0o755);
    this.#directories.push(outer, inner, mkdir(world.top, "c", 0o755), world.top);
    world.write(inner, "f");
    for (const kind of ["write", "setAttributes"] as const) {
      const run = world.ufs[kind].bind(world.ufs) as (...all: unknown[]) => Promise<never>;
      world.ufs[kind] = (path: string, ...rest: unknown[]) =>
        this.#refused === kind
          ? Promise.reject(new WeirError("UfsRejected", "refused"))
          : run(path, ...rest);
    }
    await world.settle();
  }

  async step([kind, which, how]: Step): Promise<void> {
    const { world } = this;
    const { machine, session } = world;
    const files = this.#files();
    const file = files[which % files.length];
    const directory = this.#directories[which % 3]!;
    const target = this.#directories[how % 4]!;
    if (kind === "run") await this.#run(3 * how + which);
    else if (kind === "fail") {
      this.#refused = how % 2 === 0 ? "write" : "setAttributes";
      await this.#run(250, () => machine.pending().some((op) => op.failed));
      this.#refused = undefined;
    } else if (kind === "retry") world.decide();
    else if (kind === "newLeader") world.newLeader();
    else if (kind === "chmodDirectory") this.#chmod(directory, [0o755, 0o700, 0o750][how % 3]!);
    else if (kind === "moveDirectory") this.#move(directory, target);
    else if (file === undefined) world.write(target, "f");
    else if (kind === "chmod") this.#chmod(file, [0o644, 0o600, 0o640][how % 3]!);
    else if (kind === "move") this.#move(file, target);
    else {
      const { link, size } = machine.inode(file);
      const { parent, name } = link!;
      world.close(file);
      if (kind === "remove") machine.done({ kind: "unlink", parent, name, held: false });
      else if (kind === "append")
        world.writeEnd(file, { from: size, to: size + 8, release: false });
      else if (kind === "save") {
        const from = how < 8 ? parent : target;
        world.write(from, "tmp");
        this.#noteShown(machine.child(from, "tmp")!);
        this.#move(machine.child(from, "tmp")!, parent, name);
      } else {
        if (kind === "overwrite") machine.done({ kind: "truncate", inode: file, size: 0 }, session);
        world.writeEnd(file, { from: 0, to: size, release: kind !== "writeOpen" });
      }
    }
    for (const each of this.#files()) this.#noteShown(each);
  }

  /** Drains the queue, and checks that no right stays withheld. */
  async finish(): Promise<void> {
    const { world } = this;
    for (const file of this.#files()) world.close(file);
    await this.#run(Infinity, () => {
      world.decide();
      return false;
    });
    const stored = this.#objects().map(
      ([, { content, stat }]) => `${String(content)} ${stat.mode}`,
    );
    const wanted = this.#files().map(
      (id) => `${world.contentOf(id)} ${world.machine.inode(id).mode}`,
    );
    assert.deepEqual(stored.toSorted(), wanted.toSorted());
    assert.deepEqual(world.machine.state.entries("conflict/"), []);
    checkInvariants(world.machine.state);
  }

  #files(): InodeId[] {
    return this.#directories.flatMap((each) => this.world.machine.child(each, "f") ?? []);
  }

  #objects() {
    return [...this.world.ufs.nodes].filter(
      ([path, { stat }]) => stat.kind === "file" && !isHidden(path),
    );
  }

  #chmod(inode: InodeId, mode: number): void {
    const none = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
    this.world.machine.done({ kind: "setAttributes", inode, mode, ...none });
  }

  #move(inode: InodeId, targetParent: InodeId, newName?: string): void {
    const { parent: sourceParent, name: sourceName } = this.world.machine.inode(inode).link!;
    const names = { sourceParent, sourceName, targetParent, targetName: newName ?? sourceName };
    this.world.machine.run({ kind: "rename", ...names, noReplace: false });
  }

  #noteShown(file: InodeId): void {
    const { machine, top } = this.world;
    const bitsOf = (id: InodeId): number =>
      id === top ? 0o777 : machine.inode(id).mode & bitsOf(machine.inode(id).link!.parent);
    for (const [bit, shown] of this.#shown)
      if (bitsOf(file) & bit) shown.add(this.world.contentOf(file));
  }

  #run(maxRounds: number, isOver = () => false): Promise<void> {
    const { ufs, machine } = this.world;
    const bitsOf = (path: string): number =>
      path === "" ? 0o777 : ufs.nodes.get(path)!.stat.mode & bitsOf(path.replace(/\/?[^/]*$/, ""));
    let rounds = 0;
    return this.world.runUntil(() => {
      for (const [path, { content }] of this.#objects()) {
        for (const [bit, shown] of this.#shown) {
          const wasShown = [...shown].some((each) => each.startsWith(String(content)));
          assert(wasShown || (bitsOf(path) & bit) === 0, `"${path}" exposes ${String(content)}`);
        }
      }
      return rounds++ >= maxRounds || isOver() || machine.pending().length === 0;
    });
  }
}

describe("delayed write-back", () => {
  for (const store of ["file system", "bucket"]) {
    it(`shows nobody bytes in a ${store} that Weir never showed them`, async () => {
      const property = fc.property(steps, async (all) => {
        const history = new History();
        try {
          await history.start(store === "bucket");
          for (const step of all) await history.step(step);
          await history.finish();
        } finally {
          history.world.end();
        }
      });
      await fc.assert(property, { numRuns: Number(process.env["WEIR_MODEL_RUNS"] ?? 40) });
    }).timeout(300_000);
  }
});

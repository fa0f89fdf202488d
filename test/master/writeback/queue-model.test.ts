/**
 * Simulates write-back under leader changes, worker crashes, partitions, lost responses, and UFS
 * errors before or after a call takes effect. The UFS must converge to exactly the namespace. A
 * failure prints its seed.
 */
import assert from "node:assert/strict";
import { type Random, seededRandom } from "../../../src/lib/clock.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import { unlinkedDirectory, unlinkedPath } from "../../../src/lib/reserved-names.ts";
import { namesBelow } from "../../../src/master/reads/listings.ts";
import {
  edgeRange,
  inodeAtEnd,
  nameOfEdge,
  retainedRange,
} from "../../../src/master/state/core/keys.ts";
import { inodeOf } from "../../../src/master/state/core/queries.ts";
import { minBacklog } from "../../../src/master/state/writeback/merging.ts";
import type { Migration } from "../../../src/rpc/protocol/types/tree-ops.ts";
import { isHidden, type MemoryUfs } from "../../support/fakes/memory-ufs.ts";
import { checkInvariants } from "../state/invariants.ts";
import { createCommand, pageOf } from "../state/machine-fixture.ts";
import { migrationOf } from "../state/union-fixture.ts";
import { layerNames, World } from "../support/writeback-world.ts";
import { turn } from "../../support/manual-clock.ts";
import { persistenceOf, sourceOf } from "../../../src/master/state/core/file-states.ts";

const names = ["a", "b"];
/** A name that the UFS rejects in some runs. */
const badName = "bad";

/** Makes random changes to the namespace. */
class Client {
  readonly #world: World;
  readonly #random: Random;
  /** Whether to create hard links. */
  readonly #links: boolean;
  readonly #names: readonly string[];
  #symlinks = 0;
  /** Files that may still be open for writing. */
  readonly #written = new Set<InodeId>();
  /** Fully persisted files that were open when their last link was unlinked. */
  readonly read = new Set<InodeId>();

  constructor(world: World, random: Random, links: boolean) {
    this.#world = world;
    this.#random = random;
    this.#links = links;
    this.#names = world.ufs.refused === undefined ? names : [...names, badName];
    if (world.layers.length < 2) return;
    this.#names = [...names, "c", "d"];
    const [hot, cold] = layerNames;
    this.#policy("down", { from: hot, to: cold });
    this.#policy("up", { from: cold, to: hot });
    this.#policy("copy", { from: hot, to: cold, keep: true });
  }

  #policy(name: string, way: Partial<Migration>): void {
    const migration = migrationOf(way);
    const inode = this.#world.top;
    this.#world.machine.done({ kind: "setDataPolicy", name, inode, migration, everyMs: undefined });
  }

  write(): void {
    this.#world.write(this.#directory(), this.#name());
  }

  /** Saves a file as git, rsync and editors do. Write-back may go on at each `yield`. */
  *save(): Generator<void> {
    const { machine, session } = this.#world;
    const [parent, name] = [this.#directory(), "tmp"];
    this.#world.write(parent, name);
    const inode = machine.child(parent, name);
    if (inode === undefined) return;
    yield;
    this.#chmod(inode);
    yield;
    const to = { parent: this.#directory(), name: this.#name() };
    if (this.#links && this.#random.below(2) === 0) {
      machine.run({ kind: "link", inode, ...to }, session);
      yield;
      machine.run({ kind: "unlink", parent, name, held: false }, session);
      return;
    }
    const from = { sourceParent: parent, sourceName: name, noReplace: false };
    machine.run({ kind: "rename", ...from, targetParent: to.parent, targetName: to.name }, session);
  }

  /** Attempts one namespace change, ignoring rejections. */
  act(): void {
    const { machine, session } = this.#world;
    const [parent, name] = [this.#directory(), this.#name()];
    const child = machine.child(parent, name);
    switch (this.#random.below(this.#links ? 15 : 11)) {
      case 0:
      case 1:
        this.#world.write(parent, name);
        break;
      case 2:
        machine.run(createCommand(parent, name, { fileKind: "directory", mode: 0o755 }), session);
        break;
      case 3:
        this.#unlink(parent, name, this.#random.below(2) === 0);
        break;
      case 4:
        machine.run({ kind: "rmdir", parent, name }, session);
        break;
      case 5:
        machine.removeTree(parent, name);
        break;
      case 6:
      case 7:
      case 8: {
        const [targetParent, targetName] = [this.#directory(), this.#name()];
        const from = { sourceParent: parent, sourceName: name };
        const to = { targetParent, targetName, noReplace: false };
        const exchange = this.#random.below(3) === 0;
        machine.run({ kind: "rename", ...from, ...to, exchange }, session);
        break;
      }
      case 9:
        if (child !== undefined) this.#chmod(child);
        break;
      case 10: {
        const target = `to ${String(++this.#symlinks)}`;
        machine.run(createCommand(parent, name, { fileKind: "symlink", target }), session);
        break;
      }
      case 11:
      case 12:
        if (child !== undefined) this.#edit(child);
        break;
      default:
        this.#link();
    }
  }

  /** Removes all files of a tree at once. Some are open or have hard links elsewhere. */
  removeFiles(at = this.#directory()): void {
    const { machine } = this.#world;
    for (const name of this.#names) {
      const child = machine.child(at, name);
      if (child === undefined) continue;
      if (machine.inode(child).kind === "directory") this.removeFiles(child);
      else this.#unlink(at, name, this.#random.below(3) === 0);
    }
  }

  #unlink(parent: InodeId, name: string, held: boolean): void {
    const { machine, session } = this.#world;
    const child = machine.child(parent, name);
    if (!machine.run({ kind: "unlink", parent, name, held }, session).ok || !held) return;
    const { id, content, nlink } = machine.inode(child!);
    if (content.kind === "object" && nlink === 0) this.read.add(id);
  }

  /** Appends to a file, truncates it or rewrites its tail. The file may stay open. */
  #edit(inode: InodeId): void {
    const { kind, size } = this.#world.machine.inode(inode);
    if (kind !== "file") return;
    const from = Math.max(1, size - 5 * this.#random.below(2));
    const to = from + 5 * this.#random.below(3);
    this.#world.writeEnd(inode, { from, to, release: this.#random.below(2) === 0 });
    this.#written.add(inode);
  }

  closeAll(): void {
    for (const inode of this.#written) this.#world.close(inode);
    this.#written.clear();
  }

  /** Writes a file in each top-level directory, creating missing directories. */
  writeBelow(): void {
    const { machine, session, top } = this.#world;
    for (const name of names) {
      machine.run(createCommand(top, name, { fileKind: "directory", mode: 0o755 }), session);
      this.#world.write(machine.child(top, name)!, this.#name());
    }
  }

  /** Links a file outside its tree and removes the tree. May also edit the file or unlink it. */
  outliveTree(): void {
    const { machine, session, top } = this.#world;
    const [tree, name] = [this.#name(), this.#name()];
    const inode = machine.child(machine.child(top, tree) ?? top, this.#name());
    if (inode === undefined) return;
    const parent = this.#directory();
    this.#unlink(parent, name, false);
    if (!machine.run({ kind: "link", inode, parent, name }, session).ok) return;
    for (let left = this.#random.below(3); left > 0; left--) this.#edit(inode);
    machine.removeTree(top, tree);
    if (inodeOf(machine.state, parent) === undefined) return;
    if (this.#random.below(2) === 0) this.#edit(inode);
    if (this.#random.below(4) === 0) this.#unlink(parent, name, true);
  }

  /** Migrates all files of one layer to the other, and sometimes cancels immediately. */
  migrate(): void {
    const { machine } = this.#world;
    const name = ["down", "up", "copy"][this.#random.below(3)]!;
    const run = machine.run({ kind: "runDataPolicy", name, isDryRun: false });
    if (!run.ok) return;
    const treeOp = run.treeOp!;
    for (const { directory, after } of openDirectories(machine)) {
      const below = machine.state
        .entries(edgeRange(directory).from)
        .map(([key]) => nameOfEdge(key));
      machine.done({
        kind: "stepTreeOp",
        treeOp,
        directory,
        after,
        names: below,
        upTo: below.at(-1),
        scanned: below.length,
        last: true,
        error: undefined,
      });
    }
    if (this.#random.below(10) === 0) machine.run({ kind: "cancelTreeOp", treeOp });
  }

  /** Creates a hard link if a few tries find a file and a name. */
  #link(): void {
    const { machine, session } = this.#world;
    for (let tries = 0; tries < 10; tries++) {
      const inode = machine.child(this.#directory(), this.#name());
      const [parent, name] = [this.#directory(), this.#name()];
      if (inode === undefined || machine.inode(inode).kind === "directory") continue;
      if (machine.run({ kind: "link", inode, parent, name }, session).ok) return;
    }
  }

  #chmod(inode: InodeId): void {
    const mode = this.#random.below(2) === 0 ? 0o700 : 0o755;
    const nothing = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
    this.#world.machine.run({ kind: "setAttributes", inode, mode, ...nothing });
  }

  #name(): string {
    return this.#names[this.#random.below(this.#names.length)]!;
  }

  /** Picks a directory by a short random walk from the root. */
  #directory(): InodeId {
    let at = this.#world.top;
    for (let depth = this.#random.below(3); depth > 0; depth--) {
      const below = this.#world.machine.child(at, this.#name());
      if (below === undefined) break;
      if (inodeOf(this.#world.machine.state, below)?.kind !== "directory") break;
      at = below;
    }
    return at;
  }
}

/** Yields a run's open directories until none remain. */
function* openDirectories(machine: World["machine"]) {
  for (;;) {
    const [first] = machine.openTreeDirectories();
    if (first === undefined) return;
    yield first;
  }
}

/** Returns the expected UFS content according to the namespace. */
async function shownTree(world: World): Promise<Map<string, string>> {
  const { machine, top } = world;
  const tree = new Map<string, string>();
  const walk = async (directory: InodeId, path: string) => {
    for (const { name, child } of await namesBelow(machine.state, directory, 100)) {
      const inode = machine.inode(child);
      const below = path === "" ? name : `${path}/${name}`;
      const mode = inode.mode.toString(8);
      if (inode.kind === "directory") {
        tree.set(below, `directory ${mode}`);
        await walk(child, below);
      } else if (inode.kind === "symlink") {
        tree.set(below, inode.target!);
      } else {
        tree.set(below, `${world.contentOf(inode.id)} ${mode}`);
        assert.equal(persistenceOf[inode.writeback.kind], "persisted", `${below} is not persisted`);
      }
    }
  };
  await walk(top, "");
  return tree;
}

/** Returns the content of a union or bucket, reading each file by its recorded metadata. */
async function mountedTree({ machine, mounted, top }: World): Promise<Map<string, string>> {
  const tree = new Map<string, string>();
  const walk = async (directory: InodeId | undefined, path: string) => {
    const { entries, last } = await mounted.list(path, { limit: 100 });
    assert.ok(last);
    for (const entry of entries) {
      const { name, attributesPending } = entry;
      const below = path === "" ? name : `${path}/${name}`;
      const { kind, mode, target, size } = attributesPending ? (await mounted.stat(below))! : entry;
      const child = directory === undefined ? undefined : machine.child(directory, name);
      if (kind === "file") {
        const fingerprint =
          child === undefined ? undefined : sourceOf(machine.inode(child))?.fingerprint;
        const parts: Uint8Array[] = [];
        const range = { offset: 0, length: size, fingerprint };
        for await (const part of mounted.read(below, range)) parts.push(part);
        tree.set(below, `${Buffer.concat(parts).toString("latin1")} ${mode.toString(8)}`);
      } else {
        tree.set(below, target ?? `directory ${mode.toString(8)}`);
        if (kind === "directory") await walk(child, below);
      }
    }
  };
  await walk(top, "");
  return tree;
}

function storedTree(ufs: MemoryUfs, hidden: boolean): Map<string, string> {
  const tree = new Map<string, string>();
  for (const [path, { stat, content }] of [...ufs.nodes].sort(([a], [b]) => (a < b ? -1 : 1))) {
    if (path === "" || isHidden(path) !== hidden) continue;
    const mode = stat.mode.toString(8);
    if (stat.kind === "symlink") tree.set(path, stat.target!);
    else tree.set(path, `${stat.kind === "file" ? content.toString("latin1") : stat.kind} ${mode}`);
  }
  return tree;
}

async function live(
  world: World,
  random: Random,
  client: Client | undefined,
  rounds = 1500,
): Promise<void> {
  for (let round = 0; round < rounds; round++) {
    await turn();
    if (world.ufs.refused !== undefined && random.below(100) === 0) world.decide();
    const chance = random.below(1000);
    const place = random.below(world.workers.length);
    if (client && chance < 3 && world.ufs.refused === undefined) {
      // Persisted files are removed in a batch and rewritten before the removal finishes.
      for (let files = 0; files < 6; files++) client.write();
      client.closeAll();
      await world.settle();
      world.isCalm = false;
      client.removeFiles();
      client.write();
    } else if (chance < 20) {
      // A burst of changes queues up, and removed files may be reaped before any write-back.
      for (let left = random.below(8); left >= 0; left--) client?.act();
      if (client && random.below(2) === 0) reapGarbage(world);
    } else if (chance < 52) world.newLeader();
    else if (chance < 58) world.restart(place);
    else if (chance < 66) world.cutOff(place, true);
    else if (chance < 90) world.cutOff(place, false);
    else if (chance < 190) world.pass(random.below(10) === 0 ? 6000 : 150);
    else if (chance < 300) world.landOne();
    else for (let i = 0; i < 6; i++) world.steps.runOne(random);
  }
}

/** Interleaves the steps of saving files with the start of their uploads. */
async function saveFiles(world: World, random: Random, client: Client, count: number) {
  for (let left = count; left > 0; left--) {
    const steps = client.save();
    while (steps.next().done !== true) await live(world, random, client, random.below(3));
    client.act();
    if (random.below(3) > 0) continue;
    await world.settle();
    world.isCalm = false;
  }
}

/** Makes changes behind a backlog, where file systems merge them too. */
async function changeBehindBacklog(world: World, random: Random, client: Client) {
  const { machine, top } = world;
  const { inode } = machine.done(createCommand(top, "z", { fileKind: "directory" })).status!;
  for (let i = 0; i < minBacklog; i++)
    machine.done(createCommand(inode, `${i}`, { fileKind: "directory" }));
  for (let left = 12; left > 0; left--) {
    const steps = client.save();
    while (steps.next().done !== true) client.act();
    await live(world, random, client, random.below(4));
  }
}

/** Persists files so that they can migrate, then changes them during migration. */
async function liveInLayers(world: World, random: Random, client: Client): Promise<void> {
  for (let run = 0; run < 6; run++) {
    for (let files = 0; files < 4; files++) client.write();
    await world.settle();
    world.isCalm = false;
    client.migrate();
    if (random.below(2) === 0) client.act();
    await live(world, random, client, 300);
  }
}

/** Removes trees that hold the primary links of files stored only in the UFS. */
async function outliveTrees(world: World, random: Random, client: Client): Promise<void> {
  for (let run = 0; run < 6; run++) {
    client.writeBelow();
    client.closeAll();
    await world.settle();
    world.isCalm = false;
    for (let times = 0; times < 3; times++) {
      client.outliveTree();
      await live(world, random, client, random.below(100));
    }
  }
}

/** Renames rejected names and resolves all failed operations. */
async function settleRefused(world: World): Promise<void> {
  const { machine, session } = world;
  const rename = async (directory: InodeId): Promise<void> => {
    for (const { name, child } of await namesBelow(machine.state, directory, 100)) {
      if (machine.inode(child).kind === "directory") await rename(child);
      if (name !== badName) continue;
      const from = { sourceParent: directory, sourceName: name };
      const to = { targetParent: directory, targetName: `good${String(child)}`, noReplace: false };
      machine.done({ kind: "rename", ...from, ...to }, session);
    }
  };
  await rename(world.top);
  await world.settleFailed();
}

function reapGarbage({ machine }: World): void {
  const keys = machine.state.entries("garbage/").map(([key]) => key);
  machine.done({ kind: "reapGarbage", keys });
}

async function check(
  seed: number,
  { links = false, refused, isUnion = false, isBucket = false }: Partial<Conditions> = {},
): Promise<void> {
  const random = seededRandom(seed);
  const world = new World(random, { isUnion, isBucket });
  world.ufs.refused = refused;
  try {
    const client = new Client(world, random, links);
    if (links && refused === undefined) await outliveTrees(world, random, client);
    if (isBucket) await saveFiles(world, random, client, 20);
    await (isUnion ? liveInLayers : live)(world, random, client);
    if (!isBucket && seed % 2 === 0) await changeBehindBacklog(world, random, client);
    client.closeAll();
    await settleRefused(world);
    await world.settle();
    const shown = await shownTree(world);
    const stored = isUnion || isBucket ? await mountedTree(world) : storedTree(world.ufs, false);
    const inOrder = (tree: Map<string, string>) => [...tree].sort(([a], [b]) => (a < b ? -1 : 1));
    assert.deepEqual(inOrder(stored), inOrder(shown));
    if (!isUnion && !isBucket && refused === undefined) needReadable(world, client.read);
    // Objects that were moved to unlinked paths belong to files that stay readable until reaped.
    const session = world.session;
    world.machine.done({ kind: "closeSession", session });
    reapGarbage(world);
    await world.settle();
    const unlinked = world.layers
      .flatMap((ufs) => [...storedTree(ufs, true).keys()])
      .filter((path) => path.startsWith(`${unlinkedDirectory}/`));
    assert.deepEqual(unlinked, [], "objects of files that are gone stay for ever");
    assert.deepEqual(world.machine.state.entries("conflict/"), [], "a conflict with itself");
    needNoStrayBases(world);
    checkInvariants(world.machine.state);
  } catch (thrown) {
    throw new Error(`with WRITEBACK_SEED=${String(seed)} WRITEBACK_SEEDS=1: ${String(thrown)}`, {
      cause: thrown,
    });
  } finally {
    world.end();
  }
}

function needNoStrayBases({ machine }: World): void {
  for (const [key] of machine.state.entries("base/")) {
    assert.ok(
      machine.state.get(key.replace("base/", "edge/")),
      `${JSON.stringify(key)} has no name`,
    );
  }
}

/** Another program writes the same few names all the time, and the namespace never learns of it. */
async function checkWithOutsider(seed: number, isBucket = false): Promise<number> {
  const random = seededRandom(seed);
  const world = new World(random, { isBucket });
  const { ufs, bucket, machine } = world;
  const theirs = new Set<string>();
  try {
    const client = new Client(world, random, true);
    for (let round = 0; round < 12; round++) {
      if (isBucket) await saveFiles(world, random, client, 2);
      for (let left = 4; left > 0; left--) client.act();
      await live(world, random, client, 100);
      const path = Array.from({ length: 1 + random.below(3) }, () => names[random.below(2)]).join(
        "/",
      );
      const before = (isBucket ? bucket.objects : ufs.nodes).get(path)?.content.toString() ?? "";
      if (!(isBucket ? bucket : ufs).writeFromOutside(path, `outside ${round}`)) continue;
      theirs.delete(before);
      theirs.add(`outside ${round}`);
    }
    client.closeAll();
    await world.settle();
    const visible = [...(isBucket ? bucket.objects : ufs.nodes)]
      .filter(([path]) => !isHidden(path))
      .map(([, { content }]) => content.toString());
    assert.deepEqual(
      [...theirs].filter((each) => !visible.includes(each)),
      [],
      "destroyed",
    );
    // It asserts that every file is persisted.
    await shownTree(world);
    needNoStrayBases(world);
    checkInvariants(machine.state);
    return machine.state.entries("conflict/").length;
  } catch (cause) {
    throw new Error(`with WRITEBACK_SEED=${seed} WRITEBACK_SEEDS=1: ${String(cause)}`, { cause });
  } finally {
    world.end();
  }
}

/**
 * Files are changed, moved and deleted, and another program writes some of them again with the same
 * bytes before write-back begins. Exactly those must be left.
 */
async function checkRewrites(seed: number): Promise<void> {
  const random = seededRandom(seed);
  const world = new World(random, { isBucket: true });
  const { bucket, machine, mounted, session, top } = world;
  const perhaps = () => random.below(2) === 0;
  const rename = (parent: InodeId, sourceName: string) => {
    const to = { targetParent: parent, targetName: `${sourceName}+`, noReplace: false };
    machine.done({ kind: "rename", sourceParent: parent, sourceName, ...to }, session);
    return to.targetName;
  };
  const rewrite = (name: string) =>
    String(bucket.writeFromOutside(`d/${name}`, bucket.objects.get(`d/${name}`)!.content).content);
  try {
    const made = createCommand(top, "d", { fileKind: "directory", mode: 0o755 });
    const parent = machine.done(made, session).status!.inode;
    const files = Array.from({ length: 12 }, (_, n) => `f${n}`);
    for (const name of files.slice(0, 6)) world.write(parent, name);
    await world.settle();
    for (const name of files.slice(6)) bucket.writeFromOutside(`d/${name}`, name);
    // The listing does not show this mtime, which an earlier mount has stored.
    bucket.objects.get("d/f6")!.head.Metadata!["weir-mtime"] = "7.000000007";
    // A rewrite that a sync has seen is the version that Weir deletes.
    world.pass(1000);
    rewrite("f0");
    const listed = (await mounted.list("d", { limit: 100 })).entries;
    // A sync asks for each file whose time has changed.
    const entries = listed.with(0, { ...(await mounted.stat("d/f0"))!, name: "f0" });
    machine.done(pageOf(parent, entries, { listedAtIndex: machine.index }));
    world.pass(1000);
    const theirs = files.filter(() => random.below(3) === 0).map(rewrite);
    let directory = "d";
    for (let name of files) {
      const inode = machine.child(parent, name)!;
      const mtime = perhaps() ? { sec: 5, nsec: 5 } : undefined;
      const rest = { uid: undefined, gid: undefined, atime: undefined };
      if (perhaps()) machine.done({ kind: "setAttributes", inode, mode: 0o600, mtime, ...rest });
      while (perhaps()) name = rename(parent, name);
      if (random.below(8) === 0) directory = rename(top, directory);
      machine.done({ kind: "unlink", parent, name, held: false }, session);
    }
    world.isCalm = false;
    await live(world, random, undefined, random.below(2000));
    reapGarbage(world);
    await world.settle();
    const left = [...bucket.objects.values()].map(({ content }) => String(content));
    assert.deepEqual(left.filter((each) => each !== "").sort(), theirs.sort());
  } catch (cause) {
    throw new Error(`with WRITEBACK_SEED=${seed} WRITEBACK_SEEDS=1: ${String(cause)}`, { cause });
  } finally {
    world.end();
  }
}

/** Asserts that open, unlinked files are readable even without holders. */
function needReadable(world: World, read: ReadonlySet<InodeId>): void {
  const { machine, ufs, session } = world;
  for (const [key] of machine.state.entries(retainedRange(session).from)) {
    const inode = machine.inode(inodeAtEnd(key));
    if (!read.has(inode.id) || inode.content.kind !== "object") continue;
    const unlinked = ufs.nodes.get(unlinkedPath(inode.id, "cluster"))?.content.toString();
    assert.equal(unlinked, world.contentOf(inode.id), "an open file is lost");
  }
}

interface Conditions {
  /** Whether to create hard links. */
  readonly links: boolean;
  /** A name that the UFS rejects. */
  readonly refused: string;
  /** Whether data policies migrate files between two layers. */
  readonly isUnion: boolean;
  /** Whether the UFS is a simulated bucket. */
  readonly isBucket: boolean;
}

describe("write-back operations under faults", () => {
  const seeds = Number(process.env["WRITEBACK_SEEDS"] ?? 12);
  const first = Number(process.env["WRITEBACK_SEED"] ?? 1);

  it("A7: make the UFS converge to the namespace [slow]", async function () {
    this.timeout(300_000);
    for (let seed = first; seed < first + seeds; seed++) await check(seed);
  });

  it("finish without destroying external writes [slow]", async function () {
    this.timeout(300_000);
    let conflicts = 0;
    for (let seed = first; seed < first + seeds; seed++) conflicts += await checkWithOutsider(seed);
    assert.ok(conflicts > 0);
  });

  it("make a bucket converge to the namespace [slow]", async function () {
    this.timeout(300_000);
    for (let seed = first; seed < first + seeds / 3; seed++)
      await check(seed, { isBucket: true, links: seed % 2 === 0 });
  });

  it("finish without destroying external writes to a bucket [slow]", async function () {
    this.timeout(300_000);
    let conflicts = 0;
    for (let seed = first; seed < first + seeds / 3; seed++)
      conflicts += await checkWithOutsider(seed, true);
    assert.ok(conflicts > 0);
  });

  it("delete their own versions from a bucket, and no later ones with the same bytes", async function () {
    this.timeout(300_000);
    for (let seed = first; seed < first + seeds; seed++) await checkRewrites(seed);
  });

  it("A7: converge with hard links [slow]", async function () {
    this.timeout(300_000);
    for (let seed = first; seed < first + seeds; seed++) await check(seed, { links: true });
  });

  it("A7: converge once rejected names are renamed [slow]", async function () {
    this.timeout(300_000);
    for (let seed = first; seed < first + seeds / 3; seed++)
      await check(seed, { links: true, refused: badName });
  });

  it("A7: converge during migration between layers [slow]", async function () {
    this.timeout(300_000);
    for (let seed = first; seed < first + seeds; seed++) await check(seed, { isUnion: true });
  });
});

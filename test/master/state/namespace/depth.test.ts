/** Tests the tree depth limit and the row accesses that depth costs. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import { type InodeId, rootInodeId } from "../../../../src/lib/ids.ts";
import {
  depthOfName,
  maxDepth,
  maxMovedDepth,
} from "../../../../src/master/state/context/depths.ts";
import { nextId } from "../../../../src/master/state/core/queries.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import { followInMemory } from "../history/another-master.ts";
import { checkInvariants } from "../invariants.ts";
import {
  cacheOnly,
  createCommand,
  entryOf,
  Machine,
  pageOf,
  requestOf,
} from "../machine-fixture.ts";

type Rename = Extract<Command, { kind: "rename" }>;

const long = "n".repeat(255);
const other = "m".repeat(255);
/** Maximum nesting of directories with the longest names. */
const longLevels = maxDepth / depthOfName(long);

function directory(parent: InodeId, name: string): Extract<Command, { kind: "create" }> {
  return createCommand(parent, name, {
    fileKind: "directory",
    ...cacheOnly,
    writeType: "MUST_CACHE",
  });
}

/** Creates nested directories in one request and returns them, deepest last. */
function chain(machine: Machine, top: InodeId, levels: number, name: string): InodeId[] {
  const first = nextId(machine.state, "Inode");
  const made = Array.from({ length: levels }, (_, i) => (first + i) as InodeId);
  machine.allDone(made.map((_, i) => directory(made[i - 1] ?? top, name)));
  return made;
}

function move(from: readonly [InodeId, string], to: readonly [InodeId, string]): Rename {
  const [[sourceParent, sourceName], [targetParent, targetName]] = [from, to];
  return {
    kind: "rename",
    sourceParent,
    sourceName,
    targetParent,
    targetName,
    noReplace: false,
  };
}

describe("the depth of a tree", function () {
  this.timeout(60_000);

  it("is limited to 1,024 levels or 8 KiB for new directories, but not files [slow]", () => {
    for (const [name, levels] of [
      ["d", 1024],
      [long, longLevels],
    ] as const) {
      const machine = Machine.make();
      machine.isChecked = false;
      const lowest = chain(machine, rootInodeId, levels, name).at(-1)!;
      assert.match(
        machine.refused("NameTooLong", directory(lowest, "d")),
        /8200 bytes, expected at most 8192/,
      );
      machine.done(createCommand(lowest, long));
    }
  });

  it("is correct for an id reused after a rollback", () => {
    const machine = Machine.make();
    const lowest = chain(machine, rootInodeId, longLevels - 1, long).at(-1)!;
    const id = nextId(machine.state, "Inode") as InodeId;
    const takenBack = [
      directory(rootInodeId, "x"),
      directory(id, "y"),
      directory(rootInodeId, "x"),
    ];
    const { results } = machine.apply(
      requestOf(takenBack, { atomic: true }),
      requestOf([directory(lowest, long), directory(id, "d")]),
    );
    const codes = results[1]!.map((each) => (each.ok ? "done" : each.code));
    assert.deepEqual(codes, ["done", "NameTooLong"]);
  });

  it("allows moving any created tree anywhere, but not stacking further", () => {
    const machine = Machine.make();
    const [top] = chain(machine, rootInodeId, longLevels, long);
    const lowest = chain(machine, rootInodeId, longLevels, other).at(-1)!;
    machine.done(move([rootInodeId, long], [lowest, long]));
    const [one] = chain(machine, rootInodeId, 1, long);
    const down = move([rootInodeId, other], [one!, other]);
    assert.match(
      machine.refused("NameTooLong", down),
      /including subdirectories, .* 16640 bytes, expected at most 16384/,
    );
    // A move that adds no depth is allowed.
    machine.done(move([rootInodeId, other], [rootInodeId, `${other.slice(1)}o`]));
    machine.done(move([lowest, long], [rootInodeId, other]));
    assert.equal(machine.inode(top!).link?.parent, rootInodeId);
  });

  it("is recomputed only from a complete list of subdirectories", () => {
    const machine = Machine.make();
    const [top, first] = chain(machine, rootInodeId, 2, "a");
    const [second] = chain(machine, top!, 1, long);
    const [elsewhere] = chain(machine, rootInodeId, 1, "b");
    const file = machine.done(createCommand(top!, "file")).status!.inode;
    const lower = (...below: (InodeId | undefined)[]) =>
      ({ kind: "lowerHeight", directory: top!, below: below as InodeId[] }) as const;
    for (const instead of [[], [first], [elsewhere], [file], [top]]) {
      machine.refused("Stale", lower(first, ...instead));
    }
    assert.equal(machine.done(lower(first, second)).isLower, true);
    assert.equal(machine.inode(top!).height, depthOfName(long));
    assert.equal(machine.done(lower(second, first)).isLower, false);
  });

  it("counts for both halves of an exchange, and for mounts", () => {
    const machine = Machine.make();
    const lowest = chain(machine, rootInodeId, longLevels, long).at(-1)!;
    chain(machine, rootInodeId, longLevels, other);
    machine.done(move([rootInodeId, other], [lowest, other]));
    const [one, two] = chain(machine, rootInodeId, 2, other);
    const exchange = { exchange: true };
    machine.refused("NameTooLong", { ...move([one!, other], [rootInodeId, long]), ...exchange });
    machine.refused("NameTooLong", { ...move([rootInodeId, long], [one!, other]), ...exchange });
    machine.done({ ...move([rootInodeId, other], [rootInodeId, long]), ...exchange });
    assert.equal(machine.inode(two!).link?.parent, one);
    const mount = { uri: "file:///other", readOnly: false, options: {} };
    machine.refused("NameTooLong", { kind: "mount", parent: lowest, name: "m", ...mount });
  });

  it("limits loading, which reports deeper UFS entries and leaves them intact [slow]", () => {
    const machine = Machine.make();
    let at: InodeId = rootInodeId;
    for (let i = 0; i < maxMovedDepth / depthOfName(long); i++) {
      const before = at;
      if (i === 0) machine.unload(rootInodeId);
      machine.done(pageOf(before, [entryOf(long, { kind: "directory" })]));
      at = machine.child(before, long)!;
    }
    machine.refused("NameTooLong", pageOf(at, [entryOf("d", { kind: "directory" })]));
    assert.equal(machine.inode(at).loaded, false);
    machine.done(pageOf(at, [entryOf("file")]));
  });

  it("reflects earlier moves in the same entry", () => {
    const machine = Machine.make();
    const [, , lowest] = chain(machine, rootInodeId, 3, "d");
    const file = (name: string) => createCommand(lowest!, name, cacheOnly);
    const [first, second, removed, third] = machine.apply(
      requestOf([
        file("a"),
        file("b"),
        { kind: "deleteTree", parent: rootInodeId, name: "d" },
        file("c"),
      ]),
    ).results[0]!;
    assert.ok(first!.ok && second!.ok && removed!.ok);
    assert.equal(third!.ok || third!.code, "NotFound");
    // Changes of a rolled-back request do not count.
    const [, , kept] = chain(machine, rootInodeId, 3, "k");
    const gone: Command = { kind: "deleteTree", parent: rootInodeId, name: "k" };
    const { results } = machine.apply(
      requestOf([gone, createCommand(kept!, "a")], { atomic: true }),
      requestOf([createCommand(kept!, "a")]),
    );
    assert.deepEqual(
      results.map((each) => each.at(-1)!.ok),
      [false, true],
    );
  });

  it("stays within the limit and is tracked by ancestors under random operations [slow]", async () => {
    const step = fc.record({
      kind: fc.constantFrom(
        "mkdir",
        "move",
        "move",
        "exchange",
        "remove",
        "load",
        "mount",
        "unmount",
        "lower",
      ),
      place: fc.oneof(fc.constant(0), fc.nat(200)),
      target: fc.oneof(fc.constantFrom(0, longLevels), fc.nat(200)),
      name: fc.constantFrom("a", long, other),
      to: fc.constantFrom("a", long, other),
    });
    const refusals = new Map<string, number>();
    await fc.assert(
      fc.property(fc.array(step, { minLength: 20, maxLength: 60 }), async (steps) => {
        const machine = Machine.make();
        machine.isChecked = false;
        const known = [rootInodeId];
        for (const name of [long, other]) {
          known.push(...chain(machine, rootInodeId, longLevels, name));
        }
        for (const { kind, place, target: at, name, to } of steps) {
          const [parent, target] = [known[place % known.length]!, known[at % known.length]!];
          const commandOf: Record<typeof kind, () => Command> = {
            mkdir: () => directory(parent, name),
            move: () => move([parent, name], [target, to]),
            exchange: () => ({ ...move([parent, name], [target, to]), exchange: true }),
            remove: () => ({ kind: "deleteTree", parent, name }),
            load: () => pageOf(parent, [entryOf(name, { kind: "directory" })]),
            mount: () => ({
              kind: "mount",
              parent,
              name,
              uri: "file:///other",
              readOnly: true,
              options: {},
              overlap: true,
            }),
            unmount: () => ({ kind: "unmount", parent, name }),
            lower: () => ({
              kind: "lowerHeight",
              directory: parent,
              below: ["a", long, other].flatMap((each) => machine.child(parent, each) ?? []),
            }),
          };
          const result = machine.run(commandOf[kind]());
          if (!result.ok) refusals.set(result.code, (refusals.get(result.code) ?? 0) + 1);
          const made = machine.child(parent, name);
          if (result.ok && made !== undefined) known.push(made);
        }
        checkInvariants(machine.state);
        await followInMemory(machine);
      }),
      { numRuns: 50 },
    );
    assert.ok(refusals.has("NameTooLong"), "nothing came near the limit");
  });
});

describe("the cost of depth", function () {
  this.timeout(60_000);

  /** Returns the number of rows that an entry with these commands accesses. */
  function rowsOf(machine: Machine, commands: readonly Command[]): number {
    const before = machine.state.rowsUsed;
    for (const result of machine.apply(requestOf(commands)).results[0]!) {
      assert.ok(result.ok, JSON.stringify(result));
    }
    return machine.state.rowsUsed - before;
  }

  const count = 200;
  const numbers = Array.from({ length: count }, (_, i) => i);

  for (const hasQuota of [false, true]) {
    it(`is paid once for the commands of an entry${hasQuota ? ", under a quota too" : ""} [slow]`, () => {
      const costs = [8, 1000].map((levels) => {
        const machine = Machine.make();
        machine.isChecked = false;
        const parent = chain(machine, rootInodeId, levels, "d").at(-1)!;
        if (hasQuota) {
          const policy = { quota: { bytes: 2 ** 40, inodes: undefined } };
          machine.done({ kind: "setPathPolicy", inode: rootInodeId, policy } as Command);
        }
        const made = rowsOf(
          machine,
          numbers.map((i) => createCommand(parent, `f${String(i)}`, { writeType: "MUST_CACHE" })),
        );
        const session = machine.openSession();
        const moved = rowsOf(
          machine,
          numbers.map((i) => move([parent, `f${String(i)}`], [parent, `g${String(i)}`])),
        );
        const removed = rowsOf(
          machine,
          numbers.map((i) => ({ kind: "unlink", parent, name: `g${String(i)}`, held: false })),
        );
        assert.ok(session);
        return [made, moved, removed];
      });
      const [shallow, deep] = costs as [number[], number[]];
      for (const [i, rows] of deep.entries()) {
        const more = rows - shallow[i]!;
        assert.ok(more <= 10 * 1000, `${String(more)} more rows for ${String(count)} commands`);
      }
    });
  }
});

/** Compares recursive removal with `rm -r` under POSIX permissions. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import { type InodeId, rootInodeId, type TreeOpId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { TreeOps } from "../../../src/master/tree-ops/runner.ts";
import { edgeOf, inodeOf, treeOpOf } from "../../../src/master/state/core/queries.ts";
import type { Caller } from "../../../src/rpc/protocol/namespace.ts";
import { LeaderFixture } from "../support/leader-fixture.ts";
import { turn } from "../../support/manual-clock.ts";

const ann: Caller = { uid: 1, gid: 10, groups: [] };
const bob = { uid: 2, gid: 20 };

/** A file, or a directory with its children. */
interface Node {
  readonly isAnns: boolean;
  readonly mode: number;
  readonly below?: Readonly<Record<string, Node>>;
}

const mode = fc.constantFrom(...[0o755, 0o755, 0o755, 0o777, 0o1777, 0o500, 0o300, 0o700]);
const isAnns = fc.nat(4).map((chance) => chance > 0);
const name = fc.constantFrom("a", "b", "c", "d");
const { directory } = fc.letrec<{ directory: Node; node: Node }>((tie) => ({
  directory: fc.record({ isAnns, mode, below: fc.dictionary(name, tie("node"), { maxKeys: 4 }) }),
  node: fc.oneof({ maxDepth: 4 }, fc.record({ isAnns, mode }), tie("directory")),
}));

/** Returns the part of the node that rm(1) leaves, or undefined if it removes everything. */
function left(parent: Node, node: Node): Node | undefined {
  let below = node.below;
  if (below !== undefined && (bitsOf(node) & 5) === 5) {
    const rest = Object.entries(below).map(([each, child]) => [each, left(node, child)] as const);
    below = Object.fromEntries(rest.flatMap(([each, child]) => (child ? [[each, child]] : [])));
  }
  const isFull = below !== undefined && Object.keys(below).length > 0;
  const isSticky = (parent.mode & 0o1000) !== 0 && !parent.isAnns && !node.isAnns;
  if (!isFull && (bitsOf(parent) & 3) === 3 && !isSticky) return undefined;
  return below === undefined ? node : { ...node, below };
}

/** Converts fast-check's null-prototype objects to plain objects. */
function plain(inode: Node | undefined): unknown {
  return inode === undefined ? undefined : JSON.parse(JSON.stringify(inode));
}

function bitsOf({ isAnns, mode }: Node): number {
  return isAnns ? mode >> 6 : mode;
}

describe("a tree that a user removes", () => {
  let fixture: LeaderFixture;
  beforeEach(() => {
    fixture = new LeaderFixture();
    fixture.machine.isChecked = false;
  });
  afterEach(() => fixture.end());

  const leaderTerm = (of = fixture) => {
    const { machine, propose, clock } = of;
    const service = new TreeOps({
      loadAttributes: () => Promise.resolve(),
      reader: machine.state,
      propose,
      leaderTerm: of.leaderTerm,
      clock,
      logger: silentLogger,
      load: () => assert.fail("all is loaded"),
      runDataJob: () => assert.fail("no job was begun"),
    });
    machine.onApplied = ({ events }) => service.applied(events);
  };

  function make(path: string, { isAnns, mode, below }: Node): void {
    const { machine } = fixture;
    const owner = isAnns ? { uid: ann.uid, gid: ann.gid } : bob;
    if (below === undefined) machine.create(path, { mode, ...owner });
    else machine.mkdir(path, { mode, ...owner });
    for (const [each, child] of Object.entries(below ?? {})) make(`${path}/${each}`, child);
  }

  /** Reads the actual subtree as a model node. */
  function shown(parent: InodeId, at: string): Node | undefined {
    const { state } = fixture.machine;
    const edge = edgeOf(state, parent, at);
    if (edge === undefined) return undefined;
    const { uid, mode, kind } = inodeOf(state, edge.child)!;
    const node = { isAnns: uid === ann.uid, mode };
    if (kind !== "directory") return node;
    const names = ["a", "b", "c", "d"].flatMap((each) => {
      const found = shown(edge.child, each);
      return found === undefined ? [] : [[each, found] as const];
    });
    return { ...node, below: Object.fromEntries(names) };
  }

  const remove = (at: string) => {
    const command = { kind: "deleteTree", parent: rootInodeId, name: at, inSteps: true } as const;
    const result = fixture.machine.runAs(ann, command);
    assert.ok(result.ok);
    return result.treeOp;
  };
  const ended = async (id: TreeOpId) => {
    const { state } = fixture.machine;
    for (let i = 0; treeOpOf(state, id)!.state === "running"; i++) {
      assert.ok(i < 10_000, "it goes on for ever");
      await turn();
    }
    return treeOpOf(state, id)!;
  };

  it("loses the same entries as with rm, and the rest is reported [slow]", async () => {
    leaderTerm();
    fixture.machine.done({
      kind: "setAttributes",
      inode: rootInodeId,
      mode: 0o777,
      uid: undefined,
      gid: undefined,
      atime: undefined,
      mtime: undefined,
    });
    const root = { isAnns: false, mode: 0o777 };
    let trees = 0;
    await fc.assert(
      fc.property(directory, async (tree) => {
        const at = `t${String(trees++)}`;
        make(`/${at}`, tree);
        const id = remove(at);
        const expected = left(root, tree);
        const end = id === undefined ? undefined : await ended(id);
        assert.deepEqual(shown(rootInodeId, at), plain(expected));
        assert.equal((end?.failed ?? 0) > 0, expected !== undefined);
      }),
      { numRuns: 60 },
    );
  });

  it("takes a command for each directory, not for each file, and is finished by the next leader", async () => {
    const { machine, proposed } = fixture;
    const open = { isAnns: true, mode: 0o755 };
    make("/t", open);
    const files = Object.fromEntries(Array.from({ length: 300 }, (_, i) => [`f${i}`, open]));
    const kept = { isAnns: false, mode: 0o755, below: { a: open } };
    machine.done({
      kind: "setAttributes",
      inode: rootInodeId,
      mode: 0o777,
      uid: undefined,
      gid: undefined,
      atime: undefined,
      mtime: undefined,
    });
    make("/d", {
      ...open,
      below: { a: { ...open, below: { b: { ...open, below: files } } }, kept },
    });
    const id = remove("d")!;
    // The previous leader got only as far as the entry that cannot be removed.
    const step = { kind: "stepTreeOp", treeOp: id, after: undefined, upTo: undefined } as const;
    const directory = machine.at("/d").id;
    machine.done({ ...step, directory, names: ["kept"], scanned: 1, last: true, error: undefined });
    assert.equal(treeOpOf(machine.state, id)!.failed, 1);
    leaderTerm();
    const { failed, failures, done } = await ended(id);
    assert.deepEqual([failed, done], [1, 302]);
    assert.deepEqual(failures, [
      {
        path: "/d/kept",
        code: "PermissionDenied",
        detail: "it is not empty, and the caller may not remove its entries",
      },
    ]);
    assert.ok(proposed.length < 20, String(proposed.length));
  });

  it("keeps its remaining entries if cancelled or moved", async () => {
    const { machine } = fixture;
    const open = { isAnns: true, mode: 0o755 };
    machine.done({
      kind: "setAttributes",
      inode: rootInodeId,
      mode: 0o777,
      uid: undefined,
      gid: undefined,
      atime: undefined,
      mtime: undefined,
    });
    for (const at of ["a", "b"])
      make(`/${at}`, { ...open, below: { c: { ...open, below: { d: open } } } });
    const [a, b] = [remove("a")!, remove("b")!];
    machine.done({ kind: "cancelTreeOp", treeOp: a });
    machine.done({
      kind: "rename",
      sourceParent: rootInodeId,
      sourceName: "b",
      noReplace: true,
      targetParent: rootInodeId,
      targetName: "c",
    });
    leaderTerm();
    assert.deepEqual([(await ended(a)).state, (await ended(b)).state], ["cancelled", "done"]);
    while (machine.openTreeDirectories().length > 0) await turn();
    machine.at("/a/c/d");
    machine.at("/c/c/d");
  });
});

/** Checks the namespace against an in-memory tree, and masters against each other. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import type { ErrorCode } from "../../../../src/lib/errors.ts";
import { type InodeId, rootInodeId, type SessionId } from "../../../../src/lib/ids.ts";
import { listDirectory } from "../../../../src/master/reads/listings.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import { followInMemory } from "../history/another-master.ts";
import { createCommand, Machine, requestOf } from "../machine-fixture.ts";

/** A model inode, shared by all hard links to a file. */
interface Node {
  readonly inode: InodeId;
  readonly children: Map<string, Node> | undefined;
}

const names = ["a", "b", "c"];
const name = fc.constantFrom(...names);
/** A path from the root, resolved to its deepest existing directory. */
const place = fc.array(name, { maxLength: 3 });

const step = fc.oneof(
  fc.record({
    kind: fc.constantFrom("create", "mkdir", "unlink", "rmdir", "deleteTree"),
    at: place,
    name,
  }),
  fc.record({
    kind: fc.constant("rename"),
    at: place,
    name,
    to: place,
    toName: name,
    how: fc.constantFrom("replace", "noReplace", "exchange"),
  }),
  fc.record({ kind: fc.constant("link"), at: place, name, to: place, toName: name }),
);
type Step = typeof step extends fc.Arbitrary<infer T> ? T : never;

class Tree {
  readonly root: Node = { inode: rootInodeId, children: new Map() };

  directory(path: readonly string[]): Node {
    let at = this.root;
    for (const part of path) {
      const child = at.children!.get(part);
      if (child?.children === undefined) break;
      at = child;
    }
    return at;
  }

  contains(above: Node, below: Node): boolean {
    if (above === below) return true;
    return [...(above.children?.values() ?? [])].some((child) => this.contains(child, below));
  }
}

/** Returns the expected error code, or updates the tree and returns undefined. */
function expect(tree: Tree, step: Step, made: () => InodeId | undefined): ErrorCode | undefined {
  const at = tree.directory(step.at);
  const child = at.children!.get(step.name);
  switch (step.kind) {
    case "create":
    case "mkdir":
      if (child !== undefined) return "AlreadyExists";
      at.children!.set(step.name, {
        inode: made()!,
        children: step.kind === "mkdir" ? new Map() : undefined,
      });
      return undefined;
    case "unlink":
      if (child === undefined) return "NotFound";
      if (child.children !== undefined) return "IsDirectory";
      break;
    case "rmdir":
      if (child === undefined) return "NotFound";
      if (child.children === undefined) return "NotDirectory";
      if (child.children.size > 0) return "NotEmpty";
      break;
    case "deleteTree":
      if (child === undefined) return "NotFound";
      // Every directory here is persisted, so its entries must be removed one by one.
      if ((child.children?.size ?? 0) > 0) return "NotEmpty";
      break;
    case "link":
      return "to" in step ? expectLink(tree, step, child) : undefined;
    case "rename":
      return "how" in step ? expectRename(tree, step, at, child) : undefined;
  }
  at.children!.delete(step.name);
  return undefined;
}

interface Move {
  readonly name: string;
  readonly to: readonly string[];
  readonly toName: string;
}

function expectLink(tree: Tree, step: Move, child: Node | undefined): ErrorCode | undefined {
  if (child === undefined) return "NotFound";
  if (child.children !== undefined) return "NotPermitted";
  const to = tree.directory(step.to);
  if (to.children!.has(step.toName)) return "AlreadyExists";
  to.children!.set(step.toName, child);
  return undefined;
}

function expectRename(
  tree: Tree,
  step: Move & { readonly how: string },
  from: Node,
  child: Node | undefined,
): ErrorCode | undefined {
  const to = tree.directory(step.to);
  const target = to.children!.get(step.toName);
  if (child === undefined) return "NotFound";
  if (target === undefined && step.how === "exchange") return "NotFound";
  if (target !== undefined && step.how === "noReplace") return "AlreadyExists";
  if (target === child) return undefined;
  if (child.children !== undefined && tree.contains(child, to)) return "InvalidArgument";
  if (step.how === "exchange") {
    if (target!.children !== undefined && tree.contains(target!, from)) return "InvalidArgument";
    from.children!.set(step.name, target!);
    to.children!.set(step.toName, child);
    return undefined;
  }
  if (target !== undefined) {
    if (child.children !== undefined && target.children === undefined) return "NotDirectory";
    if (child.children === undefined && target.children !== undefined) return "IsDirectory";
    if ((target.children?.size ?? 0) > 0) return "NotEmpty";
  }
  from.children!.delete(step.name);
  to.children!.set(step.toName, child);
  return undefined;
}

function commandOf(tree: Tree, step: Step): Command {
  const at = tree.directory(step.at);
  const parent = at.inode;
  switch (step.kind) {
    case "create":
      return createCommand(parent, step.name);
    case "mkdir":
      return createCommand(parent, step.name, { fileKind: "directory" });
    case "unlink":
      return { kind: "unlink", parent, name: step.name, held: false };
    case "rmdir":
    case "deleteTree":
      return { kind: step.kind, parent, name: step.name };
    case "link":
    case "rename":
      assert.ok("to" in step);
      return moveOf(tree, step);
  }
}

function moveOf(
  tree: Tree,
  step: Move & { readonly at: readonly string[]; readonly how?: string },
): Command {
  const at = tree.directory(step.at);
  const target = tree.directory(step.to).inode;
  if (step.how === undefined) {
    // Use a nonexistent inode id for a missing source.
    const inode = at.children!.get(step.name)?.inode ?? (999_999 as InodeId);
    return { kind: "link", inode, parent: target, name: step.toName };
  }
  return {
    kind: "rename",
    sourceParent: at.inode,
    sourceName: step.name,
    targetParent: target,
    targetName: step.toName,
    noReplace: step.how === "noReplace",
    ...(step.how === "exchange" ? { exchange: true } : {}),
  };
}

async function compare(machine: Machine, node: Node): Promise<void> {
  const { entries, more } = await listDirectory(machine.state, node.inode, {
    after: undefined,
    limit: 10,
  });
  assert.equal(more, false);
  const expected = [...node.children!].sort(([a], [b]) => (a < b ? -1 : 1));
  assert.deepEqual(
    entries.map((entry) => [entry.name, entry.status.inode, entry.status.kind === "directory"]),
    expected.map(([key, child]) => [key, child.inode, child.children !== undefined]),
  );
  for (const child of node.children!.values()) {
    if (child.children !== undefined) await compare(machine, child);
  }
}

describe("the namespace", () => {
  it("behaves like a plain tree, answers retries as before, and is equal on all masters [slow]", async function () {
    this.timeout(60_000);
    const steps = fc.array(fc.record({ step, retries: fc.nat(1), settles: fc.nat(5) }), {
      minLength: 1,
      maxLength: 40,
    });
    await fc.assert(
      fc.property(steps, async (run) => {
        const machine = Machine.make();
        const tree = new Tree();
        const session: SessionId = machine.openSession();
        for (const [sequence, { step, retries, settles }] of run.entries()) {
          const request = requestOf([commandOf(tree, step)], {
            session,
            sequence,
            acknowledgedBelow: sequence,
          });
          const applied = machine.apply(request);
          const result = applied.results[0]![0]!;
          const made = result.ok ? result.status?.inode : undefined;
          const code = expect(tree, step, () => made);
          assert.equal(result.ok ? undefined : result.code, code, JSON.stringify(step));
          for (let i = 0; i < retries; i++) {
            assert.deepEqual(machine.apply(request).replayed, [true]);
          }
          if (settles === 0) machine.settle();
        }
        await compare(machine, tree.root);
        await followInMemory(machine);
      }),
      { numRuns: 60 },
    );
  });
});

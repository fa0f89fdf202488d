/** Checks commands from several users on random trees against a reference model of permissions. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import type { ErrorCode } from "../../../../src/lib/errors.ts";
import { type InodeId, rootInodeId } from "../../../../src/lib/ids.ts";
import { ufsMayHave } from "../../../../src/master/state/writeback/queue-rows.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import type { Caller } from "../../../../src/rpc/protocol/namespace.ts";
import { followInMemory } from "../history/another-master.ts";
import { createCommand, Machine, requestOf } from "../machine-fixture.ts";

/** A model inode, shared by all hard links to a file. */
interface Node {
  inode: InodeId;
  mode: number;
  uid: number;
  gid: number;
  readonly children: Map<string, Node> | undefined;
}

type By = Caller | undefined;

const callers: readonly By[] = [
  undefined,
  { uid: 1, gid: 10, groups: [30] },
  { uid: 2, gid: 20, groups: [30] },
  { uid: 3, gid: 10, groups: [] },
];
const by = fc.constantFrom(...callers);
const name = fc.constantFrom("a", "b", "c");
const place = fc.array(name, { maxLength: 2 });
/** Permissive and restrictive modes, with and without the special bits. */
const mode = fc
  .tuple(
    fc.constantFrom(0, 0, 0, 0o1000, 0o2000, 0o4000, 0o6000, 0o3000),
    fc.constantFrom(0o777, 0o775, 0o755, 0o770, 0o733, 0o711, 0o700, 0o666, 0o077, 0o200, 0o400),
  )
  .map(([special, bits]) => special | bits);
const id = fc.constantFrom(undefined, 1, 2, 3, 10, 20, 30);

const step = fc.oneof(
  {
    weight: 4,
    arbitrary: fc.record({ kind: fc.constantFrom("file", "mkdir"), by, at: place, name, mode }),
  },
  {
    weight: 3,
    arbitrary: fc.record({
      kind: fc.constantFrom("unlink", "rmdir", "deleteTree"),
      by,
      at: place,
      name,
    }),
  },
  {
    weight: 3,
    arbitrary: fc.record({
      kind: fc.constantFrom("rename", "link"),
      by,
      at: place,
      name,
      to: place,
      toName: name,
    }),
  },
  { weight: 3, arbitrary: fc.record({ kind: fc.constant("chmod"), by, at: place, mode }) },
  {
    weight: 2,
    arbitrary: fc.record({ kind: fc.constant("chown"), by, at: place, uid: id, gid: id }),
  },
  {
    weight: 2,
    arbitrary: fc.record({ kind: fc.constantFrom("touch", "truncate"), by, at: place }),
  },
);
type Step = typeof step extends fc.Arbitrary<infer T> ? T : never;

const groupsOf = (caller: Caller) => [caller.gid, ...caller.groups];
const has = (inode: Node, bits: number) => (inode.mode & bits) === bits;

function can(who: By, inode: Node, rights: string): boolean {
  if (who === undefined) return true;
  const letters = ["x", "w", "r"];
  const digit = who.uid === inode.uid ? 2 : groupsOf(who).includes(inode.gid) ? 1 : 0;
  return letters.every((letter, i) => !rights.includes(letter) || has(inode, 1 << (3 * digit + i)));
}

const owns = (who: By, inode: Node) => who === undefined || who.uid === inode.uid;
const belongs = (who: Caller, gid: number) => groupsOf(who).includes(gid);

/** Returns the first error code whose condition is true. */
function firstOf(...refusals: readonly (readonly [boolean, ErrorCode])[]): ErrorCode | undefined {
  return refusals.find(([applies]) => applies)?.[1];
}

/** Returns whether the user may remove a directory and its entries in one command. */
function mayTakeAll(who: By, inode: Node): boolean {
  if (who === undefined) return true;
  const isFlat = [...inode.children!.values()].every(({ children }) => children === undefined);
  return isFlat && can(who, inode, "rwx") && (!has(inode, 0o1000) || owns(who, inode));
}

function removal(who: By, directory: Node, child: Node): ErrorCode | undefined {
  const isSticky = has(directory, 0o1000) && !owns(who, directory) && !owns(who, child);
  return firstOf([!can(who, directory, "w"), "PermissionDenied"], [isSticky, "NotPermitted"]);
}

/** Clears setuid and setgid, so that one user's changes never run with another's privileges. */
function loseSetId(inode: Node): void {
  if (inode.children !== undefined) return;
  if (has(inode, 0o2010)) inode.mode &= ~0o2000;
  inode.mode &= ~0o4000;
}

class Tree {
  readonly root: Node = { inode: rootInodeId, mode: 0o777, uid: 0, gid: 0, children: new Map() };
  /** Whether the UFS may hold unknown entries in a directory, which restricts recursive removal. */
  readonly #isStored: (directory: InodeId) => boolean;

  constructor(isStored: (directory: InodeId) => boolean) {
    this.#isStored = isStored;
  }

  /** Resolves a path to its last directory, or with `isLast` to its final entry of any kind. */
  at(path: readonly string[], isLast = false): Node {
    let at = this.root;
    for (const [i, part] of path.entries()) {
      const child = at.children!.get(part);
      if (child === undefined) break;
      if (child.children === undefined) return isLast && i === path.length - 1 ? child : at;
      at = child;
    }
    return at;
  }

  contains(above: Node, below: Node): boolean {
    return (
      above === below ||
      [...(above.children?.values() ?? [])].some((child) => this.contains(child, below))
    );
  }

  nodes(from = this.root): Node[] {
    const below = [...(from.children?.values() ?? [])];
    return [from, ...below.flatMap((child) => this.nodes(child))];
  }

  /** Returns the expected error code, or applies the step to the model and returns undefined. */
  expect(step: Step, made: () => InodeId): ErrorCode | undefined {
    switch (step.kind) {
      case "file":
      case "mkdir":
        assert.ok("name" in step && "mode" in step);
        return this.#make(step, made);
      case "unlink":
      case "rmdir":
      case "deleteTree":
        assert.ok("name" in step);
        return this.#remove(step.kind, step.by, this.at(step.at), step.name);
      case "rename":
      case "link":
        assert.ok("to" in step);
        return step.kind === "rename" ? this.#rename(step) : this.#link(step);
      case "chmod":
      case "chown":
      case "touch":
      case "truncate":
        return this.#change(step, this.at(step.at, true));
    }
  }

  #make(
    step: { kind: string; by: By; at: readonly string[]; name: string; mode: number },
    made: () => InodeId,
  ): ErrorCode | undefined {
    const at = this.at(step.at);
    const refusal = firstOf(
      [!can(step.by, at, "x"), "PermissionDenied"],
      [at.children!.has(step.name), "AlreadyExists"],
      [!can(step.by, at, "w"), "PermissionDenied"],
    );
    if (refusal !== undefined) return refusal;
    const isDirectory = step.kind === "mkdir";
    const inherits = has(at, 0o2000);
    const [uid, gid] = step.by === undefined ? [1000, 1000] : [step.by.uid, step.by.gid];
    const node: Node = {
      inode: made(),
      mode: step.mode,
      uid,
      gid: inherits ? at.gid : gid,
      children: isDirectory ? new Map() : undefined,
    };
    const runsAsStrangers =
      step.by !== undefined && !belongs(step.by, node.gid) && has(node, 0o2010);
    if (runsAsStrangers && !isDirectory) node.mode &= ~0o2000;
    if (inherits && isDirectory) node.mode |= 0o2000;
    at.children!.set(step.name, node);
    return undefined;
  }

  #remove(kind: string, who: By, at: Node, childName: string): ErrorCode | undefined {
    const child = at.children!.get(childName);
    if (!can(who, at, "x")) return "PermissionDenied";
    if (child === undefined) return "NotFound";
    const refusal = removal(who, at, child);
    if (refusal !== undefined) return refusal;
    const isFull = (child.children?.size ?? 0) > 0;
    const goesWhole = () => mayTakeAll(who, child) && !this.#isStored(child.inode);
    const wrong = firstOf(
      [kind === "unlink" && child.children !== undefined, "IsDirectory"],
      [kind === "rmdir" && child.children === undefined, "NotDirectory"],
      [isFull && (kind === "rmdir" || !goesWhole()), "NotEmpty"],
    );
    if (wrong === undefined) at.children!.delete(childName);
    return wrong;
  }

  #link(step: Move): ErrorCode | undefined {
    const child = this.at(step.at).children!.get(step.name);
    const to = this.at(step.to);
    if (!can(step.by, to, "x")) return "PermissionDenied";
    if (child === undefined) return "NotFound";
    const isPlain = !has(child, 0o4000) && !has(child, 0o2010);
    const mayHold = owns(step.by, child) || (isPlain && can(step.by, child, "rw"));
    const refusal = firstOf(
      [child.children !== undefined, "NotPermitted"],
      [to.children!.has(step.toName), "AlreadyExists"],
      [!mayHold, "NotPermitted"],
      [!can(step.by, to, "w"), "PermissionDenied"],
    );
    if (refusal === undefined) to.children!.set(step.toName, child);
    return refusal;
  }

  #rename(step: Move): ErrorCode | undefined {
    const [from, to] = [this.at(step.at), this.at(step.to)];
    const child = from.children!.get(step.name);
    const target = to.children!.get(step.toName);
    if (!can(step.by, from, "x") || !can(step.by, to, "x")) return "PermissionDenied";
    if (child === undefined) return "NotFound";
    if (target === child) return undefined;
    if (child.children !== undefined && this.contains(child, to)) return "InvalidArgument";
    const moved = child.children !== undefined && from !== to;
    const refusal =
      removal(step.by, from, child) ??
      (target === undefined
        ? firstOf([!can(step.by, to, "w"), "PermissionDenied"])
        : removal(step.by, to, target)) ??
      firstOf([moved && !can(step.by, child, "w"), "PermissionDenied"]);
    if (refusal !== undefined) return refusal;
    const wrong = target === undefined ? undefined : misfit(child, target);
    if (wrong !== undefined) return wrong;
    from.children!.delete(step.name);
    to.children!.set(step.toName, child);
    return undefined;
  }

  #change(step: Extract<Step, { kind: string }>, on: Node): ErrorCode | undefined {
    const who = step.by;
    if (step.kind === "chmod") {
      assert.ok("mode" in step);
      if (!owns(who, on)) return "NotPermitted";
      const isStranger = who !== undefined && !belongs(who, on.gid);
      on.mode = isStranger ? step.mode & ~0o2000 : step.mode;
      return undefined;
    }
    if (step.kind === "touch") {
      return firstOf([!owns(who, on) && !can(who, on, "w"), "PermissionDenied"]);
    }
    if (step.kind === "truncate") {
      if (on.children !== undefined) return "IsDirectory";
      if (!can(who, on, "w")) return "PermissionDenied";
      if (who !== undefined) loseSetId(on);
      return undefined;
    }
    assert.ok("uid" in step);
    const { uid, gid } = step;
    if (who !== undefined) {
      const keepsUid = uid === undefined || (owns(who, on) && uid === on.uid);
      const keepsGid =
        gid === undefined || (owns(who, on) && (gid === on.gid || belongs(who, gid)));
      if (!keepsUid || !keepsGid) return "NotPermitted";
    }
    if (uid !== undefined || gid !== undefined) loseSetId(on);
    on.uid = uid ?? on.uid;
    on.gid = gid ?? on.gid;
    return undefined;
  }
}

interface Move {
  readonly by: By;
  readonly at: readonly string[];
  readonly name: string;
  readonly to: readonly string[];
  readonly toName: string;
}

function misfit(child: Node, target: Node): ErrorCode | undefined {
  return firstOf(
    [child.children !== undefined && target.children === undefined, "NotDirectory"],
    [child.children === undefined && target.children !== undefined, "IsDirectory"],
    [(target.children?.size ?? 0) > 0, "NotEmpty"],
  );
}

function commandOf(tree: Tree, step: Step, size: number): Command {
  const parent = tree.at(step.at).inode;
  const none = undefined;
  const attributes = {
    kind: "setAttributes" as const,
    inode: tree.at(step.at, true).inode,
    mode: none,
    uid: none,
    gid: none,
    atime: none,
    mtime: none,
  };
  switch (step.kind) {
    case "file":
    case "mkdir": {
      assert.ok("name" in step && "mode" in step);
      const owner = step.by === undefined ? {} : { uid: step.by.uid, gid: step.by.gid };
      const fileKind = step.kind === "mkdir" ? "directory" : "file";
      return createCommand(parent, step.name, { fileKind, mode: step.mode, ...owner });
    }
    case "unlink":
      assert.ok("name" in step);
      return { kind: "unlink", parent, name: step.name, held: false };
    case "rmdir":
    case "deleteTree":
      assert.ok("name" in step);
      return { kind: step.kind, parent, name: step.name };
    case "rename":
    case "link": {
      assert.ok("to" in step);
      const target = tree.at(step.to).inode;
      const inode = tree.at(step.at).children!.get(step.name)?.inode ?? (999_999 as InodeId);
      if (step.kind === "link") return { kind: "link", inode, parent: target, name: step.toName };
      return {
        kind: "rename",
        sourceParent: parent,
        sourceName: step.name,
        targetParent: target,
        targetName: step.toName,
        noReplace: false,
      };
    }
    case "truncate":
      return { kind: "truncate", inode: attributes.inode, size };
    case "touch":
      return { ...attributes, touch: true };
    case "chmod":
      assert.ok("mode" in step);
      return { ...attributes, mode: step.mode };
    case "chown":
      assert.ok("uid" in step);
      return { ...attributes, uid: step.uid, gid: step.gid };
  }
}

describe("permissions", () => {
  it("match a reference model on all masters [slow]", async function () {
    this.timeout(60_000);
    const steps = fc.array(step, { minLength: 1, maxLength: 60 });
    await fc.assert(
      fc.property(steps, async (run) => {
        const machine = Machine.make();
        const tree = new Tree((directory) => ufsMayHave(machine.inode(directory)));
        machine.done({ ...commandOf(tree, chmodRoot, 0) });
        const session = machine.openSession();
        for (const [sequence, step] of run.entries()) {
          const request = requestOf([commandOf(tree, step, sequence + 1)], {
            session,
            sequence,
            acknowledgedBelow: sequence,
            caller: step.by ?? "superuser",
          });
          const result = machine.apply(request).results[0]![0]!;
          const made = () => (result.ok ? result.status!.inode : (0 as InodeId));
          const code = tree.expect(step, made);
          const seen = result.ok ? undefined : result.code;
          assert.equal(seen, code, `${JSON.stringify(step)} → ${JSON.stringify(result)}`);
        }
        for (const node of tree.nodes()) {
          const { mode: bits, uid, gid } = machine.inode(node.inode);
          assert.deepEqual([bits, uid, gid], [node.mode, node.uid, node.gid]);
        }
        await followInMemory(machine);
      }),
      { numRuns: 80 },
    );
  });
});

const chmodRoot: Step = { kind: "chmod", by: undefined, at: [], mode: 0o777 };

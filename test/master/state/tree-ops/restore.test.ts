/** Tests the decisions of a restore: rights, reports, quotas, reservations and commit markers. */
import assert from "node:assert/strict";
import type { TreeOpId } from "../../../../src/lib/ids.ts";
import { auditCall } from "../../../../src/master/auth/audit.ts";
import { treeOpOf } from "../../../../src/master/state/core/queries.ts";
import { firstCursor } from "../../../../src/master/state/tree-ops/restore-progress.ts";
import type { Rights } from "../../../../src/rpc/inode-rules/rights.ts";
import type { UfsEntry } from "../../../../src/rpc/protocol/commands/leader-ufs.ts";
import type { Actor } from "../../../../src/rpc/protocol/namespace.ts";
import { noPolicy } from "../../../../src/rpc/protocol/path-policy.ts";
import {
  bootstrapCommand,
  createCommand,
  entryOf,
  Machine,
  nameOf,
  pageOf,
  parentOf,
} from "../machine-fixture.ts";

const ann = { uid: 1000, gid: 1000, groups: [] };
const rights = (mode: number, uid = ann.uid, gid = uid): Rights => ({ mode, uid, gid });
const open = rights(0o777, 0);

describe("a restore", () => {
  let machine: Machine;
  let id: TreeOpId;
  /** The old rights of directories, by their path in the bucket. */
  let past: Record<string, Rights | undefined>;

  beforeEach(() => {
    machine = new Machine();
    machine.done(bootstrapCommand);
    const link = { parent: machine.at("/").id, name: "b" };
    machine.done(pageOf(link.parent, []));
    machine.done({ kind: "mount", ...link, uri: "s3://b", readOnly: false, options: {} });
    machine.done(pageOf(machine.at("/b").id, []));
    machine.mkdir("/b/d", open);
    machine.settle();
    past = { d: open };
  });

  const job = () => treeOpOf(machine.state, id)!;
  const skips = () => job().restored!.skips.map(({ path, reason }) => `${path}: ${reason}`);
  const rightsAt = (path: string) => {
    const { mode, uid, gid } = machine.at(path);
    return { mode, uid, gid };
  };

  function startCommand(path: string, to?: string) {
    const target = to && { parent: machine.at(parentOf(to)).id, name: nameOf(to) };
    const from = { from: machine.at("/b").id, below: path, asOfMs: 0, isDryRun: false };
    return { kind: "startRestore", ...from, to: target || undefined } as const;
  }

  function start(caller: Actor, path: string, to?: string): void {
    const result = machine.runAs(caller, startCommand(path, to));
    assert.ok(result.ok, JSON.stringify(result));
    id = result.treeOp!;
  }

  /** Proposes the old object at `key`, or the end of the pass. */
  function step(key?: string, overrides: Partial<UfsEntry> = {}): void {
    const parts = key?.split("/") ?? [];
    const directories = parts.map((_, i) => ({
      name: parts[i - 1] ?? "",
      rights: past[parts.slice(0, i).join("/")],
      mtime: undefined,
    }));
    const entry = entryOf(parts.at(-1) ?? "", {
      ...rights(0o644),
      fingerprint: 'e"v',
      ...overrides,
    });
    const files = entry.name === "" ? [] : [{ key: key!, entry }];
    const { level, after } = job().restoreCursor ?? firstCursor;
    const run = key === undefined ? undefined : { directories, files, upTo: key };
    machine.done({ kind: "stepRestore", treeOp: id, level, after, run, error: undefined });
  }

  /** Ends the queued operations, and returns the paths of the copies among them. */
  function copy(outcome: { error?: string; skipped?: true } = {}): string[] {
    return machine.pending().flatMap(({ id: op, action }) => {
      if (action.kind !== "restore") return machine.ufsDone(op, { fingerprint: "print" }) && [];
      const { size, mtime } = action.file.entry;
      const stored =
        (outcome.error ?? outcome.skipped) ? undefined : { fingerprint: "e", size, mtime };
      const { fingerprint } = stored ?? {};
      machine.done({ kind: "ufsDone", op, fingerprint, error: undefined, stored, ...outcome });
      return action.path;
    });
  }

  it("gives no group that the caller has left, and no set-id bits", () => {
    past["d/s"] = rights(0o2770, ann.uid, 50);
    start(ann, "d");
    step("d/f", rights(0o6774, ann.uid, 50));
    step("d/s/");
    copy();
    assert.deepEqual([rightsAt("/b/d/f"), rightsAt("/b/d/s")], [rights(0o744), rights(0o700)]);
  });

  it("closes a directory that was private, but opens none that is private now", () => {
    machine.mkdir("/b/d/was", rights(0o755));
    machine.mkdir("/b/d/is", rights(0o700));
    Object.assign(past, { "d/was": rights(0o700), "d/is": rights(0o755) });
    start(ann, "d");
    step("d/is/f");
    step("d/was/f");
    copy();
    const modes = ["is", "is/f", "was", "was/f"].map((name) => machine.at(`/b/d/${name}`).mode);
    assert.deepEqual(modes, [0o700, 0o644, 0o700, 0o644]);
  });

  it("keeps a tree private beside a directory that has been closed since", () => {
    machine.mkdir("/b/d/s", rights(0o700));
    past["d/s"] = rights(0o755);
    start("superuser", "d/s", "/b/d/copy");
    step("d/s/f");
    assert.deepEqual(rightsAt("/b/d/copy"), rights(0o700));
  });

  it("puts nothing into another user's private directory that has taken the place of one", () => {
    machine.mkdir("/b/d/s", rights(0o700, 666));
    past["d/s"] = rights(0o700);
    start("superuser", "d");
    step("d/s/f");
    assert.deepEqual([copy(), job().restored!.skipped], [[], 1]);
  });

  it("names nothing in a directory that was closed, is closed, or has no known rights", () => {
    machine.mkdir("/b/d/is", rights(0o700, 7));
    Object.assign(past, { "d/is": rights(0o755, 7), "d/was": rights(0o711, 7) });
    start(ann, "d", "/b/d/copy");
    for (const name of ["is", "unknown", "was"])
      for (const file of ["secret1", "secret2"]) step(`d/${name}/${file}`, rights(0o644, 7));
    assert.deepEqual(
      job().restored!.skips.map(({ path }) => path),
      ["/b/d/is", "/b/d/unknown", "/b/d/was"],
    );
    assert.deepEqual([job().scanned, machine.exists("/b/d/copy")], [0, false]);
  });

  it("writes only where the caller may write now, and fills a read-only directory of its own", () => {
    machine.mkdir("/b/d/closed", rights(0o755, 7));
    Object.assign(past, { "d/closed": open, "d/own": rights(0o555) });
    start(ann, "d");
    for (const key of ["d/closed/f", "d/own/", "d/own/f"]) step(key);
    assert.deepEqual(copy(), ["d/own/f"]);
    assert.match(skips().join(), /^\/b\/d\/closed\/f: you may not write there now/);
  });

  it("counts its queued copies against a quota", () => {
    const policy = { ...noPolicy, quota: { bytes: 400, inodes: undefined } };
    machine.done({ kind: "setPathPolicy", inode: machine.at("/b/d").id, policy });
    start(ann, "d");
    step("d/f");
    step("d/g");
    assert.deepEqual(copy(), ["d/f"]);
    assert.deepEqual(
      job().failures.map(({ path, code }) => [path, code]),
      [["/b/d/g", "QuotaExceeded"]],
    );
  });

  it("reserves a name until its copy has ended, and reports another program's object", () => {
    const [session, create] = [machine.openSession(), createCommand(machine.at("/b/d").id, "f")];
    start(ann, "d");
    step("d/f");
    machine.refused("Locked", create, session);
    copy({ skipped: true });
    assert.match(skips().join(), /another program/);
    machine.done(create, session);
  });

  it("restores commit markers last, inner trees first, and holds those of an incomplete tree", () => {
    const markers = ["d/a/_SUCCESS", "d/a/p/_SUCCESS", "d/b/_SUCCESS"];
    start("superuser", "d");
    for (const key of [...markers.slice(0, 2), "d/a/p/data", markers[2]!]) step(key);
    assert.deepEqual(copy(), ["d/a/p/data"]);
    step("d/b/data");
    copy({ error: "it is archived" });
    const passes = [1, 2].map(() => {
      step();
      for (const key of markers) step(key);
      return copy();
    });
    step();
    assert.deepEqual(passes, [["d/a/p/_SUCCESS"], ["d/a/_SUCCESS"]]);
    assert.deepEqual([job().state, job().failed], ["done", 1]);
    assert.match(skips().join(), /^\/b\/d\/b\/_SUCCESS: it is a commit marker/);
  });

  it("queues a commit marker as one, which waits for others' uploads in its tree, but no other file", () => {
    const depths = () => machine.pending().map(({ markerDepth }) => markerDepth);
    start(ann, "d");
    for (const key of ["d/_SUCCESS", "d/data"]) step(key);
    assert.deepEqual(depths(), [undefined]);
    copy();
    step();
    step("d/_SUCCESS");
    assert.deepEqual(depths(), [1]);
  });

  it("skips an object that the namespace could not show after its copy", () => {
    start(ann, "d");
    step("d/long", { kind: "symlink", target: "x".repeat(5000) });
    step("d/none", { kind: "symlink", target: undefined });
    assert.deepEqual([copy(), job().restored!.skipped], [[], 2]);
  });

  it("has its paths and time in the audit log", () => {
    const targets: Record<string, unknown>[] = [];
    const record = (_: string, { details }: { details: () => { target: (typeof targets)[0] } }) =>
      targets.push(details().target);
    const request = { commands: [startCommand("d/f", "/b/d/g")] };
    const call = { method: "mutate", request, result: { results: [{ ok: true }] } };
    auditCall({ hasFileOperations: true, record } as never, machine.state, call as never);
    assert.deepEqual(
      targets.map(({ path, newPath, asOfMs, to }) => [path, newPath, asOfMs, to]),
      [["/b/d/f", "/b/d/g", 0, undefined]],
    );
  });

  it("refuses Weir's hidden directories, another mount and a read-only one", () => {
    machine.refused("InvalidArgument", startCommand(".weir-tmp-kept-1/f"));
    machine.refused("CrossMount", startCommand("d", "/copy"));
    const link = { parent: machine.at("/").id, name: "r" };
    machine.done({ kind: "mount", ...link, uri: "s3://r", readOnly: true, options: {} });
    machine.refused("ReadOnly", { ...startCommand("d"), from: machine.at("/r").id });
  });
});

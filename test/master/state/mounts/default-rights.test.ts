/** Tests the default owner and modes of a mount, and their change. */
import assert from "node:assert/strict";
import { type InodeId, rootInodeId, type TreeOpId } from "../../../../src/lib/ids.ts";
import { withDefaultOwner } from "../../../../src/master/handlers/default-owner.ts";
import { edgeRange, nameOfEdge } from "../../../../src/master/state/core/keys.ts";
import { mountOf, treeOpOf } from "../../../../src/master/state/core/queries.ts";
import type { CommandOf } from "../../../../src/rpc/protocol/commands.ts";
import type { UfsEntry } from "../../../../src/rpc/protocol/commands/leader-ufs.ts";
import { entryOf, Machine, pageOf } from "../machine-fixture.ts";

type Options = Record<string, string>;

const bucket = { uri: "s3://bucket", readOnly: false, options: { uid: "7", gid: "8" } };
const file = (name: string, more: Partial<UfsEntry> = {}) =>
  entryOf(name, { hasDefaultRights: true, ...more });
const prefix = (name: string, more: Partial<UfsEntry> = {}) =>
  file(name, { kind: "directory", mode: 0o755, hasMarker: false, ...more });
const marked = (name: string, more: Partial<UfsEntry>) =>
  prefix(name, { hasDefaultRights: false, hasMarker: true, ...more });

describe("the default rights of a mount", () => {
  let machine: Machine;
  beforeEach(() => (machine = Machine.make()));

  const mountCommand = (more: Partial<CommandOf<"mount">> = {}) =>
    ({ kind: "mount", parent: rootInodeId, name: "m", ...bucket, ...more }) as const;
  const updateCommand = (set: Options, more: Partial<CommandOf<"updateMount">> = {}) => {
    const kept = { readOnly: undefined, shared: undefined, overlap: undefined, unset: [] };
    return { kind: "updateMount", mount: machine.at("/m").mountId, set, ...kept, ...more } as const;
  };
  const load = (path: string, ...entries: UfsEntry[]) =>
    machine.done(pageOf(machine.at(path).id, entries));
  const rights = (...paths: string[]) =>
    paths
      .map((path) => machine.at(path))
      .map(({ uid, gid, mode }) => `${uid}:${gid}:${mode.toString(8)}`)
      .join(" ");
  const chmod = (path: string, mode: number) => {
    const kept = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
    machine.done({ kind: "setAttributes", inode: machine.at(path).id, mode, ...kept });
  };

  function step(treeOp: TreeOpId, directory: InodeId): void {
    const names = machine.state.entries(edgeRange(directory).from).map(([key]) => nameOfEdge(key));
    const range = { after: undefined, upTo: names.at(-1), scanned: names.length, last: true };
    machine.done({ kind: "stepTreeOp", treeOp, directory, names, error: undefined, ...range });
  }

  function finish(treeOp: TreeOpId): void {
    for (let open; (open = machine.openTreeDirectories()[0]);) step(treeOp, open.directory);
  }

  const update = (...change: Parameters<typeof updateCommand>) =>
    finish(machine.done(updateCommand(...change)).treeOp!);

  it("reach the root and the entries that store none, and queue no write-back", () => {
    machine.done(mountCommand());
    const own = entryOf("own");
    load("/m", file("a"), own, prefix("d"), marked("home", { uid: 3, gid: 3, mode: 0o750 }));
    load("/m/d", prefix("e"), file("pending", { attributesPending: true }));
    load("/m/home", prefix("e"), file("f"));
    update({ uid: "9", fileMode: "0664", directoryMode: "2775" });
    assert.equal(rights("/m", "/m/d", "/m/d/e"), "9:8:2775 9:8:2775 9:8:2775");
    assert.equal(rights("/m/a", "/m/home/f", "/m/d/pending"), "9:8:664 9:8:664 9:8:600");
    assert.equal(rights("/m/own", "/m/home", "/m/home/e"), "7:8:644 3:3:750 3:3:750");
    assert.deepEqual(machine.pending(), []);
  });

  it("no longer apply after a chmod, which stores the owner too", () => {
    machine.done(mountCommand());
    load("/m", file("a"), prefix("d"));
    for (const path of ["/m", "/m/a", "/m/d"]) chmod(path, 0o700);
    const { action } = machine.pending()[0]!;
    assert.ok(action.kind === "setAttributes");
    assert.deepEqual([action.rights.uid, action.rights.gid], [7, 8]);
    update({ uid: "9", fileMode: "666" });
    assert.equal(rights("/m", "/m/a", "/m/d"), "7:8:700 7:8:700 7:8:700");
  });

  it("replace the earlier ones in a response that was in flight", () => {
    machine.done(mountCommand());
    load("/m", file("listed", { attributesPending: true }));
    update({ uid: "9", fileMode: "600" });
    load("/m", file("late"));
    const { mtime, ...seen } = file("listed");
    const loaded = { inode: machine.at("/m/listed").id, mtime, hasDefaultRights: true };
    const { mode, uid, gid } = seen;
    machine.done({ kind: "loadAttributes", inodes: [{ ...loaded, rights: { mode, uid, gid } }] });
    assert.equal(rights("/m/late", "/m/listed"), "9:8:600 9:8:600");
  });

  it("still apply to an object that another program has replaced", () => {
    machine.done(mountCommand());
    load("/m", file("a"));
    load("/m", file("a", { fingerprint: "new" }));
    update({ uid: "9" });
    assert.equal(rights("/m/a"), "9:8:644");
  });

  it("reach entries that move to a directory which has been visited", () => {
    machine.done(mountCommand());
    load("/m", prefix("d"));
    load("/m/d", file("a"), prefix("e"));
    load("/m/d/e", file("b"));
    const treeOp = machine.done(updateCommand({ uid: "9" })).treeOp!;
    const [targetParent, sourceParent] = [machine.at("/m").id, machine.at("/m/d").id];
    step(treeOp, targetParent);
    for (const name of ["a", "e"]) {
      const names = { sourceName: name, targetName: name, noReplace: false };
      machine.done({ kind: "rename", sourceParent, targetParent, ...names });
    }
    machine.refused("NotPermitted", { kind: "cancelTreeOp", treeOp });
    finish(treeOp);
    assert.equal(rights("/m/a", "/m/e", "/m/e/b"), "9:8:644 9:8:755 9:8:644");
  });

  it("start one operation at a time, and none for another option", () => {
    machine.done(mountCommand());
    assert.equal(machine.done(updateCommand({ region: "x", uid: "7" })).treeOp, undefined);
    const first = machine.done(updateCommand({ uid: "9" })).treeOp!;
    machine.done(updateCommand({ uid: "10" }));
    assert.equal(treeOpOf(machine.state, first)!.state, "cancelled");
  });

  it("leave a covered directory's rights, a private root and a mount below alone", () => {
    machine.mkdir("/m", { uid: 5, gid: 6, mode: 0o750 });
    machine.done(mountCommand());
    load("/m");
    const parent = machine.at("/m").id;
    machine.done(mountCommand({ parent, name: "inner", uri: "s3://other", shared: false }));
    load("/m/inner", file("a"));
    update({ uid: "9" });
    assert.equal(rights("/m", "/m/inner", "/m/inner/a"), "5:6:750 0:0:700 7:8:644");
  });

  it("belong to one layer of a union", () => {
    const layers = ["hot", "cold"].map((name) => ({ ...bucket, name, uri: `s3://${name}` }));
    machine.done(mountCommand({ layers, writeLayer: "hot", options: {} }));
    const [hot, cold] = [{ fingerprint: "hot:1" }, { fingerprint: "cold:1" }];
    load("/m", file("a", hot), file("b", cold), prefix("d", cold));
    const kept = { uri: undefined, readOnly: undefined, unset: [] };
    const changes = [
      { ...kept, name: "hot", set: {} },
      { ...kept, name: "cold", set: { uid: "9" } },
    ];
    update({}, { layers: changes });
    assert.equal(rights("/m", "/m/a", "/m/b", "/m/d"), "7:8:755 7:8:644 9:8:644 9:8:755");
  });

  it("name the cluster's default owner unless the mount has its own", () => {
    const run = (command: CommandOf<"mount" | "updateMount">, path: string) => {
      machine.done(withDefaultOwner(machine.state, command, "1:2"));
      return { ...mountOf(machine.state, machine.at(path).mountId)!.options };
    };
    assert.deepEqual(run(mountCommand({ options: { uid: "7" } }), "/m"), { uid: "7", gid: "2" });
    assert.deepEqual(run(updateCommand({}, { unset: ["uid"] }), "/m"), { uid: "1", gid: "2" });
    assert.deepEqual(run(mountCommand({ name: "n", uri: "file:///n", options: {} }), "/n"), {});
    const model = { uri: "hf://acme/tiny", options: {}, readOnly: true, immutable: true };
    assert.deepEqual(run(mountCommand({ name: "o", ...model }), "/o"), {});
  });
});

import assert from "node:assert/strict";
import { PinChanges } from "../../../src/master/replication/pin-changes.ts";
import { noPolicy, type PathPolicy } from "../../../src/rpc/protocol/path-policy.ts";
import type { PinChangeList } from "../../../src/rpc/protocol/worker/heartbeats.ts";
import { turn } from "../../support/manual-clock.ts";
import { requestOf } from "../state/machine-fixture.ts";
import { ObservedMachine, renameCommand } from "../support/leader-fixture.ts";

describe("PinChanges", () => {
  let machine: ObservedMachine;
  let changes: PinChanges;
  let after: PinChangeList["upTo"];

  beforeEach(() => {
    machine = ObservedMachine.start();
    for (const path of ["/in", "/in/d", "/in/e", "/out", "/out/d", "/empty"]) machine.mkdir(path);
    for (const path of ["/in/a", "/in/d/b", "/out/c", "/out/d/e"]) machine.create(path);
    changes = new PinChanges({ reader: machine.state, leaderTerm: { term: 2 } });
    machine.onApplied = (applied) => changes.applied(applied.events, applied.changes);
    after = changes.since(undefined).upTo;
  });

  const set = (path: string, policy: Partial<PathPolicy>) =>
    machine.done({
      kind: "setPathPolicy",
      inode: machine.at(path).id,
      policy: { ...noPolicy, ...policy },
    });
  const rename = (from: string, to: string) => machine.done(renameCommand(machine, from, to));
  const ids = (...paths: string[]) => new Set(paths.map((path) => machine.at(path).id));

  async function announced() {
    for (let i = 0; i < 20; i++) await turn();
    const list = changes.since(after);
    after = list.upTo;
    return list.hasGap ? "gap" : new Set(list.inodes);
  }

  it("lists the files below a pin that is set or removed, and no others", async () => {
    set("/empty", { pin: {} });
    set("/out", { writeReplicas: 2 });
    assert.deepEqual(await announced(), ids());
    set("/in", { pin: {} });
    assert.deepEqual(await announced(), ids("/in/a", "/in/d/b"));
    machine.done({ kind: "clearPathPolicy", inode: machine.at("/in").id, keys: ["pin"] });
    assert.deepEqual(await announced(), ids("/in/a", "/in/d/b"));
  });

  it("lists what enters or leaves a pin, but not what moves on one side", async () => {
    set("/in", { pin: {} });
    await announced();
    rename("/in/d", "/in/e/d");
    rename("/out/c", "/c");
    assert.deepEqual(await announced(), ids());
    rename("/in/a", "/a");
    rename("/out/d", "/in/d");
    assert.deepEqual(await announced(), ids("/a", "/in/d/e"));
    const [inode, parent] = [machine.at("/c").id, machine.at("/in").id];
    machine.done({ kind: "link", inode, parent, name: "c" });
    machine.done({ kind: "unlink", parent: machine.at("/").id, name: "c", held: false });
    assert.deepEqual(await announced(), ids("/in/c"));
  });

  it("lists a file whose directory leaves the pin after it, in the same entry", async () => {
    set("/in", { pin: {} });
    await announced();
    const renames = [
      renameCommand(machine, "/in/d/b", "/b"),
      renameCommand(machine, "/in/d", "/d"),
    ];
    machine.apply(requestOf(renames));
    assert.deepEqual(await announced(), ids("/b"));
  });

  it("reports a gap after a failover, and when the homes of minimum replicas change", async () => {
    assert.ok(changes.since({ ...after, term: 1 }).hasGap);
    set("/in", { pin: {} });
    machine.worker("u");
    assert.notEqual(await announced(), "gap");
    set("/out", { replication: { min: 2, max: undefined } });
    machine.worker("v");
    assert.equal(await announced(), "gap");
    assert.deepEqual(await announced(), ids());
  });
});

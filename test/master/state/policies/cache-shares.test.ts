import assert from "node:assert/strict";
import { effectiveOf, sharesIn } from "../../../../src/master/state/core/path-policies.ts";
import type { InodeId } from "../../../../src/lib/ids.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import { noPolicy, type PathPolicy } from "../../../../src/rpc/protocol/path-policy.ts";
import { renameCommand } from "../../support/leader-fixture.ts";
import { leader, Machine, requestOf } from "../machine-fixture.ts";

describe("holding space in the cache", () => {
  let machine: Machine;
  const setting = (path: string, policy: Partial<PathPolicy>): Command => ({
    kind: "setPathPolicy",
    inode: machine.at(path).id,
    policy: { ...noPolicy, ...policy },
  });
  const clearing = (path: string): Command => ({
    kind: "clearPathPolicy",
    inode: machine.at(path).id,
    keys: [],
  });
  const share = (minBytes?: number, maxBytes?: number) => ({ cacheShare: { minBytes, maxBytes } });
  const atLeast = (min: number, max?: number) => ({ replication: { min, max } });
  const byOwner = (command: Command) => {
    const caller = { uid: 5, gid: 5, groups: [] };
    const result = machine.apply(requestOf([command], { session: leader, caller })).results[0]![0]!;
    return result.ok ? "done" : result.code;
  };
  const held = (path: string) => {
    const { pin, replication } = effectiveOf(machine.state, machine.at(path).id).policy;
    return [pin !== undefined, replication?.min];
  };

  beforeEach(() => {
    machine = Machine.make();
    for (const path of ["/team", "/team/own"]) machine.mkdir(path, { uid: 5 });
  });

  it("needs a share with a maximum, which only the superuser sets", () => {
    const attempts = () => [{ pin: {} }, atLeast(1)].map((p) => byOwner(setting("/team/own", p)));
    assert.equal(byOwner(setting("/team", share(1, 9))), "NotPermitted");
    assert.deepEqual(attempts(), ["NotPermitted", "NotPermitted"]);
    assert.equal(byOwner(setting("/team/own", atLeast(0, 2))), "done");
    machine.done(setting("/team", share(1)));
    assert.deepEqual(attempts(), ["NotPermitted", "NotPermitted"]);
    machine.done(setting("/team", share(1, 9)));
    assert.deepEqual(attempts(), ["done", "done"]);
    assert.equal(byOwner(setting("/team/own", { pin: { medium: "MEM" } })), "NotPermitted");
    assert.equal(byOwner(clearing("/team")), "NotPermitted");
    assert.equal(byOwner(clearing("/team/own")), "done");
  });

  it("ends when the owner's tree leaves the share, whatever the owner has claimed", () => {
    machine.done(setting("/team", share(undefined, 9)));
    const replication = { min: 2, max: undefined, needsShare: false };
    byOwner(setting("/team/own", { pin: { needsShare: false }, replication }));
    assert.deepEqual(held("/team/own"), [true, 2]);
    machine.done(renameCommand(machine, "/team/own", "/own"));
    assert.equal(byOwner(setting("/own", atLeast(1))), "done");
    assert.deepEqual(held("/own"), [false, undefined]);
    machine.done(renameCommand(machine, "/own", "/team/own"));
    assert.deepEqual(held("/team/own"), [true, 1]);
  });

  it("stays the owner's when the leader removes a source of the pin", () => {
    machine.done(setting("/team", share(undefined, 9)));
    const sources = [machine.at("/team/own").id, 999 as InodeId];
    byOwner(setting("/team/own", { pin: { sources } }));
    machine.done(setting("/team/own", { pin: {} }));
    machine.done(clearing("/team"));
    assert.deepEqual(held("/team/own"), [false, undefined]);
  });

  it("leaves the superuser's pins and counts in force, and out of the owner's reach", () => {
    machine.done(setting("/team/own", { pin: {}, ...atLeast(2) }));
    assert.equal(byOwner(setting("/team/own", atLeast(2, 3))), "done");
    assert.equal(byOwner(setting("/team/own", atLeast(3))), "NotPermitted");
    assert.deepEqual(held("/team/own"), [true, 2]);
    machine.done(setting("/team", share(undefined, 9)));
    assert.equal(byOwner(setting("/team/own", { pin: {} })), "NotPermitted");
    assert.equal(byOwner(clearing("/team/own")), "NotPermitted");
  });

  it("refuses shares that cannot work, and forgets that of a removed directory", () => {
    machine.create("/file");
    machine.refused("InvalidArgument", setting("/file", share(1)));
    for (const bad of [share(), share(2, 1)])
      machine.refused("InvalidArgument", setting("/team", bad));
    machine.done(setting("/team/own", share(1)));
    assert.deepEqual(sharesIn(machine.state), [machine.at("/team/own").id]);
    machine.done({ kind: "rmdir", parent: machine.at("/team").id, name: "own" });
    assert.deepEqual(sharesIn(machine.state), []);
  });
});

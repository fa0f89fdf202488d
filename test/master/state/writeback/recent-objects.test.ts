import assert from "node:assert/strict";
import { type InodeId, rootInodeId } from "../../../../src/lib/ids.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import { isRewritten } from "../../../../src/rpc/protocol/conflicts.ts";
import { expectedBase } from "../../../../src/master/writeback/object-times.ts";
import { ManualClock, turn } from "../../../support/manual-clock.ts";
import { ProposerFixture } from "../../support/proposer-fixture.ts";
import { entryOf, Machine, pageOf, requestOf } from "../machine-fixture.ts";

describe("a change of a bucket's object during the second of its writing", () => {
  const sec = 1_800_000_000;
  let machine: Machine;
  let parent: InodeId;

  beforeEach(() => {
    machine = Machine.make();
    const mount = { parent: rootInodeId, name: "m", uri: "s3://bucket", readOnly: false };
    parent = machine.done({ kind: "mount", ...mount, options: {} }).status!.inode;
    machine.done(pageOf(parent, [{ ...entryOf("new"), mtime: { sec, nsec: 0 } }, entryOf("old")]));
  });

  const unlink = (name: string): Command => ({ kind: "unlink", parent, name, held: false });
  const rename = (sourceName: string, targetName: string): Command => {
    const parents = { sourceParent: parent, targetParent: parent };
    return { kind: "rename", ...parents, sourceName, targetName, noReplace: false };
  };
  const at = (ms: number) => ({
    clusterTimeMs: machine.clusterTimeMs,
    wallTime: { sec: sec + Math.floor(ms / 1000), nsec: (ms % 1000) * 1_000_000 },
  });

  const changes: Record<string, () => Command> = {
    unlink: () => unlink("new"),
    rename: () => rename("new", "other"),
    replacement: () => rename("old", "new"),
    truncation: () => ({ kind: "truncate", inode: machine.at("/m/new").id, size: 1 }),
  };
  for (const [name, change] of Object.entries(changes)) {
    it(`has no effect until the second is over (${name})`, () => {
      const before = machine.at("/m/new");
      const requests = [requestOf([change()], { session: machine.openSession() })];
      assert.deepEqual(machine.applyEntry({ ...at(300), requests }).postponedMs, [700]);
      assert.deepEqual([machine.at("/m/new"), machine.pending()], [before, []]);
      const { results, replayed } = machine.applyEntry({ ...at(1000), requests });
      assert.deepEqual([results[0]![0]!.ok, replayed], [true, [false]]);
      assert.notDeepEqual(machine.pending(), []);
    });
  }

  it("waits even if its upload is queued only later", () => {
    const inode = machine.at("/m/new").id;
    const before = machine.inode(inode);
    const starts: Command[] = [
      { kind: "lease", inode },
      { kind: "truncate", inode, size: 0, draft: true },
    ];
    for (const command of starts) {
      const requests = [requestOf([command], { session: machine.openSession() })];
      assert.deepEqual(machine.applyEntry({ ...at(300), requests }).postponedMs, [700]);
      assert.deepEqual(machine.inode(inode), before);
    }
  });

  it("spares any object of that second if it can wait no longer", () => {
    const requests = [requestOf([unlink("new")], { isOverdue: true })];
    assert.ok(machine.applyEntry({ ...at(300), requests }).results[0]![0]!.ok);
    const clock = new ManualClock();
    clock.advance(sec * 1000 - clock.wallMs());
    const options = { reader: machine.state, clock };
    const base = expectedBase(options, machine.pending()[0]!, { parent, name: "new" });
    assert.ok(isRewritten(base, { mtime: { sec, nsec: 0 } }));
  });

  for (const outcome of ["unconfirmed", "confirmed"]) {
    it(`tells an upload with that mtime from another object of that second (${outcome})`, () => {
      const mtime = { sec, nsec: 0 };
      const apply = (command: Command, fields = {}) => {
        const requests = [requestOf([command], fields)];
        assert.ok(machine.applyEntry({ ...at(300), requests }).results[0]![0]!.ok);
      };
      apply({ kind: "truncate", inode: machine.at("/m/old").id, size: 1 });
      const op = machine.pending()[0]!.id;
      apply({ kind: "ufsAttempt", op, size: 1, mtime });
      apply(unlink("old"), { isOverdue: true });
      const stored = { fingerprint: "new", size: 1, mtime };
      if (outcome === "confirmed")
        apply({ kind: "ufsDone", op, fingerprint: "new", error: undefined, stored });
      const clock = new ManualClock();
      clock.advance(sec * 1000 - clock.wallMs());
      const options = { reader: machine.state, clock };
      const base = expectedBase(options, machine.pending().at(-1)!, { parent, name: "old" });
      assert.equal(isRewritten(base, { mtime, isWriteTime: true }), true);
      assert.equal(isRewritten(base, { mtime }), false);
    });
  }

  it("is proposed again, while other requests go ahead", async () => {
    const { proposer, log, clock } = new ProposerFixture();
    const [recent, other] = ["new", "old"].map((name) =>
      proposer.enqueue(requestOf([unlink(name)]), { aborted: false }),
    );
    const applyLast = async (ms: number) => {
      await turn();
      const entry = log.at(-1)!;
      proposer.applied({ ...entry, applied: machine.applyEntry({ ...entry.payload, ...at(ms) }) });
    };
    await applyLast(300);
    await other;
    assert.deepEqual([machine.exists("/m/new"), machine.exists("/m/old")], [true, false]);
    clock.advance(700);
    await applyLast(1000);
    await recent;
    assert.equal(machine.exists("/m/new"), false);
  });

  it("does not wait for each of many mtimes that lie in the coming seconds", async () => {
    const entries = Array.from({ length: 9 }, (_, i) => ({
      ...entryOf(`f${i}`),
      mtime: { sec: sec + i, nsec: 0 },
    }));
    const mount = { parent: rootInodeId, name: "n", uri: "s3://other", readOnly: false };
    parent = machine.done({ kind: "mount", ...mount, options: {} }).status!.inode;
    machine.done(pageOf(parent, entries));
    const { proposer, log, clock } = new ProposerFixture();
    const request = requestOf(entries.map(({ name }) => unlink(name)));
    const outcome = proposer.enqueue(request, { aborted: false });
    const waits: number[] = [];
    for (let ms = 300; ; ms += waits.at(-1)!) {
      await turn();
      const entry = log.at(-1)!;
      const applied = machine.applyEntry({ ...entry.payload, ...at(ms) });
      proposer.applied({ ...entry, applied });
      const waitMs = applied.postponedMs?.[0];
      if (waitMs === undefined) break;
      waits.push(waitMs);
      clock.advance(waitMs);
    }
    assert.deepEqual(waits, [700, 1000]);
    assert.ok((await outcome).results.every(({ ok }) => ok));
  });
});

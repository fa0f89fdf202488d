/**
 * Tests that an entry prefetches every range it needs exactly once, even if its commands interact.
 */
import assert from "node:assert/strict";
import { type InodeId, rootInodeId, type SessionId, type WorkerId } from "../../../src/lib/ids.ts";
import { closeStepLimit } from "../../../src/master/state/commands/sessions.ts";
import type { Command } from "../../../src/rpc/protocol/commands.ts";
import { endless } from "../../../src/rpc/inode-rules/locks.ts";
import {
  commitCommand,
  createCommand,
  extentsOver,
  leader,
  Machine,
  requestOf,
} from "./machine-fixture.ts";
import { contentOf } from "../../../src/master/state/command-table.ts";
import { rangesOf } from "../../../src/master/state/machine.ts";

describe("prefetching for an entry", () => {
  let machine: Machine;
  let session: SessionId;
  let worker: WorkerId;

  beforeEach(() => {
    machine = Machine.make();
    session = machine.openSession();
    worker = machine.worker("w");
  });

  const request = (commands: readonly Command[], of: SessionId = leader) => {
    const sequence = 1000 + machine.index;
    return requestOf(commands, { session: of, sequence });
  };

  it("loads a file's extents once for all commands", () => {
    const { inode } = machine.write("/a", 250, { holders: [worker], session });
    const commands = Array.from({ length: 1024 }, (_, i): Command => {
      return i % 2 === 0
        ? { kind: "punch", inode, from: 0, to: i + 1 }
        : { kind: "truncate", inode, size: 2000 - i };
    });
    for (const command of commands) assert.equal(contentOf(command, machine.state), inode);
    const clusterTimeMs = machine.clusterTimeMs;
    const entry = { clusterTimeMs, wallTime: { sec: 1, nsec: 0 }, requests: [request(commands)] };
    assert.ok(rangesOf(entry, machine.state).length <= 5);
  });

  const rangesFor = (command: Command) => {
    const times = { clusterTimeMs: machine.clusterTimeMs, wallTime: { sec: 1, nsec: 0 } };
    return rangesOf({ ...times, requests: [request([command])] }, machine.state);
  };

  it("loads the range of an uploaded file even if a point read can fill it", () => {
    machine.write("/a", 10, { holders: [worker], session });
    const op = machine.pending().at(-1)!.id;
    const [range] = rangesFor({ kind: "ufsDone", op, fingerprint: "f", error: undefined });
    assert.ok(range?.soleKey !== undefined && machine.state.get(range.soleKey) !== undefined);
  });

  it("loads nothing for a commit whose extents overlap", () => {
    const file = machine.write("/a", 250, { holders: [worker], session });
    const extents = Array.from({ length: 100 }, () => extentsOver(file.writeId, 0, 250)).flat();
    assert.equal(rangesFor(commitCommand({ ...file, size: 250, extents })).length, 0);
  });

  for (const [change, from, to, scans] of [
    ["an append", 250, 260, false],
    ["an overwrite of whole extents", 100, 250, false],
    ["an overwrite of an extent's start", 100, 110, false],
    ["an overwrite inside an extent", 110, 120, true],
  ] as const) {
    it(`${scans ? "scans" : "does not scan"} for ${change} from a new block file`, () => {
      const { inode } = machine.write("/a", 250, { holders: [worker], session });
      const writeId = machine.done({ kind: "lease", inode }, session).writeId!;
      const extents = extentsOver(writeId, 0, to - from).map((each) => ({
        ...each,
        fileOffset: each.fileOffset + from,
      }));
      const { version: baseVersion } = machine.inode(inode);
      const size = Math.max(250, to);
      const commit = commitCommand({
        inode,
        writeId,
        baseVersion,
        extents,
        size,
        holders: [worker],
      });
      assert.equal(rangesFor(commit).length > 0, scans);
      machine.done(commit, session);
    });
  }

  it("loads all of a closing session's rows if earlier commands may remove some", () => {
    machine.isChecked = false;
    const options = { family: "fcntl", owner: "p", from: 0, to: endless } as const;
    const names = Array.from({ length: closeStepLimit + 2 }, (_, i) => `f${String(i)}`);
    machine.allDone(names.map((name) => createCommand(rootInodeId, name)));
    const files = names.map((name) => machine.child(rootInodeId, name)!);
    const wanted = { ...options, isExclusive: true, process: 1, waits: false };
    machine.allDone(
      files.map((inode) => ({ kind: "lock", inode, ...wanted })),
      session,
    );
    const unlock = { kind: "unlock", inode: files[0]!, ...options } as const;
    const close = { kind: "closeSession", session } as const;
    const { results } = machine.apply(request([unlock], session), request([close]));
    assert.deepEqual(results[1], [{ ok: true, hasMore: true }]);
    assert.equal(machine.state.entries("locker/").length, 1);
  });

  it("loads all block files of a reaped file if some are reaped first", () => {
    machine.isChecked = false;
    const { inode } = machine.create("/a");
    for (let i = 0; i < 260; i++) write(inode);
    machine.settle();
    // The file itself is the last of the garbage.
    machine.clusterTimeMs += 1000;
    machine.done({ kind: "unlink", parent: rootInodeId, name: "a", held: false });
    machine.clusterTimeMs += 1000;
    const keys = machine.state.entries("garbage/").map(([key]) => key);
    machine.done({ kind: "reapGarbage", keys });
    assert.deepEqual(machine.state.entries("blockFile/"), []);
  });

  /** Overwrites the whole file, which turns the previous block file into garbage. */
  function write(inode: InodeId): void {
    const { writeId, status } = machine.done({ kind: "lease", inode }, session);
    const extents = extentsOver(writeId!, 0, 1);
    const of = { inode, writeId: writeId!, size: 1, extents, holders: [worker], release: true };
    machine.done({ ...commitCommand(of), baseVersion: status!.version }, session);
  }
});

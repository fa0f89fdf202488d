/** Tests that boundary values are either rejected or stored in rows that remain readable. */
import assert from "node:assert/strict";
import { rootInodeId, rootMountId } from "../../../src/lib/ids.ts";
import { encode, list } from "../../../src/lib/codec/schema.ts";
import type { AppliedEntry } from "../../../src/master/state/machine.ts";
import { mountOf, sessionOf } from "../../../src/master/state/core/queries.ts";
import { visibleSource } from "../../../src/master/state/core/block-file-queries.ts";
import { sequenceEnd } from "../../../src/master/state/sessions/session-table.ts";
import { maxWritebackOps } from "../../../src/master/state/writeback/queue.ts";
import { commandResult } from "../../../src/rpc/protocol/command-result.ts";
import type { Command, Request } from "../../../src/rpc/protocol/commands.ts";
import {
  blockSizeBytes,
  bootstrapCommand,
  commitCommand,
  createCommand,
  entryOf,
  Machine,
  pageOf,
  requestOf,
} from "./machine-fixture.ts";
import { sourceOf } from "../../../src/master/state/core/file-states.ts";

const largest = Number.MAX_SAFE_INTEGER;

const chmod = (inode: number, mode = 0o600): Command =>
  ({
    kind: "setAttributes",
    inode,
    mode,
    uid: undefined,
    gid: undefined,
    atime: undefined,
    mtime: undefined,
  }) as Command;

/** Results as clients receive them. */
const received = (applied: AppliedEntry) =>
  applied.results.map((results) => encode(list(commandResult), results).toString("base64"));

describe("command validation", () => {
  it("rejects a sequence number that would overflow, leaving the session readable", () => {
    const machine = Machine.make();
    const session = machine.openSession();
    for (const sequence of [largest, sequenceEnd]) {
      const request = requestOf([createCommand(rootInodeId, "f")], {
        session,
        sequence,
        acknowledgedBelow: largest,
      });
      const [result] = machine.apply(request).results[0]!;
      assert.equal(!result!.ok && result!.code, "InvalidArgument");
    }
    assert.ok(!machine.exists("/f"));
    const last = { session, sequence: sequenceEnd - 1, acknowledgedBelow: largest };
    assert.ok(machine.apply(requestOf([createCommand(rootInodeId, "f")], last)).results[0]![0]!.ok);
    machine.done({ kind: "touchSessions", sessions: [session] });
    assert.equal(sessionOf(machine.state, session)?.executedBelow, sequenceEnd);
  });

  it("keeps a session open if its timeout overflows", () => {
    const machine = Machine.make();
    const session = machine.openSession(largest);
    machine.clusterTimeMs += 5000;
    machine.done({ kind: "touchSessions", sessions: [session] });
    machine.create("/f", {}, session);
    assert.equal(sessionOf(machine.state, session)?.expiresAtMs, largest);
  });

  for (const [rootUri, version, maxBytes] of [
    ["s3://bucket", 18, 50_000 * 2 ** 30],
    ["s3://bucket", 17, 5 * 2 ** 40],
    ["gs://bucket", 18, 5 * 2 ** 40],
  ] as const) {
    it(`limits a file in ${rootUri} to ${maxBytes} bytes in format ${version}`, () => {
      const machine = new Machine();
      machine.done({ ...bootstrapCommand, rootUri, version });
      machine.done(pageOf(rootInodeId, [], { listedAtIndex: 1 }));
      const session = machine.openSession();
      const { inode } = machine.create("/f", {}, session);
      machine.refused("FileTooLarge", { kind: "truncate", inode, size: maxBytes + 1 }, session);
      machine.done({ kind: "truncate", inode, size: maxBytes }, session);
    });
  }

  it("refuses a commit whose block no block file can hold", () => {
    const machine = Machine.make();
    const holders = [machine.worker("w")];
    const session = machine.openSession();
    const made = machine.done(createCommand(rootInodeId, "f", { lease: true }), session);
    const { inode } = made.status!;
    const writeId = made.writeId!;
    const commit = (blockIndex: number): Command => {
      const extents = [{ fileOffset: 0, length: 10, writeId, blockIndex, offset: 0 }];
      return commitCommand({ inode, writeId, size: 10, extents, holders });
    };
    machine.refused("InvalidArgument", commit(largest), session);
    machine.refused("InvalidArgument", commit(Math.ceil(largest / blockSizeBytes)), session);
    machine.refused("InvalidArgument", commit(Math.ceil(2 ** 40 / blockSizeBytes)), session);
    machine.done(commit(Math.floor(2 ** 40 / blockSizeBytes) - 1), session);
    machine.done({ kind: "truncate", inode, size: 0 }, session);
  });

  it("identifies a worker by a non-latin1 uuid", () => {
    const machine = Machine.make();
    const ids = ["\u0101", "\x01", "\u{1f600}"].map((uuid) => machine.worker(uuid));
    assert.equal(new Set(ids).size, 3);
    assert.equal(machine.worker("\u0101"), ids[0]);
    machine.refused("InvalidArgument", {
      kind: "registerWorker",
      uuid: "u".repeat(256),
      host: "h",
      address: "a",
      tiers: [],
    });
  });

  it("rejects an invalid target", () => {
    const machine = Machine.make();
    for (const target of ["", "a\0b"]) {
      const link = createCommand(rootInodeId, "l", { fileKind: "symlink", target });
      machine.refused("InvalidArgument", link);
    }
  });

  it("rejects symlink targets invalid on Linux and skips them in a UFS", () => {
    const machine = Machine.make();
    const symlink = (bytes: number) =>
      createCommand(rootInodeId, "l", { fileKind: "symlink", target: "t".repeat(bytes) });
    machine.refused("NameTooLong", symlink(4096));
    machine.done(symlink(4095));
    const entry = entryOf("far", { kind: "symlink", target: "t".repeat(4096) });
    machine.done(pageOf(rootInodeId, [entry]));
    assert.ok(!machine.exists("/far"));
  });

  it("rejects an overlong UFS address", () => {
    const machine = Machine.make();
    const uri = `file:///${"d".repeat(5000)}`;
    machine.refused("InvalidArgument", {
      kind: "mount",
      parent: rootInodeId,
      name: "m",
      uri,
      readOnly: false,
      options: {},
    });
  });

  it("bounds the size of response rows [slow]", () => {
    const machine = Machine.make();
    machine.isChecked = false;
    const session = machine.openSession();
    const target = "t".repeat(4095);
    const { inode } = machine.create("/l", { fileKind: "symlink", target }, session);
    const requests: Request[] = [];
    for (let i = 0; i < 16; i++) {
      const commands = Array.from({ length: 500 }, (_, k) => chmod(inode, k));
      requests.push(requestOf(commands, { session, sequence: 32 + i }));
    }
    const applied = requests.map((request) => machine.apply(request));
    const rows = [...machine.state.entries("answers/"), ...machine.state.entries("result/")];
    const largestRow = Math.max(...rows.map(([, value]) => value.length));
    assert.ok(largestRow < 5 * 2 ** 20, `a row has ${String(largestRow)} bytes`);
    for (const [i, request] of requests.entries()) {
      const again = machine.apply(request);
      assert.deepEqual(again.replayed, [true]);
      assert.deepEqual(received(again), received(applied[i]!));
      assert.deepEqual(again.positions, applied[i]!.positions);
    }
  });

  it("deletes a large response with its row or session", () => {
    const machine = Machine.make();
    const session = machine.openSession();
    const { inode } = machine.create("/f", {}, session);
    const long = Array.from({ length: 100 }, () => chmod(inode));
    const rows = () => machine.state.entries("result/").length;
    machine.apply(requestOf(long, { session, sequence: 20 }));
    machine.apply(requestOf([], { session, sequence: 21 }));
    assert.equal(rows(), 1);
    machine.apply(requestOf(long, { session, sequence: 40, acknowledgedBelow: 40 }));
    assert.equal(rows(), 1);
    machine.done({ kind: "closeSession", session });
    assert.equal(rows(), 0);
    assert.equal(machine.state.entries("answers/").length, 0);
  });

  for (const kind of ["closeSession", "fenceLease"] as const) {
    it(`ends leases of files with many names in several entries, by ${kind} [slow]`, () => {
      const machine = Machine.make();
      machine.isChecked = false;
      const [fileCount, nameCount] = [21, 500];
      const waiting = machine.openSession();
      const commands = Array.from({ length: fileCount }, (_, i): Command => {
        const session = machine.openSession();
        const made = machine.done(createCommand(rootInodeId, `${i}`, { lease: true }), session);
        const { inode } = made.status!;
        const link = { kind: "link", inode, parent: rootInodeId } as const;
        machine.allDone(
          Array.from({ length: nameCount - 1 }, (_, k) => ({ ...link, name: `${i}-${k}` })),
        );
        machine.run({ kind: "lease", inode }, waiting);
        return kind === "closeSession"
          ? { kind, session }
          : { kind, inode, writeId: made.writeId! };
      });
      const queued = () => mountOf(machine.state, rootMountId)!.pendingOps;
      for (let i = 0; i < 3; i++) {
        const before = queued();
        machine.allDone(commands);
        assert.ok(queued() - before <= maxWritebackOps, `${queued() - before} in one entry`);
      }
      assert.equal(queued(), fileCount * nameCount);
      assert.deepEqual(machine.state.entries("lease/"), []);
    });
  }

  it("truncates values quoted in errors", () => {
    const machine = Machine.make();
    const uri = `https://host/${"n".repeat(1000)}`;
    const mount = { parent: rootInodeId, name: "m", uri, readOnly: false, options: {} };
    const detail = machine.refused("InvalidArgument", { kind: "mount", ...mount });
    assert.equal(detail.length, 1001);
  });

  it("makes a partial overwrite independent of object size", () => {
    const machine = Machine.make();
    const blocks = 2 ** 30;
    machine.done(pageOf(rootInodeId, [entryOf("huge", { size: blocks * blockSizeBytes })]));
    const { id: inode, version } = machine.at("/huge");
    const session = machine.openSession();
    const holders = [machine.worker("w")];
    const { writeId } = machine.done({ kind: "lease", inode }, session);
    const extent = { fileOffset: 1000, length: 10, writeId: writeId!, blockIndex: 0, offset: 0 };
    const commit = commitCommand({ inode, writeId: writeId!, holders, extents: [extent] });
    const size = blocks * blockSizeBytes;
    machine.done({ ...commit, baseVersion: version, size }, session);
    assert.deepEqual(
      [machine.at("/huge").extentCount, visibleSource(machine.at("/huge"))?.end],
      [1, size],
    );
    machine.done({ kind: "truncate", inode, size: size - 1 }, session);
    machine.done({ kind: "truncate", inode, size: largest }, session);
    assert.equal(visibleSource(machine.at("/huge"))?.end, size - 1);
    machine.done({ kind: "truncate", inode, size: 250 }, session);
    assert.deepEqual(
      [machine.at("/huge").extentCount, visibleSource(machine.at("/huge"))?.end],
      [0, 250],
    );
    machine.done({ kind: "truncate", inode, size: 0 }, session);
    assert.equal(sourceOf(machine.at("/huge")), undefined);
  });
});

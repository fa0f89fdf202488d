import assert from "node:assert/strict";
import { createSecretKey, randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import type { BlockService } from "../../../src/blocks/types.ts";
import type { InodeId, WriteId } from "../../../src/lib/ids.ts";
import { BlockTokens } from "../../../src/security/block-tokens.ts";
import { BlockGuard } from "../../../src/worker/auth/block-guard.ts";
import { AuditLog } from "../../../src/security/audit-log.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { withTempDir } from "../../support/temp-dir.ts";
import { Keyring } from "../../../src/security/keyring.ts";

const blockFile = { inode: 5 as InodeId, writeId: 7 as WriteId };
const lifetimeMs = 60_000;
const denied = { code: "PermissionDenied" };
const leaseLost = { code: "LeaseLost" };

/** Accepts every write, like a worker that has no replica to compare with. */
const service: BlockService = {
  read: () => assert.fail("not read"),
  putWhole: async () => false,
  openBlockFile: async (_, { resumeAt }) => ({
    length: resumeAt,
    append: async () => undefined,
    flush: () => Promise.reject(new Error('Cannot use "/tiers/ssd/block-files"')),
    close: async () => undefined,
    abort: async () => undefined,
  }),
};

function setUp({ size = 0 } = {}) {
  const world = { nowMs: 0, isLeased: true, committedBytes: 0, masterCalls: 0 };
  const clock = { wallMs: () => world.nowMs };
  const tokens = new BlockTokens(
    new Keyring(() => [createSecretKey(randomBytes(32))]),
    lifetimeMs,
    clock,
    () => undefined,
  );
  const writeState = async () => {
    world.masterCalls++;
    return world;
  };
  const newGuard = (audit?: AuditLog) =>
    new BlockGuard({
      areReserved: async () => (await writeState()).isLeased,
      admit: () => undefined,
      audit,
      service,
      tokens,
      clock,
      writeState,
      blockSizeBytes: 1024,
      tierPaths: ["/tiers/ssd"],
    });
  const guard = newGuard();
  const token = tokens.issue({
    mode: "write",
    owner: "",
    grants: [{ ...blockFile, size, ufs: undefined }],
  });
  const open = (resumeAt = 0, id = blockFile) => guard.openBlockFile(id, { resumeAt, token });
  return { world, open, tokens, guard, newGuard };
}

describe("A read that claims to come from a worker", () => {
  it("is refused with a user's token", async () => {
    const { tokens, guard } = setUp();
    const grants = [{ ...blockFile, size: 1, ufs: undefined }];
    const token = tokens.issue({ mode: "read", owner: "id/1000", grants });
    const read = { blockFile, blockIndex: 0, blockLength: 1, offset: 0, length: 1, cache: true };
    for (const purpose of ["handover", "forward", "copy", "follow"] as const) {
      const chunks = guard.read({ ...read, purpose, token }, new AbortController().signal);
      await assert.rejects(chunks[Symbol.asyncIterator]().next(), denied);
    }
  });
});

describe("The user of a block token", () => {
  it("is the same through a token and through a mount, and cannot be forged", () => {
    const { tokens, guard } = setUp();
    const issue = (owner: string) => tokens.issue({ mode: "read", owner, grants: [] });
    const forged = { ...issue("id/1000"), owner: "id/1001" };
    const given = [...["id/1000", "id/mount:1000", "id/mount", ""].map(issue), forged];
    assert.deepEqual(
      given.map((token) => guard.userOf(token)),
      [
        { name: "1000", isTrusted: false },
        { name: "1000", isTrusted: true },
        { name: "0", isTrusted: true },
        undefined,
        { name: "unknown", isTrusted: false },
      ],
    );
  });
});

describe("A write token", () => {
  it("needs no call to the masters for an ordinary write", async () => {
    const { world, open } = setUp();
    const sink = await open();
    await sink.append(new Uint8Array(1));
    await sink.close({ keep: true });
    assert.equal(world.masterCalls, 0);
  });

  it("leaves an audit record if it is missing", () =>
    withTempDir(async (directory) => {
      const audit = new AuditLog(
        loadConfig({}).security.audit,
        { name: "w", directory },
        silentLogger,
      );
      await assert.rejects(setUp().newGuard(audit).openBlockFile(blockFile, { resumeAt: 0 }));
      await audit.close();
      assert.match(
        readFileSync(`${directory}/audit/denied.log`, "utf8"),
        /"writeBlock".*"inode":5/,
      );
    }));

  it("opens no other block file, and none below the size committed when it was issued", async () => {
    await assert.rejects(setUp().open(0, { ...blockFile, writeId: 8 as WriteId }), denied);
    await assert.rejects(setUp({ size: 10 }).open(0), denied);
  });

  it("cannot discard or recreate committed bytes, but can resume after them", async () => {
    const { world, open } = setUp();
    const sink = await open();
    world.committedBytes = 10;
    await assert.rejects(sink.close({ keep: false }), denied);
    await assert.rejects(open(0), denied);
    await assert.rejects(open(9), denied);
    await (await open(10)).close({ keep: false });
  });

  it("stops working after its lease, also down a chain and on an open stream", async () => {
    const { world, open, newGuard } = setUp();
    const sink = await open();
    world.isLeased = false;
    await assert.rejects(open(), leaseLost);
    world.nowMs = 2000;
    const token = sink.downstreamToken!();
    await assert.rejects(newGuard().openBlockFile(blockFile, { resumeAt: 0, token }), leaseLost);
    world.nowMs = lifetimeMs;
    await assert.rejects(sink.append(new Uint8Array(1)), leaseLost);
  });

  it("does not reveal tier paths through errors", async () => {
    await assert.rejects((await setUp().open()).flush({ sync: true }), /"TIER\/block-files"/);
  });
});

describe("A create token", () => {
  function reserved() {
    const { world, tokens, guard } = setUp();
    const grants = [{ ...blockFile, size: 3, ufs: undefined }];
    const token = tokens.issue({ mode: "create", owner: "", grants });
    const fileOf = (inode: number) => ({
      blockFile: { ...blockFile, inode: inode as InodeId },
      bytes: new Uint8Array(1),
    });
    const put = (...inodes: number[]) => guard.putWhole({ files: inodes.map(fileOf), token });
    return { world, guard, token, put };
  }

  it("covers only its ids, and no streams", async () => {
    const { world, guard, token, put } = reserved();
    await assert.rejects(put(4), denied);
    await assert.rejects(put(5, 8), denied);
    await assert.rejects(guard.openBlockFile(blockFile, { resumeAt: 3, token }), denied);
    await put(5, 6, 7);
    assert.equal(world.masterCalls, 0);
  });

  it("can be used again or late only while the id is unused", async () => {
    const { world, put } = reserved();
    await put(5);
    await put(5);
    world.isLeased = false;
    await assert.rejects(put(5), leaseLost);
    world.nowMs += 2000;
    await assert.rejects(put(6), leaseLost);
  });
});

/** Ann removes bytes from a private file and then shares it. Bob's modified client asks for them. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import type { BlockClient } from "../../../src/blocks/types.ts";
import { WeirClient } from "../../../src/client/client.ts";
import type { FileHandle } from "../../../src/client/file-system.ts";
import { encodeRecord } from "../../../src/gateway/s3/objects/record.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { layoutPageExtents, layoutWindowBytes } from "../../../src/rpc/protocol/types/layouts.ts";
import type { BlockToken } from "../../../src/security/block-tokens.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { firstRead, firstReadOf, openRawBlocks, readText } from "../../support/raw-blocks.ts";
import { configOfUser } from "../../support/users.ts";

const MiB = 1024 * 1024;
const limits = { deadlineMs: 20_000, idempotent: true };
const denied = { code: "PermissionDenied" };
const original = Buffer.from("pin=SECRET;end");

const changes: [name: string, result: string, change: (file: FileHandle) => Promise<unknown>][] = [
  ["overwritten", "pin=xxxxxx;end", (file) => file.write(4, Buffer.from("xxxxxx"))],
  ["truncated", "pin=", (file) => file.truncate(4)],
  ["punched", "pin=\0\0\0\0\0\0;end", (file) => file.punch(4, 10)],
];

describe("Bytes that were removed from a file", () => {
  let cluster: LocalCluster;
  let admin: WeirClient;
  let ann: WeirClient;
  let bob: WeirClient;
  let raw: BlockClient;
  let worker: WorkerId;

  before(async () => {
    cluster = await LocalCluster.start({
      directory: await mkdtemp(join(tmpdir(), "weir-removed-bytes-")),
      masters: 1,
      workers: 1,
      overrides: { worker: { blockSizeBytes: MiB } },
    });
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "admin" });
    await admin.setAttributes("/", { mode: 0o777 });
    const ofAnn = await configOfUser(cluster, { uid: 15_001 });
    const ofBob = await configOfUser(cluster, { uid: 15_002 });
    ann = await WeirClient.connect({ config: ofAnn, logger, name: "ann" });
    bob = await WeirClient.connect({ config: ofBob, logger, name: "bob" });
    raw = await openRawBlocks(ofBob, bob.masters.credentials);
    worker = (await admin.inodes.workers.live())[0]!.id;
  });

  after(async () => {
    await Promise.all([raw.close(), ann.close(), bob.close(), admin.close()]);
    await cluster.close();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  /** The change is never written back, so the removed bytes stay where they are. */
  async function redactAndShare(
    path: string,
    change: (file: FileHandle) => Promise<unknown>,
    { bytes = original, inUfs = false } = {},
  ) {
    const options = { writeType: "MUST_CACHE", writeReplicas: 1, mode: 0o600 } as const;
    const { inode } = await ann.writeFile(path, bytes, options);
    if (inUfs) {
      await ann.replicas.persist(path);
      await ann.inodes.waitPersisted(inode);
      await ann.inodes.free(inode);
    }
    const file = await ann.open(path, "r+");
    await change(file);
    await file.close();
    await ann.setAttributes(path, { mode: 0o666 });
    // Writing the mode back changes the fingerprint, to which tokens are bound.
    await eventually("the mode in the UFS", async () => (await admin.writeback.count()) === 0);
    return inode;
  }

  const renew = async (token: BlockToken) =>
    (await bob.masters.call(masterApi.renewBlockToken, { token }, limits)).token;

  async function listingToken(): Promise<BlockToken> {
    const page = { directory: (await bob.stat("/")).inode, after: undefined, limit: 100 };
    const request = { ...page, consistency: "linearizable", withLayouts: true } as const;
    return (await bob.masters.call(masterApi.list, request, limits)).token!;
  }

  for (const inUfs of [false, true]) {
    for (const [name, result, change] of changes) {
      it(`cannot be read if ${name} in a ${inUfs ? "UFS object" : "block file"}`, async () => {
        const path = `/${name}-${inUfs}`;
        await redactAndShare(path, change, { inUfs });
        assert.equal(String(await buffer(bob.readFile(path))), result);
        const read = await firstReadOf(bob, path);
        assert.equal(read.ufs !== undefined, inUfs);
        for (const token of [read.token, await renew(read.token!), await listingToken()]) {
          const ask = (offset: number, length: number) =>
            readText(raw, worker, { ...read, offset, length, token });
          assert.equal(await ask(0, 4), "pin=");
          await assert.rejects(ask(4, 6), denied);
          await assert.rejects(ask(3, 2), denied);
          await assert.rejects(ask(9, 2), denied);
          await assert.rejects(ask(0, original.length), denied);
          const together = await Promise.allSettled([ask(0, 4), ask(0, 5)]);
          assert.deepEqual(
            together.map((each) =>
              each.status === "fulfilled" ? each.value : (each.reason as { code: string }).code,
            ),
            ["pin=", "PermissionDenied"],
          );
        }
        const grants = read.token!.grants.map((grant) => ({ ...grant, ranges: undefined }));
        const forged = { ...read, token: { ...read.token!, grants } };
        await assert.rejects(readText(raw, worker, forged), { code: "Unauthenticated" });
      });
    }
  }

  it("include the private name of a file that is shared by a hard link", async () => {
    await ann.mkdir("/takeover", { mode: 0o700 });
    const { inode } = await ann.writeFile("/takeover/plan", original, { mode: 0o666 });
    await ann.link("/takeover/plan", "/linked");
    await eventually("the link in the UFS", async () => (await admin.writeback.count()) === 0);
    await ann.inodes.free(inode);
    assert.equal((await ann.inodes.layouts.fetch(inode, 0)).ufs?.path, "takeover/plan");
    const read = await firstReadOf(bob, "/linked");
    assert.doesNotMatch(
      JSON.stringify([read, await bob.replicas.locations("/linked")]),
      /takeover/,
    );
    assert.deepEqual(await buffer(bob.readFile("/linked")), original);

    await ann.remove("/takeover/plan");
    assert.doesNotMatch(JSON.stringify(await bob.inodes.layouts.fetch(inode, 0)), /takeover/);
    await eventually("the move in the UFS", async () => (await admin.writeback.count()) === 0);
    await ann.inodes.free(inode);
    await assert.rejects(
      readText(raw, worker, read),
      ({ message }: Error) => !/plan/.test(message),
    );
  });

  it("cannot be guessed from the fingerprint of the UFS object", async () => {
    const inode = await redactAndShare("/guessed", (file) => file.truncate(4), { inUfs: true });
    const { fingerprint } = (await admin.inodes.layouts.fetch(inode, 0)).ufs!;
    const consistency = "linearizable";
    const page = { directory: (await bob.stat("/")).inode, after: undefined, limit: 100 };
    const replies = [
      await bob.inodes.layouts.fetch(inode, 0),
      await bob.masters.call(
        masterApi.layout,
        { inode, offset: 0, length: 0, consistency },
        limits,
      ),
      await bob.masters.call(masterApi.list, { ...page, consistency, withLayouts: true }, limits),
    ];
    for (const reply of replies) assert.ok(!JSON.stringify(reply).includes(fingerprint));
    const read = await firstReadOf(bob, "/guessed");
    const guess = { ...read, length: 4, ufs: { ...read.ufs!, fingerprint } };
    await assert.rejects(readText(raw, worker, guess), denied);
  });

  it("cannot be guessed from the digest of an S3 upload", async () => {
    const file = await ann.writeFile("/uploaded", original);
    const record = encodeRecord(file, { etag: "0".repeat(32), parts: [{ size: file.size }] });
    for (const each of record)
      await ann.update("/uploaded", { kind: "setXattr", ...each, how: "set" });
    const request = { inode: file.inode, consistency: "linearizable" } as const;
    const names = async () => (await bob.masters.call(masterApi.listXattrs, request, limits)).names;
    assert.equal((await names()).length, 2);
    const handle = await ann.open("/uploaded", "r+");
    await handle.truncate(4);
    await handle.close();
    assert.deepEqual(await names(), []);
    for (const { name } of record) {
      const reading = bob.masters.call(masterApi.getXattr, { ...request, name }, limits);
      await assert.rejects(reading, { code: "NoData" });
    }
  });

  it("cannot be committed again by a user who may write the file", async () => {
    const inode = await redactAndShare("/committed", (file) => file.truncate(4));
    const { writeId: old } = (await firstReadOf(bob, "/committed")).blockFile;
    const { session } = await bob.masters.call(masterApi.openSession, { clientName: "" }, limits);
    const request = { session, sequence: 1, acknowledgedBelow: 1, atomic: false };
    const lease = { ...request, commands: [{ kind: "lease", inode }] } as const;
    const { writeTokens } = await bob.masters.call(masterApi.mutate, lease, limits);
    const commit = {
      kind: "commit",
      inode,
      baseVersion: (await bob.stat("/committed")).version,
      size: 10,
      extents: [{ fileOffset: 4, length: 6, writeId: old, blockIndex: 0, offset: 4 }],
      holders: [worker],
      mtime: undefined,
      release: true,
    } as const;
    const own = writeTokens![0]!.grants[0]!.writeId;
    const commands = [old, own].map((writeId) => ({ ...commit, writeId }));
    const attack = { ...request, sequence: 2, commands };
    const { results } = await bob.masters.call(masterApi.mutate, attack, limits);
    assert.deepEqual(
      results.map((each) => each.ok || each.code),
      ["LeaseLost", "InvalidArgument"],
    );
  });

  it("stay hidden in a fragmented file, which is readable with small tokens", async () => {
    const bytes = randomBytes(3 * MiB);
    const expected = Buffer.from(bytes);
    // Too few extents for compaction, which would replace the block file.
    const offsets = Array.from({ length: 400 }, (_, i) => 7001 * (i + 1));
    const change = async (file: FileHandle) => {
      for (const at of offsets) await file.write(at, expected.subarray(at, at + 3).fill("x"));
    };
    const inode = await redactAndShare("/fragmented", change, { bytes });
    assert.ok(expected.equals(await buffer(bob.readFile("/fragmented"))));
    const layout = await bob.inodes.layouts.fetch(inode, 0);
    for (const token of layout.tokens!) {
      assert.ok(token.grants.flatMap(({ ranges = [] }) => ranges).length <= 64);
      for (const at of offsets.filter((_, i) => i % 32 === 31)) {
        const range = { blockIndex: Math.floor(at / MiB), offset: at % MiB, length: 1 };
        const read = { ...firstRead(layout), ...range, token };
        await assert.rejects(readText(raw, worker, read), denied);
      }
    }
    const file = await bob.open("/fragmented");
    await file.sync();
    await file.close();
  });

  it("do not disturb reads of a layout with several pages and windows", async () => {
    const bytes = randomBytes(3 * (layoutPageExtents + 100));
    const expected = Buffer.from(bytes);
    const far = layoutWindowBytes - 5;
    const change = async (file: FileHandle) => {
      for (let at = 1; at < bytes.length; at += 6)
        await file.write(at, expected.subarray(at, at + 1).fill("x"));
      await file.write(far, original);
    };
    await redactAndShare("/paged", change, { bytes });
    const file = await bob.open("/paged");
    assert.ok(expected.subarray(-1000).equals(await file.read(bytes.length - 1000, 1000)));
    assert.ok(original.equals(await file.read(far, 100)));
    await file.close();
  });
});

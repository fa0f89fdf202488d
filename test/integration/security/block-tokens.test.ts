/** Tests block tokens with a lifetime of one second, as an ordinary user of a real cluster. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer, text } from "node:stream/consumers";
import type { BlockClient } from "../../../src/blocks/types.ts";
import { WeirClient } from "../../../src/client/client.ts";
import type { FileHandle } from "../../../src/client/file-system.ts";
import { withTokenRenewal } from "../../../src/client/token-renewal.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { type BlockToken, withExtension } from "../../../src/security/block-tokens.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { firstRead, firstReadOf, openRawBlocks, readText } from "../../support/raw-blocks.ts";
import { configOfUser } from "../../support/users.ts";

const lifetimeMs = 1000;
const MiB = 1024 * 1024;
const limits = { deadlineMs: 20_000, idempotent: true };
const inCache = { writeType: "MUST_CACHE", writeReplicas: 2 } as const;
const untilExpired = () => sleep(lifetimeMs + 50);
const textOf = async (handle: FileHandle) => Buffer.from(await handle.read(0, 100)).toString();

describe("Block tokens", () => {
  let cluster: LocalCluster;
  let admin: WeirClient;
  let user: WeirClient;
  let raw: BlockClient;

  const renew = (token: BlockToken) =>
    user.masters.call(masterApi.renewBlockToken, { token }, limits);
  const anyWorker = async () => (await admin.inodes.workers.live())[0]!.id;

  before(async () => {
    cluster = await LocalCluster.start({
      directory: await mkdtemp(join(tmpdir(), "weir-block-tokens-")),
      masters: 1,
      workers: 2,
      overrides: {
        security: { blockTokenLifetimeMs: lifetimeMs },
        worker: { blockSizeBytes: MiB },
      },
    });
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "admin" });
    await admin.setAttributes("/", { mode: 0o777 });
    const config = await configOfUser(cluster, { uid: 15_001 });
    user = await WeirClient.connect({ config, logger, name: "user" });
    raw = await openRawBlocks(config, user.masters.credentials);
  });

  after(async () => {
    await Promise.all([raw.close(), user.close(), admin.close()]);
    await cluster.close();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  it("expire, and can be renewed only unchanged and by their owner", async () => {
    await admin.writeFile("/expiring", Buffer.from("data"), inCache);
    const read = await firstReadOf(user, "/expiring");
    const foreign = await firstReadOf(admin, "/expiring");
    await untilExpired();
    const rejected = { code: "Unauthenticated" };
    await assert.rejects(readText(raw, await anyWorker(), read), rejected);
    assert.equal(await readText(withTokenRenewal(raw, renew), await anyWorker(), read), "data");
    await assert.rejects(renew({ ...read.token!, grants: [] }), rejected);
    await assert.rejects(renew(foreign.token!), rejected);
    const token = withExtension(foreign.token!, (await renew(read.token!)).extensionKey!);
    await assert.rejects(readText(raw, await anyWorker(), { ...foreign, token }), rejected);
  });

  it("keep open files readable after chmod, unlink and overwrite", async () => {
    const paths = ["/chmod", "/unlink", "/overwrite"];
    for (const path of paths) await admin.writeFile(path, Buffer.from(path), inCache);
    const handles = await Promise.all(paths.map((path) => user.open(path)));
    await admin.setAttributes("/chmod", { mode: 0o600 });
    await admin.remove("/unlink");
    await admin.writeFile("/overwrite", Buffer.from("new"), inCache);
    await untilExpired();
    assert.deepEqual(await Promise.all(handles.map(textOf)), paths);
    await assert.rejects(user.open("/chmod"), { code: "PermissionDenied" });
    for (const handle of handles) await handle.close();
  });

  it("let a slow writer read its own data, sync it and keep both replicas", async () => {
    const options = { mode: 0o600, uid: 15_001, gid: 15_001, exclusive: true, writeReplicas: 2 };
    const handle = await user.inodes.create((await user.stat("/")).inode, "slow", options);
    const bytes = randomBytes(3 * MiB);
    for (const end of [1.5 * MiB, 3 * MiB]) {
      await handle.write(end - 1.5 * MiB, bytes.subarray(end - 1.5 * MiB, end - 1));
      await untilExpired();
      await handle.write(end - 1, bytes.subarray(end - 1, end));
      assert.ok(bytes.subarray(0, end).equals(await handle.read(0, end)));
      await handle.sync();
    }
    const { segments } = await user.inodes.layouts.fetch(handle.status.inode, 0);
    assert.ok(segments.every(({ locations }) => locations.length === 2));
    await handle.close();
    await user.inodes.waitPersisted(handle.status.inode);
    await user.inodes.free(handle.status.inode);
    assert.ok(bytes.equals(await buffer(user.readFile("/slow"))));
    assert.equal(user.inodes.readBytes.local, 0);
  });

  it("cover a file of many block files, for reads and for a later fsync", async () => {
    for (let i = 0; i < 40; i++)
      await user.writeFile("/log", Buffer.from("x"), { ...inCache, append: true });
    const handle = await user.open("/log");
    assert.equal(await textOf(handle), "x".repeat(40));
    await handle.sync();
    await handle.close();
  });

  it("are renewed for any user of a mount, and after a handover", async () => {
    await admin.writeFile("/shared", Buffer.from("data"), inCache);
    const config = { ...cluster.config, client: { ...cluster.config.client, shortCircuit: false } };
    const mount = await WeirClient.connect({ config, logger, name: "mount", role: "mount" });
    const as = (uid: number) => mount.as({ uid, gid: uid, groups: [] });
    try {
      const resumed = { isDirty: false, wrote: false, hasLocked: false };
      const { inode } = await admin.stat("/shared");
      const inherited = await as(15_002).inodes.open(inode, {
        read: true,
        write: false,
        access: 0,
        resumed,
      });
      assert.equal(await textOf(inherited), "data");
      await untilExpired();
      assert.equal(await text(as(15_003).readFile("/shared")), "data");
      await admin.setAttributes("/shared", { mode: 0o600 });
      await assert.rejects(as(15_003).open("/shared"), { code: "PermissionDenied" });
    } finally {
      await mount.close();
    }
  });

  it("cover exactly the readable files of a listing", async () => {
    await admin.mkdir("/listed");
    for (const [name, mode] of Object.entries({ a: 0o644, b: 0o600, c: 0o644 })) {
      await admin.writeFile(`/listed/${name}`, Buffer.from(name), { ...inCache, mode });
    }
    const directory = (await user.stat("/listed")).inode;
    const { layouts, token } = await user.masters.call(
      masterApi.list,
      { directory, after: undefined, limit: 10, consistency: "linearizable", withLayouts: true },
      limits,
    );
    const [blocks, worker] = [withTokenRenewal(raw, renew), await anyWorker()];
    const texts = layouts!.map((each) => readText(blocks, worker, { ...firstRead(each), token }));
    assert.deepEqual(await Promise.all(texts), ["a", "c"]);
    const other = { ...(await firstReadOf(admin, "/listed/b")), token };
    await assert.rejects(readText(blocks, worker, other), { code: "PermissionDenied" });
  });

  it("are issued for a retried lease and renewed, but only until the lease ends", async () => {
    const { inode } = await user.writeFile("/retried", [], inCache);
    const { session } = await user.masters.call(masterApi.openSession, { clientName: "" }, limits);
    const request = { session, sequence: 1, acknowledgedBelow: 1, atomic: false };
    const lease = () =>
      user.masters.call(
        masterApi.mutate,
        { ...request, commands: [{ kind: "lease", inode }] },
        limits,
      );
    await lease();
    const token = (await lease()).writeTokens![0]!;
    const { writeId } = token.grants[0]!;
    await untilExpired();
    const options = { resumeAt: 0, token, signal: AbortSignal.timeout(limits.deadlineMs) };
    const writer = await withTokenRenewal(raw, renew).openBlockFile(
      [await anyWorker()],
      { inode, writeId },
      options,
    );
    await writer.close({ keep: false });
    const commands = [{ kind: "releaseLease", inode, writeId }] as const;
    await user.masters.call(masterApi.mutate, { ...request, sequence: 2, commands }, limits);
    assert.equal((await lease()).writeTokens?.[0], undefined);
    await assert.rejects(renew(token), { code: "LeaseLost" });
  });

  it("are signed by workers for replication", async () => {
    const { inode } = await user.writeFile("/copied", Buffer.from("data"), {
      ...inCache,
      writeReplicas: 1,
    });
    const holders = async () => (await user.inodes.layouts.fetch(inode, 0)).segments[0]!.locations;
    await admin.policies.set("/copied", { replication: { min: 2, max: undefined } });
    await eventually("a second replica", async () => (await holders()).length === 2);
  });
});

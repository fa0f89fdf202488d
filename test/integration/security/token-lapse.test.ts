/** Tests that writes wait for a new token, for longer than every timeout. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import * as fs from "node:fs/promises";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer, text } from "node:stream/consumers";
import { promisify } from "node:util";
import {
  CompleteMultipartUploadCommand,
  CreateMultipartUploadCommand,
  PutObjectCommand,
  UploadPartCommand,
} from "@aws-sdk/client-s3";
import { WeirClient } from "../../../src/client/client.ts";
import type { SessionTicket } from "../../../src/client/session/session.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { replaceFile } from "../../../src/lib/os/private-files.ts";
import { endless } from "../../../src/rpc/inode-rules/locks.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { publicApi } from "../../../src/rpc/protocol/master/logins.ts";
import { eventually } from "../../support/eventually.ts";
import { startGateway } from "../../support/gateway.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { s3ClientOf } from "../../support/s3-api.ts";

const timeoutMs = 10_000;
const lapseMs = 2.5 * timeoutMs;
const content = randomBytes(3 * 1024 ** 2);

/** Writes after a byte of input, and after another writes again and closes. */
const writerScript = `
  const fs = require("fs"), [path, size, sync] = process.argv.slice(1);
  const pause = () => (fs.writeSync(1, "."), fs.readSync(0, Buffer.alloc(1)));
  pause();
  const fd = fs.openSync(path, "w");
  fs.writeSync(fd, "a".repeat(size));
  pause();
  fs.writeSync(fd, "b");
  if (sync) fs.fsyncSync(fd);
  fs.closeSync(fd);`;

describe("A lapsed token [needs: fuse] [needs: root]", function () {
  this.timeout(180_000);
  let cluster: LocalCluster;
  let admin: WeirClient;
  const cleanups: (() => unknown)[] = [];
  const fileOf = (name: string) => join(cluster.directory, `${name}.token`);

  async function issue(name: string, ttlMs?: number) {
    const created = await admin.users.createToken(name, { ttlMs });
    replaceFile(fileOf(name), created.token);
    return created;
  }

  async function clientOf(name: string, onSession?: (ticket: SessionTicket) => void) {
    const security = { ...cluster.config.security, tokenFile: fileOf(name) };
    const config = { ...cluster.config, security };
    const client = await WeirClient.connect({ config, logger, name, onSession });
    client.waitOutOutages(timeoutMs);
    cleanups.push(() => (client.waitOutOutages(0), client.close()));
    return client;
  }

  async function written(client: WeirClient, path: string) {
    await client.writeFile(path, []);
    const file = await client.open(path, "r+");
    await file.write(0, content);
    return file;
  }

  async function lock(client: WeirClient, path: string, waits = false) {
    const range = { family: "flock", owner: "test", from: 0, to: endless } as const;
    const { inode } = await client.stat(path);
    return client.inodes.lock(inode, { ...range, isExclusive: true, process: 0 }, { waits });
  }

  before(async () => {
    cluster = await LocalCluster.start({
      directory: await fs.mkdtemp(join(tmpdir(), "weir-lapse-")),
      workers: 1,
      startTimeoutMs: 120_000,
      overrides: {
        master: { sessionTimeoutMs: timeoutMs },
        client: { operationTimeoutMs: timeoutMs },
        security: { blockTokenLifetimeMs: timeoutMs, lapseGraceMs: 2 * lapseMs },
      },
    });
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "test" });
    admin.waitOutOutages(60_000);
    await admin.mkdir("/home", { mode: 0o777 });
    for (const name of ["ann", "bob"]) {
      await admin.users.add({ name, role: "user", uid: 15_001, gid: 15_001, groups: [] });
    }
  });

  afterEach(() => Promise.all(cleanups.splice(0).map((each) => each())));

  after(async () => {
    await admin?.close();
    await cluster.close();
    await fs.rm(cluster.directory, { recursive: true, force: true });
  });

  it("makes close and fsync on a mount wait for the next one", async () => {
    const { id } = await issue("ann");
    await admin.writeFile("/home/old", Buffer.from("old"), { mode: 0o666 });
    // A small new file is only in its mount's memory, so it gets a mount without other writers.
    const cases = [
      { mount: "small", name: "small/file", size: 10, sync: "" },
      { mount: "deferring", name: "deferring/file", size: 10, sync: "sync" },
      { mount: "plain", name: "large", size: content.length, sync: "" },
      { mount: "plain", name: "synced", size: content.length, sync: "sync" },
      { mount: "plain", name: "old", size: 10, sync: "" },
    ];
    for (const name of ["small", "deferring", "plain"]) {
      const options = `token_file=${fileOf("ann")}${name === "deferring" ? ",defer_commits" : ""}`;
      const point = join(cluster.directory, name);
      const mount = cluster.process(name, "fuse", ["--mount", point, "-o", options]);
      mount.start();
      cleanups.push(() => mount.stop());
      await mount.ready(60_000);
      await fs.mkdir(join(point, "home", name));
    }
    const writers = cases.map(({ mount, name, size, sync }) => {
      const args = [join(cluster.directory, mount, "home", name), String(size), sync];
      return promisify(execFile)(process.execPath, ["-e", writerScript, ...args]);
    });
    cleanups.push(() => writers.map(({ child }) => child.kill()));
    const paused = (each: (typeof writers)[number]) =>
      Promise.race([each, once(each.child.stdout!, "data")]);
    await Promise.all(writers.map(paused));
    // The small files come last, because a mount buffers them for only a second.
    for (const each of writers.toReversed()) {
      each.child.stdin!.write("\n");
      await paused(each);
    }
    await admin.users.revokeToken(id);
    for (const { child } of writers) child.stdin!.end("\n");
    assert.equal(await Promise.race([...writers, sleep(lapseMs)]), undefined);
    await issue("ann");
    await Promise.all(writers);
    for (const { name, size } of cases) {
      assert.ok((await text(admin.readFile(`/home/${name}`))) === `${"a".repeat(size)}b`, name);
    }
  });

  it("keeps a writer's session through expiry and failover, and fails an idle client", async () => {
    await issue("ann", timeoutMs);
    let sessions = 0;
    const [client, idle] = [await clientOf("ann", () => sessions++), await clientOf("ann")];
    const file = await written(client, "/home/expired");
    await eventually("the expiry", () =>
      idle.users.whoami().then(
        () => false,
        (error: unknown) => hasCode(error, "Unauthenticated"),
      ),
    );
    const closed = file.write(content.length, content).then(() => file.close());
    await admin.mkdir("/home/found-the-leader");
    const leader = cluster.masters[admin.masters.each.indexOf(admin.masters.leader)]!;
    await leader.kill();
    leader.start();
    assert.equal(await Promise.race([closed.then(() => "closed"), sleep(lapseMs)]), undefined);
    await issue("ann");
    await closed;
    const stored = await buffer(admin.readFile("/home/expired"));
    assert.ok(stored.equals(Buffer.concat([content, content])));
    assert.equal(sessions, 1);
  });

  it("takes from a revoked writer only the files that others write", async () => {
    const head = async (path: string) => (await text(admin.readFile(path))).slice(0, 4);
    async function lockingWriter(user: string, path: string) {
      const client = await clientOf(user);
      // A master stalls below.
      client.waitOutOutages(60_000);
      const file = await written(client, path);
      await lock(client, path);
      return { client, close: () => file.write(0, Buffer.from("late")).then(() => file.close()) };
    }
    const { id } = await issue("ann");
    const awaited = await lockingWriter("ann", "/home/awaited");
    const polled = await lockingWriter("ann", "/home/polled");
    const leased = await written(polled.client, "/home/leased");
    await admin.setAttributes("/home/polled", { mode: 0o644 });
    await admin.users.add({ name: "eve", role: "user", uid: 15_002, gid: 15_002, groups: [] });
    await issue("eve");
    const reader = await clientOf("eve");
    const { expiresAtMs } = await issue("bob", timeoutMs);
    const expired = await lockingWriter("bob", "/home/kept");
    const granted = [lock(reader, "/home/awaited", true), lock(admin, "/home/kept", true)];
    // If this test fails, closing the clients rejects these during another one.
    void Promise.allSettled(granted);
    await sleep(Math.max(0, expiresAtMs - Date.now()));
    // This deletes the record of the expired token, as a revocation would.
    await admin.users.createToken("bob");
    await leased.write(0, Buffer.from("late"));
    await admin.users.revokeToken(id);
    const taken = await admin.open("/home/leased", "r+");
    await taken.write(0, Buffer.from("mine"));
    await taken.close();
    await assert.rejects(lock(reader, "/home/polled"), { code: "Locked" });
    await assert.rejects(reader.open("/home/polled", "r+"), { code: "PermissionDenied" });
    await buffer(reader.readFile("/home/polled"));
    // A refused client tries the masters in turn, and must not wait for a stalled one.
    const leader = admin.masters.each.indexOf(admin.masters.leader);
    const follower = cluster.masters[(leader + 1) % cluster.masters.length]!;
    follower.pause();
    await sleep(2 * timeoutMs);
    follower.resume();
    await Promise.all([issue("ann"), issue("bob")]);
    await Promise.all([awaited, polled, expired].map((each) => each.close()));
    for (const path of ["/home/awaited", "/home/polled", "/home/kept"]) {
      assert.equal(await head(path), "late");
    }
    await assert.rejects(leased.close());
    assert.equal(await head("/home/leased"), "mine");
    await Promise.all([awaited.client.close(), expired.client.close(), ...granted]);
  });

  it("makes a gateway drop the clients of an expired token and S3 key", async () => {
    const gateway = await startGateway(cluster);
    cleanups.push(gateway.stop);
    const { token } = await issue("ann", timeoutMs);
    const s3 = s3ClientOf(gateway, await admin.users.createS3Key("ann", { ttlMs: timeoutMs }));
    cleanups.push(() => s3.destroy());
    await s3.send(new PutObjectCommand({ Bucket: "home", Key: "s3", Body: "x" }));
    const object = { Bucket: "home", Key: "parts" };
    const { UploadId } = await s3.send(new CreateMultipartUploadCommand(object));
    const upload = { ...object, UploadId };
    const { ETag } = await s3.send(new UploadPartCommand({ ...upload, PartNumber: 1, Body: "x" }));
    const request = { method: "PUT", token, body: "x" };
    assert.ok((await gateway.fetch("/api/v1/files/content?path=/home/rest", request)).ok);
    const refusals = async () =>
      (await gateway.process.log()).match(/^(?=.*keep-alive failed).*has expired/gm)?.length ?? 0;
    await eventually("the refusals", async () => (await refusals()) >= 2, 60_000);
    await sleep(timeoutMs / 2);
    assert.equal(await refusals(), 2);
    // By now the sessions of the dropped clients have ended too.
    await sleep(timeoutMs);
    const next = s3ClientOf(gateway, await admin.users.createS3Key("ann"));
    cleanups.push(() => next.destroy());
    const MultipartUpload = { Parts: [{ PartNumber: 1, ETag }] };
    await next.send(new CompleteMultipartUploadCommand({ ...upload, MultipartUpload }));
    for (const name of ["s3", "rest", "parts"]) {
      assert.equal(await text(admin.readFile(`/home/${name}`)), "x");
    }
  });

  it("holds a session only with its key, and only while the user exists", async () => {
    await issue("bob");
    let ticket!: SessionTicket;
    await written(await clientOf("bob", (opened) => (ticket = opened)), "/home/removed");
    const hold = (holdKey: string) =>
      admin.masters.callPublic(publicApi.holdSession, { ...ticket, holdKey }, 30_000);
    await hold(ticket.holdKey!);
    await assert.rejects(hold("guess"), { code: "SessionExpired" });
    await admin.users.remove("bob");
    await assert.rejects(hold(ticket.holdKey!), { code: "SessionExpired" });
    await admin.users.add({ name: "bob", role: "user", uid: 15_001, gid: 15_001, groups: [] });
    await assert.rejects(hold(ticket.holdKey!), { code: "SessionExpired" });
  });

  it("holds a session for concurrent calls, and refuses large requests", async () => {
    await issue("ann");
    const { masters } = await clientOf("ann");
    const within = { deadlineMs: 30_000, idempotent: true };
    const { session, holdKey } = await masters.call(
      masterApi.openSession,
      { clientName: "flood" },
      within,
    );
    const hold = (key = holdKey!) =>
      masters.call(publicApi.holdSession, { session, holdKey: key }, within);
    await sleep(timeoutMs / 5);
    await Promise.all(Array.from({ length: 100 }, () => hold()));
    await assert.rejects(hold("x".repeat(1024 ** 2)), { code: "TooLarge" });
  });

  it("fails the write after the grace period", async () => {
    const { id } = await issue("ann");
    const file = await written(await clientOf("ann"), "/home/abandoned");
    await admin.users.revokeToken(id);
    const closed = file.write(0, Buffer.from("late")).then(() => file.close());
    await assert.rejects(closed, { code: "Unauthenticated" });
  });
});

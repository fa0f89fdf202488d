/** Tests the rights and the life of S3 access keys, also in the hands of a hostile gateway. */
import assert from "node:assert/strict";
import { GetObjectCommand, PutObjectCommand } from "@aws-sdk/client-s3";
import { WeirClient } from "../../../../src/client/client.ts";
import { QuorumWatch } from "../../../../src/gateway/quorum-watch.ts";
import { AccessKeys, maxLookups, recheckMs } from "../../../../src/gateway/s3/auth/access-keys.ts";
import { systemClock } from "../../../../src/lib/clock.ts";
import { silentLogger as logger } from "../../../../src/lib/logger.ts";
import { newAccessKeyId } from "../../../../src/master/auth/token-keys.ts";
import { MasterConnection } from "../../../../src/rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../../../src/rpc/protocol/master-api.ts";
import { loadCredentials } from "../../../../src/security/tls/credentials.ts";
import { eventually } from "../../../support/eventually.ts";
import { ManualClock } from "../../../support/manual-clock.ts";
import { assertS3Error, s3ClientOf, s3KeyOf } from "../../../support/s3-api.ts";
import { weir, weirJson } from "../../support/weir-command.ts";
import { useS3Cluster } from "./s3-cluster.ts";

type Key = Awaited<ReturnType<typeof s3KeyOf>>;
const within = { deadlineMs: 20_000, idempotent: true };

describe("S3 access keys", () => {
  const parts = useS3Cluster();
  /** A connection with a gateway's certificate. */
  let masters: MasterConnection;

  const find = async (id: string) => (await masters.call(masterApi.findS3Key, { id }, within)).key;
  const put = (key: Key, name: string) =>
    s3ClientOf(parts.gateway, key).send(
      new PutObjectCommand({ Bucket: "keys", Key: name, Body: "text" }),
    );
  const get = async (key: Key, name: string) => {
    const command = new GetObjectCommand({ Bucket: "keys", Key: name });
    return (await s3ClientOf(parts.gateway, key).send(command)).Body!.transformToString();
  };

  before(async () => {
    const { config } = parts.cluster;
    masters = new MasterConnection({
      masters: config.masters.map(({ host, rpcPort }) => ({ host, port: rpcPort })),
      credentials: loadCredentials(config, "gateway"),
      clock: systemClock,
      logger,
    });
    await parts.admin.mkdir("/keys", { mode: 0o777 });
    await put(parts.key, "public");
  });

  after(() => masters.close());

  it("have the file permissions and the role of their user", async () => {
    const ann = await s3KeyOf(parts.cluster, { name: "ann", uid: 1501 });
    const bob = await s3KeyOf(parts.cluster, { name: "bob", uid: 1502 });
    const viewer = await s3KeyOf(parts.cluster, { name: "viewer", uid: 1501, role: "read-only" });
    await put(ann, "home/a");
    assert.equal((await parts.admin.stat("/keys/home/a")).uid, 1501);
    assert.equal(await get(bob, "home/a"), "text");
    await assertS3Error(put(bob, "home/a"), 403, "AccessDenied");
    await parts.admin.setAttributes("/keys/home", { mode: 0o700 });
    await assertS3Error(get(bob, "home/a"), 403, "AccessDenied");
    assert.equal(await get(viewer, "home/a"), "text");
    await assertS3Error(put(viewer, "home/a"), 403, "AccessDenied");
    const forged = { ...ann, secretAccessKey: bob.secretAccessKey };
    await assertS3Error(get(forged, "home/a"), 403, "SignatureDoesNotMatch");
  });

  it("can upload to a directory whose policy gives new files to another user", async () => {
    const dora = await s3KeyOf(parts.cluster, { name: "dora", uid: 1505 });
    await parts.admin.mkdir("/keys/given", { mode: 0o777 });
    const owner = { uid: 1506, gid: undefined, mode: undefined, umask: undefined };
    await parts.admin.policies.set("/keys/given", { owner });
    await put(dora, "given/a");
    assert.equal((await parts.admin.stat("/keys/given/a")).uid, 1506);
  });

  it("expire, and do not return with a new user of the same name", async () => {
    const { users } = parts.admin;
    const old = await s3KeyOf(parts.cluster, { name: "carl", uid: 1503 });
    const brief = await users.createS3Key("carl", { ttlMs: 1 });
    await eventually("the key expires", async () => (await find(brief.accessKeyId)) === undefined);
    await users.remove("carl");
    await s3KeyOf(parts.cluster, { name: "carl", uid: 1503 });
    await assertS3Error(get(old, "public"), 403, "InvalidAccessKeyId");
  });

  it("are managed by the CLI, audited, and outlive sign-in links", async () => {
    const { configPath } = parts.cluster;
    const key = await weirJson<Key>(configPath, "token", "create", "--s3");
    await eventually(
      "the gateway registers",
      async () => (await weir(configPath, "dashboard")).stdout !== "",
    );
    for (let links = 0; links < 10; links++) await weirJson(configPath, "dashboard");
    assert.equal(await get(key, "public"), "text");
    const { stdout } = await weir(configPath, "token", "ls");
    assert.match(stdout, new RegExp(`${key.accessKeyId} +weir-owner .* s3-key`));
    await eventually("the key is in the audit log", async () => {
      const audit = await (await parts.gateway.fetch("/api/v1/audit")).text();
      assert.ok(!audit.includes(key.secretAccessKey));
      return audit.includes(key.accessKeyId);
    });
    await weirJson(configPath, "token", "revoke", key.accessKeyId);
    await eventually("the gateway refuses the key", () =>
      get(key, "public").then(
        () => false,
        (error: unknown) => (error as Error).name === "InvalidAccessKeyId",
      ),
    );
  });

  it("give a gateway no right to administer or run jobs", async () => {
    const { cluster, gateway, admin } = parts;
    for (const role of ["admin", "user"] as const) {
      const name = `victim-${role}`;
      const { accessKeyId } = await s3KeyOf(cluster, { name, uid: 1504, role });
      assert.equal(await find((await admin.users.createToken(name)).id), undefined);
      const { token } = (await find(accessKeyId))!;
      const config = { ...cluster.config, security: { ...cluster.config.security, token } };
      const client = await WeirClient.connect({ config, logger, name });
      try {
        await client.mkdir(`/keys/${name}`);
        await assert.rejects(client.users.createToken(name), { code: "NotPermitted" });
        await assert.rejects(client.users.remove(name), { code: "NotPermitted" });
      } finally {
        await client.close();
      }
      const json = { argv: ["id"], captureStdout: true, outputs: [`/keys/${name}/out`] };
      const job = await gateway.fetch("/api/v1/lineage/jobs", { method: "POST", token, json });
      assert.equal(job.status, 403);
      const logs = await gateway.fetch("/api/v1/processes/worker-1/logs", { token });
      assert.equal(logs.status, 403);
    }
  });

  it("keep working during a flood of invented ids", async () => {
    const quorum = new QuorumWatch(masters, parts.cluster.config, logger);
    try {
      const clock = new ManualClock();
      const keys = new AccessKeys(masters, quorum, clock);
      const known = await keys.find(parts.key.accessKeyId);
      clock.advance(recheckMs);
      const flood = Array.from({ length: maxLookups }, () => keys.find(newAccessKeyId("ann")));
      await assert.rejects(keys.find(newAccessKeyId("ann")), { code: "Unavailable" });
      assert.deepEqual(await keys.find(parts.key.accessKeyId), known);
      assert.deepEqual(new Set(await Promise.all(flood)), new Set([undefined]));
    } finally {
      quorum.close();
    }
  });
});

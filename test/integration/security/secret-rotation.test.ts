/** Rotates the secret of a cluster whose servers have their own files, while clients use it. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtempSync, readFileSync, rmSync, writeFileSync, mkdirSync, readdirSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { connect } from "nats";
import { natsOptions } from "../../../src/blocks/nats-connection/access.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { natsServersOf } from "../../support/block-connection.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster, ControlledProcess } from "../../support/local-cluster.ts";
import { weir, weirJson } from "../support/weir-command.ts";
import { text, buffer } from "node:stream/consumers";
import { CreateBucketCommand, GetObjectCommand, PutObjectCommand } from "@aws-sdk/client-s3";
import { sleep, systemClock } from "../../../src/lib/clock.ts";
import type { ClusterSecret } from "../../../src/lib/config/cluster-secret.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { replaceFile } from "../../../src/lib/os/private-files.ts";
import { TokenKeys } from "../../../src/master/auth/token-keys.ts";
import { openMetastore } from "../../../src/master/metastore/level-store.ts";
import { allAccounts } from "../../../src/master/auth/accounts.ts";
import { restoreBackup } from "../../../src/master/backup/restore.ts";
import { BlockTokens } from "../../../src/security/block-tokens.ts";
import { Keyring } from "../../../src/security/keyring.ts";
import { NatsAccount } from "../../../src/security/nats-logins/account.ts";
import { loadSecrets, secretFingerprint } from "../../../src/security/tls/credentials.ts";
import { freePorts } from "../../support/free-ports.ts";
import { startGateway, type TestGateway } from "../../support/gateway.ts";
import { firstReadOf, openRawBlocks, readText } from "../../support/raw-blocks.ts";
import { s3ClientOf, s3KeyOf } from "../../support/s3-api.ts";
import { serveDirectory } from "../../support/servers/static-server.ts";
import { configOfUser } from "../../support/users.ts";

const servers = ["master-1", "master-2", "master-3", "worker-1", "worker-2"];
const limits = { deadlineMs: 30_000, idempotent: true };

describe("A rotation of the cluster secret", function () {
  this.timeout(200_000);
  const bytes = randomBytes(1_500_000);
  const cleanups: (() => unknown)[] = [];
  let directory: string;
  let cluster: LocalCluster;
  let shared: ControlledProcess;
  let natsAddress: string;
  let gateway: TestGateway;
  let s3: ReturnType<typeof s3ClientOf>;
  let admin: WeirClient;
  let user: WeirClient;
  let old: ClusterSecret;
  let oldBackup: string;

  const at = (...names: string[]) => join(directory, ...names);
  const ownFile = () => join(cluster.config.security.certsDir, "secret");
  const rotate = (...args: string[]) => weir(cluster.configPath, "cert", "rotate-secret", ...args);
  const copyTo = (...names: string[]) => {
    for (const name of names) replaceFile(at(`${name}.secret`), readFileSync(ownFile(), "utf8"));
  };
  async function updateShared() {
    const args = ["--name", "shared", "--role", "worker", "--listen", natsAddress];
    replaceFile(
      at("nats.conf"),
      (await weir(cluster.configPath, "cert", "nats-config", ...args)).stdout,
    );
    if (shared.running) shared.signal("SIGHUP");
    else shared.start();
  }
  async function backUp(name: string) {
    mkdirSync(at(name));
    await weirJson(cluster.configPath, "backup", "create", at(name));
    return at(name, readdirSync(at(name))[0]!);
  }
  async function throughS3(Key: string) {
    await s3.send(new PutObjectCommand({ Bucket: "bucket", Key, Body: Key }));
    const { Body } = await s3.send(new GetObjectCommand({ Bucket: "bucket", Key }));
    assert.equal(await Body!.transformToString(), Key);
  }

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), "weir-rotation-"));
    cleanups.push(() => rmSync(directory, { recursive: true, force: true }));
    const first = randomBytes(32).toString("hex");
    for (const name of servers) replaceFile(at(`${name}.secret`), first);
    natsAddress = `127.0.0.1:${(await freePorts(1))[0]!}`;
    cluster = await LocalCluster.start({
      directory,
      workers: 2,
      startTimeoutMs: 120_000,
      overrides: { client: { shortCircuit: false } },
      environmentOf: (name) => ({
        WEIR_SECURITY_SECRET_FILE: at(`${name}.secret`),
        ...(name === "worker-2" && {
          WEIR_WORKER_NATS_EXTERNAL_NAME: "shared",
          WEIR_WORKER_NATS_URL: `nats://${natsAddress}`,
        }),
      }),
    });
    cleanups.push(() => cluster.close());
    replaceFile(ownFile(), first);
    old = loadSecrets(cluster.config)[0]!;
    shared = new ControlledProcess({
      name: "shared",
      command: "nats-server",
      args: ["-c", at("nats.conf")],
      environment: {},
      logPath: at("nats.log"),
    });
    cleanups.push(() => shared.kill());
    await updateShared();
    gateway = await startGateway(cluster);
    cleanups.push(gateway.stop);
    s3 = s3ClientOf(gateway, await s3KeyOf(cluster));
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "admin" });
    await admin.setAttributes("/", { mode: 0o777 });
    user = await WeirClient.connect({
      config: await configOfUser(cluster, { uid: 15_001 }),
      logger,
      name: "user",
    });
    cleanups.push(
      () => Promise.all([user.close(), admin.close()]),
      () => s3.destroy(),
    );
    await s3.send(new CreateBucketCommand({ Bucket: "bucket" }));

    mkdirSync(at("web"));
    for (const name of ["a", "b"]) writeFileSync(at("web", name), name);
    const web = await serveDirectory(at("web"));
    cleanups.push(() => web.close());
    web.before = ({ headers }, response) => {
      if (headers.authorization !== "Bearer hush") response.writeHead(401).end();
      return response.headersSent;
    };
    writeFileSync(at("token"), "hush");
    await weirJson(
      cluster.configPath,
      "fs",
      "mount",
      "/web",
      web.url,
      "--read-only",
      "--option",
      `token=@file:${at("token")}`,
    );
    oldBackup = await backUp("before");
  });
  after(async () => {
    const failures: unknown[] = [];
    for (const each of cleanups.reverse())
      await (async () => each())().catch((error: unknown) => failures.push(error));
    assert.deepEqual(failures, []);
  });

  it("is refused until every server and NATS server has the new secret", async () => {
    assert.match((await rotate("--retire")).stdout, /has no old secret/);
    await rotate();
    await rotate();
    copyTo("master-1", "master-2", "worker-2");
    // This operator has replaced the old secret instead of adding the new one.
    replaceFile(at("worker-1.secret"), loadSecrets(cluster.config)[1]!.export().toString());
    const { stderr } = await rotate("--retire", "--force");
    assert.match(stderr, /master-3 does not have the new secret/);
    assert.match(stderr, /lacks a secret that is still accepted/);
    assert.match(stderr, /at the NATS server "shared"/);
    assert.equal(loadSecrets(cluster.config).length, 2);
    await throughS3("refused");
  });

  it("fails no read or write, and keeps open files, tokens and S3 keys", async () => {
    await user.writeFile("/early", bytes, { writeType: "MUST_CACHE" });
    const reader = await user.open("/early");
    await reader.read(0, 10);
    const owner = { mode: 0o600, uid: 15_001, gid: 15_001, exclusive: true };
    const writer = await user.inodes.create(rootInodeId, "slow", owner);
    await writer.write(0, bytes);
    const natsPid = cluster.workers[0]!.natsServer!.pid;

    const done = new AbortController();
    const repeat = async (work: (name: string) => Promise<void>) => {
      for (let i = 0; !done.signal.aborted; i++) await Promise.all([work(`${i % 4}`), sleep(100)]);
      await work("last");
    };
    const steps = async () => {
      copyTo(...servers);
      await updateShared();
      const { stdout, stderr } = await rotate("--retire");
      assert.match(stdout + stderr, /^Retired.*"shared", which still accepts the old secret/s);
      await updateShared();
      const again = await rotate("--retire");
      assert.equal(again.stdout + again.stderr, "The cluster has no old secret\n");
    };
    await Promise.all([
      steps().finally(() => done.abort()),
      repeat(throughS3),
      repeat(async (name) => {
        const data = randomBytes(600_000);
        await user.writeFile(`/${name}`, data);
        assert.ok(data.equals(await buffer(admin.readFile(`/${name}`))));
        assert.equal((await gateway.fetch("/api/v1/whoami")).status, 200);
      }),
    ]);

    assert.ok(bytes.equals(await reader.read(0, bytes.length)));
    await writer.write(bytes.length, bytes);
    await writer.sync();
    await Promise.all([reader.close(), writer.close()]);
    assert.ok(Buffer.concat([bytes, bytes]).equals(await buffer(admin.readFile("/slow"))));
    assert.equal(await text(admin.readFile("/web/a")), "a");
    assert.equal(cluster.workers[0]!.natsServer!.pid, natsPid);
    const { token } = await admin.users.createToken("admin-0");
    assert.equal((await gateway.fetch("/api/v1/whoami", { token })).status, 200);
  });

  it("leaves the old secret nothing, although it is still in the servers' files", async () => {
    const stolen = new Keyring(() => [old]);
    const credentials = cluster.credentials()!;
    for (const server of await natsServersOf(cluster.config, credentials)) {
      const login = await new NatsAccount(old, {
        clusterName: "weir",
        server: server.name,
      }).workerLogin("thief");
      await assert.rejects(
        connect({ ...natsOptions(server, credentials, login), timeout: 30_000 }),
        /Authorization Violation/,
      );
    }

    const read = await firstReadOf(admin, "/early");
    const token = new BlockTokens(
      stolen,
      60_000,
      systemClock,
      () => admin.masters.pin.bookmark,
    ).issue(read.token!);
    const raw = await openRawBlocks(cluster.config, credentials);
    cleanups.push(() => raw.close());
    const rejected = { code: "Unauthenticated" };
    for (const { id } of await admin.inodes.workers.live())
      await assert.rejects(readText(raw, id, { ...read, token }), rejected);
    for (const mode of ["read", "write"] as const) {
      await assert.rejects(
        admin.masters.call(masterApi.renewBlockToken, { token: { ...token, mode } }, limits),
        rejected,
      );
    }

    for (const { tokens, ...holder } of await admin.users.list()) {
      for (const { id, expiresAtMs } of tokens) {
        const forged = await new TokenKeys(stolen, "weir").sign(holder, expiresAtMs, id);
        assert.equal((await gateway.fetch("/api/v1/whoami", { token: forged.token })).status, 401);
      }
    }
  });

  it("needs the old secret only for older backups", async () => {
    const restore = (backup: string, secretFile: string) => {
      const config = { ...cluster.config, security: { ...cluster.config.security, secretFile } };
      return restoreBackup({
        backup,
        keepTokens: true,
        config,
        logger,
        name: "master-1",
        dataDir: mkdtempSync(at("restored-")),
      });
    };
    const newBackup = await backUp("after");
    copyTo("new");
    await restore(newBackup, at("new.secret"));
    await assert.rejects(restore(newBackup, `${ownFile()}.retired`), /Cannot decrypt/);
    await assert.rejects(restore(oldBackup, at("new.secret")), /secret\.retired/);
    await restore(oldBackup, ownFile());
  });

  it("leaves a backup whose tokens return only on request", async () => {
    const restore = { backup: await backUp("tokens"), config: cluster.config, name: "master-1" };
    for (const keepTokens of [undefined, true]) {
      const dataDir = mkdtempSync(at("restored-"));
      await restoreBackup({ ...restore, logger, dataDir, keepTokens });
      const metastore = await openMetastore({
        directory: `${dataDir}/state`,
        clock: systemClock,
        logger,
      });
      let count = 0;
      for await (const { tokens } of allAccounts(metastore)) count += tokens.length;
      await metastore.close();
      assert.equal(count > 0, keepTokens === true);
    }
  });

  it("waits for a master that is down, which stops itself if it was skipped", async () => {
    const absent = cluster.masters[2]!;
    await absent.kill();
    await rotate();
    copyTo(...servers.filter((name) => name !== absent.name));
    await updateShared();
    assert.match((await rotate("--retire")).stderr, /master-3 cannot be checked/);
    assert.equal((await rotate("--retire", "--force")).stderr, "");
    absent.start();
    await eventually("the master to exit", () => !absent.running, 90_000);
    assert.match(await absent.log(), /it was retired. Hint: copy/);
  });

  it("survives a crash of all servers, which then have only the newest secret", async () => {
    copyTo(...servers);
    const all = [...cluster.masters, ...cluster.workers];
    await Promise.all(all.map((each) => each.kill()));
    for (const each of all) each.start();
    await Promise.all(all.map((each) => each.ready(120_000)));
    assert.equal(await text(admin.readFile("/web/b")), "b");
    assert.equal((await user.users.whoami()).name, "user-15001");
    await throughS3("restarted");
  });

  it("lets a shared NATS server refuse the logins of the certificates in the file", async () => {
    const credentials = cluster.credentials()!;
    const server = { name: "shared", url: `nats://${natsAddress}` };
    const id = randomBytes(16).toString("hex");
    const of = { clusterName: "weir", server: server.name };
    const login = await new NatsAccount(loadSecrets(cluster.config)[0]!, of, id).workerLogin(
      "thief",
    );
    const logIn = () => connect({ ...natsOptions(server, credentials, login), timeout: 30_000 });
    const nats = await logIn();
    cleanups.push(() => nats.close());
    writeFileSync(join(cluster.config.security.certsDir, "revoked"), id);
    await updateShared();
    await eventually("NATS to end the connection", () => nats.isClosed());
    await assert.rejects(logIn(), /Authorization Violation/);
  });

  it("does not exchange a block token of the old secret for one of the new", async () => {
    await admin.writeFile("/target", bytes);
    const secrets = loadSecrets(cluster.config);
    await rotate();
    copyTo(...servers);
    await updateShared();
    const stolen = new BlockTokens(
      new Keyring(() => secrets),
      60_000,
      systemClock,
      () => admin.masters.pin.bookmark,
    );
    const forged = stolen.issue((await firstReadOf(admin, "/target")).token!);
    const to = secretFingerprint(loadSecrets(cluster.config)[1]);
    await admin.masters.call(masterApi.rotateSecret, { to, step: "activate" }, limits);
    const { token } = await admin.masters.call(
      masterApi.renewBlockToken,
      { token: forged },
      limits,
    );
    assert.ok(stolen.isAuthentic(token));
  });

  it("keeps the old secret if the masters have lost it too early", async () => {
    const newest = loadSecrets(cluster.config)[1]!.export().toString();
    for (const name of servers) replaceFile(at(`${name}.secret`), newest);
    const all = [...cluster.masters, ...cluster.workers];
    await Promise.all(all.map((each) => each.kill()));
    for (const each of all) each.start();
    await Promise.all(all.map((each) => each.ready(120_000)));
    assert.match((await rotate("--retire")).stderr, /has a different secret/);
    copyTo(...servers);
    assert.match((await rotate("--retire")).stdout, /^Retired/);
    await throughS3("recovered");
  });

  it("puts an overwrite of fsynced data on disk, although its lease has a retired token", async () => {
    await rotate();
    copyTo(...servers);
    await updateShared();
    const owner = { mode: 0o600, uid: 15_001, gid: 15_001, exclusive: true };
    const file = await user.inodes.create(rootInodeId, "database", owner);
    await file.write(0, randomBytes(100));
    await file.sync();
    await file.flush();
    const page = randomBytes(100);
    await file.write(0, page);
    const to = secretFingerprint(loadSecrets(cluster.config)[1]);
    await admin.masters.call(masterApi.rotateSecret, { to, step: "retire" }, limits);
    await file.close();
    const onDisk = cluster.workers
      .flatMap(({ name }) => readdirSync(at(name, "ssd"), { recursive: true, withFileTypes: true }))
      .filter((each) => each.isFile());
    assert.ok(onDisk.some((each) => readFileSync(join(each.parentPath, each.name)).includes(page)));
    assert.ok(page.equals(await buffer(admin.readFile("/database"))));
    assert.equal((await rotate("--retire")).stderr, "");
  });

  it("with read-only files retires the old secret only if it is archived", async () => {
    const before = readFileSync(ownFile(), "utf8");
    await rotate();
    const archive = readFileSync(`${ownFile()}.retired`, "utf8");
    assert.ok(archive.includes(before) && archive.includes(old.export().toString()));
    copyTo(...servers);
    await updateShared();
    // Directories in place of the temporary files stop even root from replacing the files.
    for (const name of ["secret.new", "secret.retired.new"])
      mkdirSync(at("pod", name), { recursive: true });
    writeFileSync(at("pod", "secret"), readFileSync(ownFile()), { mode: 0o400 });
    const retire = () => rotate("--retire", "--dir", at("pod"));
    assert.match((await retire()).stderr, /Cannot save the old secret.*--dir/s);
    writeFileSync(at("pod", "secret.retired"), archive, { mode: 0o400 });
    assert.match((await retire()).stdout, /^Retired.*keep only the last line/s);
  });
});

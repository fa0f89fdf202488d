/** Tests the host boundary, the secrecy of UFS credentials and the audit log on a real cluster. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomUUID } from "node:crypto";
import * as fs from "node:fs";
import { readFile } from "node:fs/promises";
import { connect } from "node:tls";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Readable } from "node:stream";
import { inspect, promisify } from "node:util";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { indexBackup } from "../../../src/master/backup/indexed.ts";
import { everything } from "../../../src/master/metastore/types.ts";
import { restoreBackup } from "../../../src/master/backup/restore.ts";
import { encodeChunk } from "../../../src/master/metastore/snapshot/chunk-codec.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster, programOf } from "../../support/local-cluster.ts";
import { writeSecret } from "../../support/secrets.ts";
import { serveDirectory } from "../../support/servers/static-server.ts";
import { configOfUser } from "../../support/users.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { workerApi } from "../../../src/rpc/protocol/worker-api.ts";
import { RpcClient } from "../../../src/rpc/tcp/client.ts";

describe("A secure cluster on its host", () => {
  const canary = randomUUID();
  let directory: string;
  let cluster: LocalCluster;
  let admin: WeirClient;
  const at = (path: string) => join(directory, path);
  const uriOf = (path: string) => `file://${at(path)}`;
  const weir = (...args: string[]) =>
    promisify(execFile)(
      process.execPath,
      [...programOf("cli"), ...args, "--config", cluster.configPath],
      { env: { ...process.env, CANARY: canary } },
    );
  const bytesOf = (path: string) => readFile(path, "latin1").catch(() => "");
  const audited = (file: string, pattern: RegExp) =>
    eventually(
      `${String(pattern)} in ${file}`,
      async () => pattern.exec(await bytesOf(at(file)))?.[0],
    );

  before(async () => {
    directory = fs.mkdtempSync(join(tmpdir(), "weir-host-"));
    for (const path of ["allowed/a", "allowed/b", "other"])
      fs.mkdirSync(at(path), { recursive: true });
    cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 1,
      overrides: {
        worker: { localRoots: [at("allowed")] },
        security: { audit: { fileOperations: true } },
      },
      environmentOf: () => ({ WEIR_LOG_LEVEL: "debug" }),
    });
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "admin" });
  });

  after(async () => {
    await admin.close();
    await cluster.close();
    fs.rmSync(directory, { recursive: true });
  });

  it("mounts only allowed directories, also as layers", async () => {
    const layerOf = (path: string) => ({ name: path.replace("/", "-"), uri: uriOf(path) });
    const [a, b, other] = [layerOf("allowed/a"), layerOf("allowed/b"), layerOf("other")];
    const refusal = /add it to worker\.localRoots/;
    await assert.rejects(admin.mounts.add("/m", other.uri), refusal);
    await assert.rejects(admin.mounts.add("/m", uriOf("certs")), /private to Weir/);
    await assert.rejects(
      admin.mounts.addUnion("/m", { layers: [a, other], readOnly: true }),
      refusal,
    );
    await admin.mounts.addUnion("/m", { layers: [a, b], writeLayer: a.name });
    await assert.rejects(admin.mounts.update("/m", { layers: [a, b, other] }), refusal);
  });

  it("keeps setuid in the namespace through a sync, but never in the UFS", async () => {
    await admin.writeFile("/program", Buffer.from("x"), { writeType: "CACHE_THROUGH" });
    await admin.setAttributes("/program", { mode: 0o6755 });
    const stored = () => fs.statSync(at("root/program")).mode & 0o7777;
    await eventually("the chmod", async () => stored() === 0o755 || undefined);
    await admin.sync("/");
    assert.equal((await admin.stat("/program")).mode, 0o6755);
  });

  it("audits administration, denials and file operations", async () => {
    const config = await configOfUser(cluster, { uid: 777 });
    const user = await WeirClient.connect({ config, logger, name: "user" });
    await admin.mkdir("/closed", { mode: 0o755 });
    await assert.rejects(user.mkdir("/closed/d"));
    await assert.rejects(
      user.mounts.add("/mine", uriOf("allowed"), { options: { token: canary } }),
    );
    await user.close();
    const forged = { ...config, security: { ...config.security, token: canary } };
    await assert.rejects(async () => {
      const client = await WeirClient.connect({ config: forged, logger, name: "forged" });
      await client.stat("/").finally(() => client.close());
    });
    const { host, raftPort: port } = config.masters[0]!;
    const stranger = connect({ host, port, rejectUnauthorized: false }, () => stranger.end());
    stranger.on("error", () => undefined).resume();

    const denied = "master-1/audit/denied.log";
    await audited(
      denied,
      /"user-777".*"127.0.0.1:\d+".*"create".*"PermissionDenied","uid":777.*"\/closed\/d"/,
    );
    await audited(denied, /"user-777".*"mount","result":"NotPermitted".*"\/mine"/);
    await audited(denied, /"principal":null.*"authenticate","result":"Unauthenticated"/);
    await audited(denied, /"raft","result":"Unauthenticated"/);
    await audited("master-1/audit/files.log", /"create","result":"ok".*"\/closed"/);
    const records = await audited(
      "master-1/audit/admin.log",
      /.*"createToken".*"id":"user-777-.*/s,
    );
    assert(!records.includes(config.security.token!));
  });

  it("audits a download through a symbolic link as a read of its target", async () => {
    await admin.writeFile("/payroll", Buffer.from("1"));
    await admin.symlink("/payroll", "/harmless");
    await (await admin.openSnapshot("/harmless")).close();
    await audited("master-1/audit/files.log", /"resolve".*"\/payroll".*"forReading":true/);
  });

  it("audits each file of a batch", async () => {
    await admin.writeFile("/batch-open", Buffer.from("1"));
    await admin.writeFile("/batch-closed", Buffer.from("1"), { mode: 0o600 });
    await admin.symlink("/batch-open", "/batch-link");
    const user = admin.as({ uid: 778, gid: 778, groups: [] });
    await Readable.from(
      user.readFiles([{ path: "/batch-link" }, { path: "/batch-closed" }]),
    ).toArray();
    await audited("master-1/audit/files.log", /"resolveFiles".*"\/batch-open".*"forReading":true/);
    await audited("master-1/audit/denied.log", /"resolveFiles".*"uid":778.*"\/batch-closed"/);
  });

  it("audits the denials of a worker", async () => {
    const within = { deadlineMs: 5000, idempotent: true };
    const { workers } = await admin.masters.call(
      masterApi.workers,
      { consistency: "stale" },
      within,
    );
    const [host, port] = workers[0]!.address.split(":") as [string, string];
    const credentials = cluster.credentials("nats");
    const rpc = new RpcClient({
      host,
      port: Number(port),
      logger,
      credentials,
      serverRole: "worker",
    });
    await assert.rejects(rpc.call(workerApi.tiers, {}, within).finally(() => rpc.close()));
    await audited("worker-1/ssd/saved/audit/denied.log", /"role":"nats".*"tiers".*"NotPermitted"/);
  });

  it("leaves no UFS credential in files, backups, errors or process arguments", async () => {
    const server = await serveDirectory(at("other"));
    const seen: string[] = [];
    let isSent = false;
    // The worker contacts the server while the mount command is running.
    server.before = ({ headers }) => {
      isSent ||= headers.authorization === `Bearer ${canary}`;
      for (const pid of fs.readdirSync("/proc"))
        void bytesOf(`/proc/${pid}/cmdline`).then((line) => seen.push(line));
      return false;
    };
    const mounting = weir(
      "fs",
      "mount",
      "/web",
      server.url,
      "--read-only",
      "-o",
      "token=@env:CANARY",
    );
    seen.push(inspect(await mounting.finally(() => server.close())));
    assert(isSent);
    for (const [uri, options] of [
      [`s3://key:${canary}@bucket`, {}],
      [`s3://key:a/${canary}@bucket`, {}],
      [`https://host/?token=${canary}`, {}],
      ["s3://bucket", { endpoint: `http://key:${canary}@host` }],
      [uriOf("allowed"), { misspelled: canary }],
    ] as const) {
      await assert.rejects(
        admin.mounts.add("/bad", uri, { options }),
        (error) => seen.push(inspect(error)) > 0,
      );
    }
    await weir("backup", "create", at("backup"));
    await using backup = await indexBackup(at("backup"));
    for await (const rows of backup.rows(everything))
      seen.push(Buffer.from(encodeChunk(rows)).toString("latin1"));
    assert(seen.some((text) => text.includes("weir-sealed")));
    assert.deepEqual(
      seen.filter((text) => text.includes(canary)),
      [],
    );
    await audited("master-1/audit/admin.log", /"backup","result":"ok"/);
    for (const name of fs.readdirSync(directory, { recursive: true, encoding: "utf8" })) {
      assert(!(await bytesOf(at(name))).includes(canary), name);
    }

    const { config } = cluster;
    const restore = { backup: at("backup"), name: "master-1", logger };
    await restoreBackup({ ...restore, config, dataDir: at("same") });
    await writeSecret(at("new-secret"));
    const security = { ...config.security, secretFile: at("new-secret") };
    const changed = { ...restore, config: { ...config, security }, dataDir: at("new") };
    await assert.rejects(restoreBackup(changed), /the secret of the cluster .* --new-secret/);
    await restoreBackup({ ...changed, newSecret: true });
  });
});

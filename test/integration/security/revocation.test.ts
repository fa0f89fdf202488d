/** Revokes certificates of clients and servers in a running cluster. */
import assert from "node:assert/strict";
import { randomUUID, X509Certificate } from "node:crypto";
import { mkdtempSync, readFileSync, rmSync, writeFileSync, appendFileSync, cpSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { connect } from "nats";
import { natsOptions } from "../../../src/blocks/nats-connection/access.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { natsServersOf, natsLoginOf, openBlockConnection } from "../../support/block-connection.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { weir, weirJson } from "../support/weir-command.ts";
import { text } from "node:stream/consumers";
import { viewCluster } from "../../../src/client/monitoring/cluster-view.ts";
import { RpcClient } from "../../../src/rpc/tcp/client.ts";
import { RpcServer } from "../../../src/rpc/tcp/server.ts";
import type { NatsLogin } from "../../../src/security/nats-logins/account.ts";
import type { CertificateRole } from "../../../src/security/principal.ts";
import { ensureCredentials } from "../../../src/security/tls/authority.ts";
import { retiredEntry } from "../../../src/security/revocations.ts";
import {
  Credentials,
  loadSecrets,
  secretFingerprint,
} from "../../../src/security/tls/credentials.ts";

const limits = { deadlineMs: 30_000 };
/** The order of the curve P-256. */
const order = 0xffffffff00000000ffffffffffffffffbce6faada7179e84f3b9cac2fc632551n;

/** Replaces the certificate's signature (r, s) with (r, -s), which is just as valid. */
function withOtherSignature(pem: string): string {
  const { raw } = new X509Certificate(pem);
  const item = (tag: number, ...parts: Buffer[]) => {
    const body = Buffer.concat(parts);
    const length = body.length < 128 ? [body.length] : [0x82, body.length >> 8, body.length & 255];
    return Buffer.concat([Buffer.of(tag, ...length), body]);
  };
  // Skip two headers, the signed part and the algorithm.
  const signatureAt = 8 + raw.readUInt16BE(6) + 12;
  const rAt = signatureAt + 5;
  const sAt = rAt + 2 + raw[rAt + 1]!;
  const digits = (order - BigInt(`0x${raw.toString("hex", sAt + 2)}`)).toString(16);
  const s = Buffer.from(digits.padStart(66, "0").replace(/^(00)+(?=[0-7])/, ""), "hex");
  const signature = item(3, Buffer.of(0), item(0x30, raw.subarray(rAt, sAt), item(2, s)));
  const other = new X509Certificate(item(0x30, raw.subarray(4, signatureAt), signature));
  return other.toString() + pem.slice(pem.indexOf("-----BEGIN PRIVATE"));
}

describe("A revoked certificate", function () {
  this.timeout(180_000);
  const opened: { close(): unknown }[] = [];
  let directory: string;
  let cluster: LocalCluster;
  let admin: WeirClient;
  let thief: Credentials;
  let login: NatsLogin;

  const at = (...names: string[]) => join(directory, ...names);
  const cert = (...args: string[]) => weir(cluster.configPath, "cert", ...args);
  const revoke = (...args: string[]) => weirJson(cluster.configPath, "cert", "revoke", ...args);
  const issue = (role: string, name: string) =>
    cert("issue", role, "--name", name, "--out", at(`${name}.certs`));
  const pemOf = (role: string, name: string) => at(`${name}.certs`, `${role}.pem`);
  const addressOf = async (id: string) => (await admin.processes.find(id)).rpcAddress;

  /** Returns credentials that know no revocations yet, as those of another process would. */
  function load(role: CertificateRole, name: string): Credentials {
    const certsDir = at(`${name}.certs`);
    appendFileSync(join(certsDir, "ca.crt"), `# ${randomUUID()}\n`);
    return new Credentials(
      { ...cluster.config, security: { ...cluster.config.security, certsDir } },
      role,
    );
  }
  function caller(address: string, credentials: Credentials, serverRole: "master" | "worker") {
    const client = RpcClient.at(address, { credentials, serverRole, logger });
    opened.push(client);
    return () => client.call(masterApi.processInfo, {}, limits);
  }
  async function callersOf(credentials: Credentials) {
    return (await admin.processes.list(10_000)).map(({ rpcAddress, kind }) =>
      caller(rpcAddress, credentials, kind as "master" | "worker"),
    );
  }
  const untilRefused = (call: () => Promise<unknown>) =>
    eventually("a refusal", () => assert.rejects(call(), /was revoked/).then(() => true), 90_000);
  async function logIn() {
    const [server] = await natsServersOf(cluster.config, cluster.credentials());
    const nats = await connect({ ...natsOptions(server!, thief, login), timeout: 30_000 });
    opened.push(nats);
    return nats;
  }

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), "weir-revocation-"));
    await ensureCredentials(at("certs"), "weir");
    // At first all masters share one certificate, as on Kubernetes.
    for (const name of ["master-1", "master-2", "master-3", "worker-1"])
      cpSync(at("certs"), at(`${name}.certs`), { recursive: true });
    cluster = await LocalCluster.start({
      directory,
      workers: 1,
      startTimeoutMs: 120_000,
      overrides: { client: { shortCircuit: false } },
      environmentOf: (name) => ({ WEIR_SECURITY_CERTS_DIR: at(`${name}.certs`) }),
    });
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "admin" });
    opened.push(admin);
  });
  after(async () => {
    for (const each of opened) await each.close();
    await cluster.close();
    rmSync(directory, { recursive: true, force: true });
  });

  it("cannot be one that the cluster or the admin depends on", async () => {
    const refusal = async (file: string, ...args: string[]) =>
      (await cert("revoke", at("certs", file), ...args)).stderr;
    assert.match(await refusal("admin.pem", "--force"), /you are using it/);
    assert.match(await refusal("master.pem", "--force"), /only 0 of 3 masters/);
    assert.match(await refusal("worker.pem"), /used by worker-1/);
    assert.match(await refusal("ca.crt"), /rotate-ca/);
    assert.match(await refusal("missing"), /expected a certificate file or an id/);
    assert.deepEqual(await weirJson(cluster.configPath, "cert", "revoked"), []);
  });

  it("loses its open connections and NATS logins, even with another signature", async () => {
    await issue("admin", "thief");
    const path = pemOf("admin", "thief");
    writeFileSync(path, withOtherSignature(readFileSync(path, "utf8")));
    thief = load("admin", "thief");
    const calls = await callersOf(thief);
    for (const call of calls) await call();
    const [server] = await natsServersOf(cluster.config, thief);
    login = await natsLoginOf(cluster.config, thief, server!.name);
    const nats = await logIn();

    const id = /^(\w+) admin thief /m.exec(readFileSync(at("certs", "issued"), "utf8"))![1]!;
    await revoke(id, "--reason", "stolen laptop");
    for (const call of calls) await untilRefused(call);
    await eventually("NATS to end the connection", () => nats.isClosed());
    await assert.rejects(logIn(), /Authorization Violation/);
    assert.match((await cert("revoked")).stdout, new RegExp(`^${id} .*stolen laptop`, "m"));
    await eventually("an audit record", async () =>
      JSON.stringify(await admin.processes.audit()).includes(id),
    );
  });

  it("is refused after a crash, even before there is a leader", async () => {
    const call = caller(await addressOf("master-1"), thief, "master");
    const all = [...cluster.masters, ...cluster.workers];
    await Promise.all(all.map((each) => each.kill()));
    all[0]!.start();
    await untilRefused(call);
    for (const each of all.slice(1)) each.start();
    await Promise.all(all.map((each) => each.ready(120_000)));
    for (const each of await callersOf(thief)) await assert.rejects(each(), /was revoked/);
    await assert.rejects(logIn(), /Authorization Violation/);
  });

  it("of the leader ends its term, until it has a new certificate", async () => {
    for (const { name } of cluster.masters) await issue("master", name);
    await revoke(at("certs", "master.pem"));
    await admin.writeFile("/first", Buffer.from("first"));
    const leader = await eventually(
      "a leader",
      async () => (await viewCluster(cluster.config)).leader,
    );
    const call = caller(await addressOf(leader), cluster.credentials()!, "master");
    await call();
    await revoke(pemOf("master", leader), "--force");
    await untilRefused(call);
    await admin.writeFile("/second", Buffer.from("second"));
    const isActive = async () => {
      const { members } = await admin.masters.call(
        masterApi.clusterMembers,
        {},
        { ...limits, idempotent: true },
      );
      return members.find(({ name }) => name === leader)!.isActive;
    };
    await eventually("Raft to exclude it", async () => (await isActive()) === false);
    await issue("master", leader);
    await eventually("it to rejoin", isActive, 60_000);
  });

  it("cannot pose as a master to a new client that has the list", async () => {
    const credentials = load("master", "worker-1");
    const impostor = await RpcServer.listen({ host: "127.0.0.1", port: 0, logger, credentials });
    opened.push(impostor);
    writeFileSync(at("certs", "revoked"), (await cert("revoked")).stdout);
    await issue("admin", "new");
    await assert.rejects(
      caller(`127.0.0.1:${impostor.port}`, load("admin", "new"), "master")(),
      /its certificate was revoked/,
    );
  });

  it("of a worker makes clients leave it and its NATS server", async () => {
    const call = caller(await addressOf("worker-1"), cluster.credentials()!, "worker");
    await call();
    const blocks = await openBlockConnection(cluster.config, cluster.credentials());
    opened.push(blocks);
    const { stdout } = await cert("revoke", pemOf("worker", "worker-1"), "--force");
    assert.match(stdout, /Its holder has the cluster secret.*NATS.*weir cert rotate-secret/);
    await untilRefused(call);
    await untilRefused(() => blocks.ready(10_000));
    await issue("worker", "worker-1");
    assert.equal(await text(admin.readFile("/second")), "second");
  });

  it("of a master cannot lock uninformed servers out with a forged list", async () => {
    const forged = [
      ...cluster.masters.map(({ name }) => load("master", name).certificateId!),
      retiredEntry(secretFingerprint(loadSecrets(cluster.config)[0])),
    ];
    const [worker, honest] = [cluster.workers[0]!, cluster.masters.slice(1)];
    await Promise.all([worker, ...cluster.masters].map((each) => each.kill()));
    const saved = at("worker-1", "ssd", "saved", "revocations");
    for (const path of [saved, at("worker-1.certs", "revoked")]) rmSync(path);
    const credentials = load("master", "worker-1");
    credentials.revocations.add(forged);
    const { host, rpcPort: port } = cluster.config.masters[0]!;
    const impostor = await RpcServer.listen({ host, port, logger, credentials });
    opened.push(impostor);
    let registrations = 0;
    impostor.handle(masterApi.clusterHistory, () => {
      registrations++;
      throw new WeirError("NotLeader", "Cannot register");
    });

    const master = load("master", "worker-1");
    await assert.rejects(caller(`${host}:${port}`, master, "master")(), { code: "NotSupported" });
    assert.deepEqual(master.revocations.entries, []);

    worker.start();
    await eventually("the worker to hear the list", () => registrations > 1, 60_000);
    for (const each of honest) each.start();
    await Promise.all([worker, ...honest].map((each) => each.ready(120_000)));
    await admin.writeFile("/third", Buffer.from("third"));
    const list = () => readFileSync(saved, "utf8");
    await eventually("the true list", () => list().includes(credentials.certificateId!));
    await eventually("the forged list to end", () => !forged.some((id) => list().includes(id)));
  });
});

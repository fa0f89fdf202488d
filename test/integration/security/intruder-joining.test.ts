/**
 * Attacks joining in a real cluster. The intruder has a token for `worker`, `gateway` and `mount`,
 * all that it yields, and a client of its own. Each refusal stands beside the call that works.
 */
import assert from "node:assert/strict";
import { createPublicKey, createSecretKey } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { createServer } from "node:tls";
import { connectAs } from "../../../src/cli/host/agent.ts";
import { createJoinToken } from "../../../src/cli/commands/host/join-token.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import type { Config } from "../../../src/lib/config/config.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { TokenKeys } from "../../../src/master/auth/token-keys.ts";
import { MasterConnection } from "../../../src/rpc/leader-discovery/master-connection.ts";
import { joinCluster } from "../../../src/rpc/protocol/hosts.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import type { Method } from "../../../src/rpc/tcp/method.ts";
import { type HostRole, parseJoinToken } from "../../../src/security/joining/join-token.ts";
import { Keyring } from "../../../src/security/keyring.ts";
import {
  certifyKey,
  createAuthority,
  createKey,
  createRequest,
  issueCertificate,
} from "../../../src/security/tls/authority.ts";
import { certificatesIn } from "../../../src/security/tls/certificates.ts";
import { Credentials } from "../../../src/security/tls/credentials.ts";
import { eventually } from "../../support/eventually.ts";
import { type Invitation, JoinedHosts } from "../../support/joined-hosts.ts";

const limits = { deadlineMs: 20_000, idempotent: true };
const intruderRoles = ["worker", "gateway", "mount"] as const;
const address = "192.0.2.66";

describe("Against joining, an intruder", function () {
  this.timeout(180_000);
  let hosts: JoinedHosts;
  let invitation: Invitation;
  let config: Config;
  let admin: MasterConnection;
  let loot: Awaited<ReturnType<typeof joinAs>>;

  /** Makes one call with a certificate and its key, or with a user's token. */
  async function callAs<Q, S>(
    who: { role: HostRole; pem: string } | { role: "admin"; token: string },
    method: Method<Q, S>,
    request: Q,
  ): Promise<S> {
    const certFile = join(hosts.directory, "caller.pem");
    if ("pem" in who) writeFileSync(certFile, who.pem, { mode: 0o600 });
    const own = "pem" in who ? { certFile } : { token: who.token };
    const connection = connectAs({ ...config, security: { ...config.security, ...own } }, who.role);
    return connection.call(method, request, limits).finally(() => connection.close());
  }

  async function joinAs(
    name: string,
    roles: readonly HostRole[],
    changes: { token?: string; request?: string; aliases?: string[]; proof?: string } = {},
  ) {
    const keys = await Promise.all(roles.map(createKey));
    const requests = await Promise.all(
      roles.map(async (role, i) => ({
        role,
        request: changes.request ?? (await createRequest(keys[i]!, name)),
      })),
    );
    const connection = new MasterConnection({
      masters: config.masters.map(({ host, rpcPort }) => ({ host, port: rpcPort })),
      credentials: new Credentials(config, "anonymous"),
      logger: silentLogger,
      clock: systemClock,
    });
    const { aliases = [], proof } = changes;
    const token = parseJoinToken(changes.token ?? invitation.workerToken);
    const request = { token, name, address, aliases, requests, proof, clusterId: undefined };
    const reply = await connection.callPublic(joinCluster, request, limits.deadlineMs);
    const as = (role: HostRole) => {
      const i = roles.indexOf(role);
      return { role, certificate: reply.certificates[i]!, pem: reply.certificates[i]! + keys[i]! };
    };
    return { ...reply, as };
  }

  const namesIn = (pem: string) => certificatesIn(pem)[0]!.subjectAltName;
  const renew = (who: { role: HostRole; pem: string }, certificate: string) =>
    callAs(who, masterApi.renewCertificate, { certificate, address });
  const certificateOf = (role: HostRole) =>
    certificatesIn(hosts.files("m").pemOf(role)!)[0]!.toString();

  before(async () => {
    hosts = new JoinedHosts();
    const settings = join(hosts.directory, "settings.yaml");
    const openLineage = "{ url: 'http://127.0.0.1:9/', token: lineage-secret }";
    writeFileSync(settings, `logLevel: warn\nmaster: { openLineage: ${openLineage} }`);
    const create = `cluster create --root ${hosts.root} --settings ${settings} ${hosts.place("m")}`;
    invitation = await hosts.json<Invitation>("m", create);
    config = hosts.files("m").config;
    admin = connectAs(config, "admin");
    loot = await joinAs("intruder", intruderRoles, { aliases: ["weir.example"] });
  });

  after(async () => {
    admin.close();
    await hosts.close();
  });

  it("cannot join with a wrong, expired or revoked token, and learns which it is", async () => {
    const attempt = (token: string, message: RegExp) =>
      hosts.refuse(
        "x",
        `join ${invitation.address} --token ${token} --roles mount ${hosts.place("x")}`,
        message,
      );
    const [, id, , pin] = invitation.workerToken.split(".");
    await attempt(`weir1.${id!}.${"0".repeat(32)}.${pin!}`, /the token is wrong/);
    await attempt(invitation.workerToken.slice(0, -1), /the token is malformed/);
    await attempt((await createJoinToken(admin, ["mount"], 1)).token, /the token expired at 2/);
    const revoked = await createJoinToken(admin, ["mount"]);
    await joinAs("early", ["mount"], revoked);
    await hosts.run("m", `join-token revoke ${revoked.id}`);
    await attempt(revoked.token, /the token was revoked/);
    const listed = await hosts.json<{ state: string }[]>("m", "join-token ls");
    assert.deepEqual(
      listed.map(({ state }) => state),
      ["valid", "valid", "expired", "revoked"],
    );
  });

  it("cannot collect a token by posing as a master", async () => {
    const { signer, certificate: ownCa } = await createAuthority("weir");
    const forged = await issueCertificate(signer, { clusterName: "weir", role: "master" });
    const impostors = [
      { key: forged, cert: forged + ownCa, message: /its CA is not the one that the token names/ },
      // The real CA's certificate is public, so anyone can put it into a chain.
      { key: forged, cert: forged + loot.files.ca, message: /its CA is not the one/ },
      {
        key: loot.as("worker").pem,
        cert: loot.as("worker").pem + loot.files.ca,
        message: /not a master/,
      },
    ];
    for (const { message, ...identity } of impostors) {
      let receivedBytes = 0;
      const server = createServer(identity, (socket) =>
        socket
          .on("error", () => undefined)
          .on("data", (data: Buffer) => (receivedBytes += data.length)),
      );
      await once(server.listen(0, "127.0.0.1"), "listening");
      const { port } = server.address() as AddressInfo;
      const words = `join 127.0.0.1:${port} --token ${invitation.masterToken} --roles master`;
      await hosts
        .refuse("x", `${words} ${hosts.place("x")}`, message)
        .finally(() => server.close());
      assert.equal(receivedBytes, 0);
    }
  });

  it("cannot get a role that its token lacks", async () => {
    for (const roles of [["master"], ["admin"], ["worker", "admin"]] as const) {
      await assert.rejects(joinAs("greedy", roles), { code: "NotPermitted" });
    }
    const { token } = await createJoinToken(admin, ["mount", "gateway"]);
    await assert.rejects(joinAs("greedy", ["worker"], { token }), { code: "NotPermitted" });
    assert.equal((await joinAs("greedy", ["mount", "gateway"], { token })).files.secret, undefined);
  });

  it("gets neither the signing key nor the masters' settings, at joining or later", async () => {
    const everything = { revision: 0, isSettled: false };
    const parts = [loot.files];
    for (const role of intruderRoles) {
      const { files } = await callAs(loot.as(role), masterApi.pollHost, everything);
      assert.equal(files!.secret !== undefined, role === "worker");
      parts.push(files!);
      await assert.rejects(callAs(loot.as(role), masterApi.sharedFiles, everything), {
        code: "NotPermitted",
      });
    }
    assert.match(JSON.stringify(parts), /logLevel/);
    assert.doesNotMatch(JSON.stringify(parts), /PRIVATE KEY|lineage-secret/);
    const { files } = await joinAs("second", ["master"], { token: invitation.masterToken });
    assert.match(JSON.stringify(files), /lineage-secret.*PRIVATE KEY/);
  });

  it("finds no signing key and no token in the masters' data, logs or backups", async () => {
    const { layout, shared } = hosts.files("m");
    const backups = join(hosts.directory, "backups");
    mkdirSync(backups);
    await hosts.run("m", `backup create ${backups}/`);
    const keyLine = shared.signer!.split("PRIVATE KEY-----\n")[1]!.split("\n")[1]!;
    const secrets = [keyLine, parseJoinToken(invitation.masterToken).secret];
    let all = "";
    for (const directory of [config.master.dataDir, layout.logs, backups]) {
      for (const name of readdirSync(directory, { recursive: true, encoding: "utf8" })) {
        const path = join(directory, name);
        if (statSync(path).isFile()) all += readFileSync(path, "latin1");
      }
    }
    assert.ok(all.includes("intruder"));
    assert.deepEqual(
      secrets.filter((each) => all.includes(each)),
      [],
    );
  });

  it("cannot become an admin with the cluster secret, or with its certificates", async () => {
    await hosts.run("m", "user add boss --role admin --ids 0:0");
    const keyring = new Keyring(() => [createSecretKey(Buffer.from(loot.files.secret!.trim()))]);
    const user = { name: "boss", role: "admin", uid: 0, gid: 0, groups: [] } as const;
    const { token } = await new TokenKeys(keyring, "weir").sign(user, Date.now() + 600_000);
    const request = { roles: ["worker"], ttlMs: 60_000 } as const;
    // Its signature is right, but the masters have no record of it.
    await assert.rejects(callAs({ role: "admin", token }, masterApi.createJoinToken, request), {
      message: /was revoked, or its user was removed/,
    });
    for (const who of intruderRoles.map(loot.as)) {
      const refusal = { code: "NotPermitted" };
      await assert.rejects(callAs(who, masterApi.createJoinToken, request), refusal);
      await assert.rejects(callAs(who, masterApi.removeHost, { name: "early" }), refusal);
    }
  });

  it("cannot turn an admin's token, which a gateway sees, into the signing key", async () => {
    const { token } = await admin.call(
      masterApi.createToken,
      { name: "boss", ttlMs: 600_000 },
      limits,
    );
    const create = (role: HostRole) =>
      callAs({ role: "admin", token }, masterApi.createJoinToken, { roles: [role], ttlMs: 60_000 });
    await create("worker");
    await assert.rejects(create("master"), { code: "NotPermitted" });
    await assert.rejects(create("admin"), { code: "NotPermitted" });
    const everything = { revision: 0, isSettled: false };
    await assert.rejects(callAs({ role: "admin", token }, masterApi.pollHost, everything), {
      code: "NotPermitted",
    });
  });

  it("cannot take another host's name or key, or smuggle a role into a name", async () => {
    for (const name of ["m", "early"]) {
      const proof = await createRequest(await createKey(), name);
      await assert.rejects(joinAs(name, ["worker"], { proof }), { code: "AlreadyExists" });
    }
    const invalid = { code: "InvalidArgument" };
    await assert.rejects(joinAs("../master/m", ["worker"]), invalid);
    const aliases = ["a, URI:weir://weir/master/m"];
    await assert.rejects(joinAs("smuggler", ["gateway"], { aliases }), invalid);
    // Removing the intruder would then revoke the master's key.
    const key = await createKey();
    const der = (pem: string) => createPublicKey(pem).export({ type: "spki", format: "der" });
    const request = Buffer.from((await createRequest(key, "thief")).split("-----")[2]!, "base64");
    der(certificateOf("master")).copy(request, request.indexOf(der(key)));
    await assert.rejects(
      joinAs("thief", ["worker"], { request: request.toString("base64") }),
      invalid,
    );
  });

  it("cannot pose as a gateway with another role's certificate", () => {
    assert.deepEqual(
      intruderRoles.map((role) => namesIn(loot.as(role).pem)),
      [
        "URI:weir://weir/worker/intruder",
        `URI:weir://weir/gateway/intruder, IP Address:${address}, DNS:weir.example`,
        "URI:weir://weir/mount/intruder",
      ],
    );
  });

  it("renews only its own certificate, with the same role and names", async () => {
    for (const who of intruderRoles.map(loot.as)) {
      const { certificate } = await renew(who, who.certificate);
      assert.notEqual(certificate, who.certificate);
      assert.equal(namesIn(certificate), namesIn(who.certificate));
    }
    const gateway = loot.as("gateway");
    const forge = async (role: HostRole) =>
      certifyKey((await createAuthority("weir")).signer, createPublicKey(gateway.pem), {
        clusterName: "weir",
        role,
        name: "intruder",
        hosts: ["bank.example"],
        isRenewable: true,
      });
    const others = [certificateOf("master"), certificateOf("admin"), loot.as("worker").certificate];
    for (const other of [...others, await forge("master"), await forge("gateway"), "nonsense"]) {
      await assert.rejects(renew(gateway, other), { code: "NotPermitted" });
    }
  });

  it("cannot extend a certificate that an admin has issued for a short time", async () => {
    const request = {
      clusterName: "weir",
      role: "worker",
      name: "guest",
      lifetimeMs: 600_000,
    } as const;
    const pem = await issueCertificate(hosts.files("m").shared.signer!, request);
    await assert.rejects(renew({ role: "worker", pem }, pem), { code: "NotPermitted" });
    const everything = { revision: 0, isSettled: false };
    const { files } = await callAs({ role: "worker", pem }, masterApi.pollHost, everything);
    assert.equal(files, undefined);
  });

  it("keeps nothing after its removal, not even by having renewed", async () => {
    const worker = loot.as("worker");
    const { certificate } = await renew(worker, worker.certificate);
    const renewed = {
      ...worker,
      certificate,
      pem: worker.pem.replace(worker.certificate, certificate),
    };
    await hosts.run("m", "host remove intruder");
    for (const who of [...intruderRoles.map(loot.as), renewed]) {
      await assert.rejects(renew(who, who.certificate), { message: /was revoked/ });
    }
    const request = await createRequest(worker.pem, "again");
    await assert.rejects(joinAs("again", ["worker"], { request }), { message: /key was revoked/ });
  });

  it("leaves its attempts in the audit log", async () => {
    const log = (name: string) => readFileSync(join(config.master.dataDir, "audit", name), "utf8");
    await eventually("the removal", () => log("admin.log").includes('"removeHost"'));
    assert.match(log("admin.log"), /"operation":"join".*"name":"intruder"/);
    assert.match(log("denied.log"), /"operation":"joinCluster".*"Unauthenticated"/);
  });
});

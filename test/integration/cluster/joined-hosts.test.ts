/** The life of a joined cluster, with real processes on loopback. The tests build on each other. */
import assert from "node:assert/strict";
import { existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { Agent, fetch } from "undici";
import { createJoinToken } from "../../../src/cli/commands/host/join-token.ts";
import { connectAs } from "../../../src/cli/host/agent.ts";
import { updateRecord } from "../../../src/cli/host/layout.ts";
import { readPidFiles } from "../../../src/lib/os/pid-file.ts";
import { lockHolder } from "../../../src/lib/os/pid-lock.ts";
import { signalProcess } from "../../../src/lib/os/process-identity.ts";
import { readRevokedFile } from "../../../src/security/revocations.ts";
import { certsLayout } from "../../../src/security/tls/credentials.ts";
import { certificateId, certificatesIn } from "../../../src/security/tls/certificates.ts";
import { eventually } from "../../support/eventually.ts";
import { type Invitation, JoinedHosts } from "../../support/joined-hosts.ts";
import { withCluster } from "../../support/local-cluster.ts";
import { withTempDir } from "../../support/temp-dir.ts";

describe("Joined hosts [needs: fuse]", function () {
  this.timeout(300_000);
  this.bail(true);
  let hosts: JoinedHosts;
  let invitation: Invitation;
  let create: string;
  let gatewayUrl: string;

  const joinWords = (name: string, roles: string, token = invitation.workerToken) =>
    `join ${invitation.address} --token ${token} --roles ${roles} ${hosts.place(name)}`;
  const local = (name: string, verb: string) =>
    hosts.run(name, `host ${verb} ${hosts.dirOf(name)}`);
  const pidsOf = (name: string) =>
    readPidFiles(hosts.files(name).layout.run).map(({ identity }) => identity);
  const certificateOf = (name: string) => certificatesIn(hosts.files(name).pemOf("worker")!)[0]!;
  const wipe = (name: string) =>
    rmSync(hosts.files(name).config.master.dataDir, { recursive: true });
  const newToken = (roles: string) =>
    hosts.json<{ address: string; token: string }>("m2", `join-token create --roles ${roles}`);

  /** Writes through the mount, and reads through the gateway. */
  async function assertServes(master: string, text: string): Promise<void> {
    await writeFile(join(hosts.files("w").layout.mountPoint, text), text);
    const { token } = await hosts.json<{ token: string }>(master, "token create boss");
    const headers = { authorization: `Bearer ${token}` };
    await eventually("the gateway's answer", async () => {
      const response = await fetch(`${gatewayUrl}/api/v1/files/content?path=/${text}`, { headers });
      assert.equal(await response.text(), text);
      return true;
    });
  }

  before(async () => {
    hosts = new JoinedHosts();
    const settings = join(hosts.directory, "settings.yaml");
    writeFileSync(settings, "worker: { tiers: [{ medium: SSD, quotaBytes: 1GB }] }");
    create = `cluster create --root ${hosts.root} --settings ${settings} ${hosts.place("m1")}`;
    invitation = await hosts.json<Invitation>("m1", create);
    await hosts.run("m1", "user add boss --role admin --ids 0:0");
  });

  after(() => hosts.close());

  it("take a token from the environment or a file, and can add roles", async () => {
    const words = `join ${invitation.address} ${hosts.place("w")}`;
    await hosts.refuse("w", `${words} --roles worker`, /needs a token/);
    const asMaster = joinWords("w", "master");
    await hosts.refuse("w", asMaster, /master/);
    assert.equal(hosts.files("w").pemOf("master"), undefined);
    const { raftPort } = hosts.files("m1").config.masters[0]!;
    const toRaft = joinWords("x", "mount").replace(/:\d+/, `:${raftPort}`);
    await hosts.refuse("x", toRaft, /not its Raft port/);
    const environment = { WEIR_JOIN_TOKEN: invitation.workerToken };
    await hosts.run("w", `${words} --roles worker --set worker.zone=a`, environment);
    const secret = invitation.workerToken.split(".")[2]!;
    for (const { pid } of [...pidsOf("w"), lockHolder(hosts.files("w").layout.lock)!]) {
      assert.ok(!readFileSync(`/proc/${pid}/environ`, "utf8").includes(secret));
    }
    const file = join(hosts.directory, "token");
    writeFileSync(file, `${invitation.workerToken}\n`);
    await hosts.run("w", `${words} --roles mount,gateway --token-file ${file}`);
    const { config } = hosts.files("w");
    assert.deepEqual([config.worker.zone, config.worker.tiers[0]!.quotaBytes], ["a", 1e9]);
    gatewayUrl = `http://127.0.0.1:${config.gateway.port}`;
    await assertServes("m1", "first");
  });

  it("refuse a taken name, a setting that joining manages, and other arguments to create", async () => {
    const taken = joinWords("x", "mount").replace("--name x", "--name w");
    await hosts.refuse("x", taken, /the host at 127.0.0.1 has that name/);
    await hosts.refuse(
      "x",
      `${joinWords("x", "mount")} --set security.insecure=true`,
      /Cannot use/,
    );
    await hosts.refuse(
      "x",
      `${joinWords("x", "mount")} --set worker.zones=a`,
      /not a configuration key/,
    );
    await hosts.refuse("m1", `${create} --cluster-name other`, /already belongs to "weir"/);
  });

  it("never make a second cluster when the only master has lost its data", async () => {
    const create = `cluster create --root ${hosts.root}-lone ${hosts.place("lone")}`;
    const other = await hosts.json<Invitation>("lone", create);
    const words = `join ${other.address} --token ${other.workerToken} --roles worker`;
    await hosts.refuse("w", `${words} ${hosts.place("w")}`, /has joined another cluster/);
    await local("lone", "stop");
    wipe("lone");
    await hosts.refuse("lone", create, /it has no data .* run weir backup restore/);
    assert.deepEqual(pidsOf("lone"), []);
  });

  it("continue a join that has failed, without a valid token", async () => {
    const { token } = await hosts.json<{ token: string }>("m1", "join-token create --roles master");
    const takenPort = invitation.address.split(":")[1]!;
    const words = joinWords("m2", "master", token);
    await hosts.refuse("m2", `${words} --raft-port ${takenPort}`, /Cannot start master/);
    await hosts.run("m1", `join-token revoke ${token}`);
    await hosts.run("m2", `${words} --raft-port ${hosts.files("m2").config.gateway.port}`);
  });

  it("follow masters that join later, and outlive the first one, without restarting", async () => {
    const before = pidsOf("w");
    await hosts.run("m3", joinWords("m3", "master", invitation.masterToken));
    await hosts.run("m2", "host remove m1");
    await local("m1", "stop");
    invitation = { ...invitation, address: (await newToken("mount")).address };
    await assertServes("m2", "later");
    const listed = await hosts.run("m3", "processes");
    assert.match(listed, /gateway-\w+ +up[^]*mount-\w+ +up/);
    assert.deepEqual(pidsOf("w"), before);
  });

  it("do not report a removed master as up", async () => {
    await hosts.refuse("m1", `host start ${hosts.dirOf("m1")}`, /revoked|was removed/);
    await local("m1", "stop");
    const { token } = await newToken("master");
    await hosts.refuse("m1", joinWords("m1", "master", token), /was removed from/);
    await hosts.run("m2", "host remove m1");
  });

  it("change nothing when the command is repeated, and recover from a killed supervisor", async () => {
    const before = pidsOf("w");
    await hosts.run("w", joinWords("w", "worker"));
    assert.deepEqual(pidsOf("w"), before);
    signalProcess(lockHolder(hosts.files("w").layout.lock)!, "SIGKILL");
    await local("w", "start");
    await assertServes("m2", "recovered");
  });

  it("get a new secret, a new CA and new settings, without restarting", async () => {
    const before = { pids: pidsOf("w"), shared: hosts.files("w").shared };
    const key = certificateId(certificateOf("w"));
    const settings = join(hosts.directory, "settings.yaml");
    writeFileSync(settings, `${await hosts.run("m3", "cluster configure")}logLevel: warn\n`);
    await hosts.run("m3", `cluster configure ${settings}`);
    for (const words of ["cert rotate-ca", "whoami", `cert issue worker --out ${settings}.out`]) {
      await hosts.refuse("w", words, /run this on a master's host/);
    }
    for (const what of ["secret", "ca"]) {
      await hosts.run("m2", `cert rotate-${what}`);
      await hosts.run("m3", `cert rotate-${what} --retire`);
    }
    const { shared, config } = hosts.files("w");
    assert.equal(config.logLevel, "warn");
    assert.ok(
      !shared.ca.includes(before.shared.ca) && !shared.secret!.includes(before.shared.secret!),
    );
    assert.equal(
      readFileSync(`${hosts.files("m2").layout.certs}/secret.retired`, "utf8"),
      before.shared.secret,
    );
    assert.equal(certificateId(certificateOf("w")), key);
    await assertServes("m2", "rotated");
    assert.deepEqual(pidsOf("w"), before.pids);
    await hosts.run("w", joinWords("w", "worker"));
  });

  it("return to a restored cluster, even those that the backup does not know", async () => {
    const backup = join(hosts.directory, "saved.weirbackup");
    const { token } = await newToken("admin");
    await hosts.run("old", joinWords("old", "admin", token));
    await hosts.run("m2", `backup create ${backup}`);
    await hosts.run("m2", "host remove old");
    await hosts.run("a", joinWords("a", "admin", token));
    const removedId = certificateId(certificatesIn(hosts.files("old").pemOf("admin")!)[0]!);
    const revoked = certsLayout(hosts.files("m2").layout.certs).revoked;
    await eventually("the revocation", () => readRevokedFile(revoked).includes(removedId));
    await hosts.refuse("m2", `backup restore ${backup}`, /the cluster still runs/);
    for (const name of ["m2", "m3"]) await local(name, "stop");
    wipe("m2");
    assert.match(await hosts.run("m2", `backup restore ${backup}`), /weir host start/);
    await local("m2", "start");
    await hosts.refuse("m3", `host start ${hosts.dirOf("m3")}`, /"m2" has a restored backup/);
    await local("m3", "stop");
    // A master that was already running when the restored one started is reported.
    await local("m2", "stop");
    const rebooted = hosts.try("m3", `host run ${hosts.dirOf("m3")}`);
    await eventually(
      "m3 to run",
      async () => /^ *m3 .*(follower|candidate)/m.test((await hosts.try("m3", "status")).stdout),
      60_000,
    );
    await local("m2", "start");
    await eventually(
      "the report of m3",
      async () => /still in use on m3/.test((await hosts.try("m3", "status")).stdout),
      60_000,
    );
    await local("m3", "stop");
    await rebooted;
    wipe("m3");
    await local("m3", "start");
    await eventually(
      "the record of a",
      async () => /^a /m.test(await hosts.run("a", "host ls")),
      60_000,
    );
    assert.doesNotMatch(await hosts.run("a", "host ls"), /^old /m);
    assert.ok((await hosts.run("a", "cert revoked")).includes(removedId));
    await hosts.refuse("x", joinWords("x", "admin", token), /the token was revoked/);
    const path = join(hosts.files("w").layout.mountPoint, "rotated");
    await eventually("the mount", async () => (await readFile(path, "utf8")) === "rotated", 60_000);
  });

  it("are told how to follow a new address, and are then listed with it", async () => {
    await local("w", "stop");
    updateRecord(hosts.files("w").layout, { address: "192.0.2.1" });
    const hint = /no longer has the address 192.0.2.1. Hint: run weir join .* --host/;
    await hosts.refuse("w", `host start ${hosts.dirOf("w")}`, hint);
    const words = `join ${invitation.address} --host 127.0.0.2 ${hosts.dirOf("w")}`;
    await hosts.refuse("w", words, /gateway needs a new certificate for the names 127.0.0.2/);
    await hosts.run("w", `${words} --token ${(await newToken("gateway")).token}`);
    assert.match(await hosts.run("m2", "host ls"), /^w +127.0.0.2 /m);
  });

  it("are removed only after their worker, and can then join again", async () => {
    await hosts.refuse("m2", "host remove m2", /you are using its certificate/);
    await hosts.refuse("m2", "host remove w", /may hold unpersisted data/);
    await hosts.run("m2", "host remove a");
    await hosts.refuse("a", "host ls", /was revoked/);
    await hosts.run("a", joinWords("a", "admin", (await newToken("admin")).token));
    await hosts.run("a", "host ls");
  });
});

describe("A joined host with short-lived certificates", function () {
  this.timeout(300_000);

  it("renews them while it runs, and needs a token once they have expired", async () => {
    const hosts = new JoinedHosts();
    try {
      const lifetime = "--set security.hostCertificateLifetimeMs=20s";
      const create = `cluster create --root ${hosts.root} ${lifetime} ${hosts.place("m")}`;
      const { address, workerToken } = await hosts.json<Invitation>("m", create);
      const words = `join ${address} --roles worker ${hosts.place("w")}`;
      await hosts.run("w", `${words} --token ${workerToken}`);
      const untilExpired = (name: string, role: "worker" | "master") => {
        const { validTo } = certificatesIn(hosts.files(name).pemOf(role)!)[0]!;
        return eventually("the expiry", () => Date.now() > Date.parse(validTo) + 1000, 60_000);
      };
      await untilExpired("w", "worker");
      await hosts.run("m", "fs put package.json /file");
      for (const name of ["w", "m"]) await hosts.run(name, `host stop ${hosts.dirOf(name)}`);
      await Promise.all([untilExpired("w", "worker"), untilExpired("m", "master")]);
      await hosts.run("m", `host start ${hosts.dirOf("m")}`);
      await hosts.refuse("w", `host start ${hosts.dirOf("w")}`, /has expired .* new token/);
      await hosts.run("w", `${words} --token ${workerToken}`);
      assert.ok(existsSync(join(hosts.root, "file")));
      assert.equal((await hosts.json<unknown[]>("m", "workers ls")).length, 1);
    } finally {
      await hosts.close();
    }
  });
});

describe("Joined hosts that serve their metrics to other hosts", function () {
  this.timeout(300_000);

  it("announce URLs for which their certificates are valid", async () => {
    const hosts = new JoinedHosts();
    try {
      const settings = join(hosts.directory, "settings.yaml");
      writeFileSync(settings, "metrics: { host: 0.0.0.0 }");
      const create = `cluster create --root ${hosts.root} --settings ${settings} ${hosts.place("m")}`;
      const { address, workerToken } = await hosts.json<Invitation>("m", create);
      const place = hosts.place("w");
      await hosts.run("w", `join ${address} --roles worker ${place} --token ${workerToken}`);
      const dispatcher = new Agent({ connect: { ca: hosts.files("m").shared.ca } });
      const listed = await hosts.json<{ kind: string; metricsUrl: string }[]>("m", "processes");
      const servers = listed.filter(({ kind }) => kind === "master" || kind === "worker");
      assert.equal(servers.length, 2);
      for (const { metricsUrl } of servers) {
        assert.match(metricsUrl, /^https:\/\/127\.0\.0\.1:/);
        assert.equal((await fetch(`${metricsUrl}/livez`, { dispatcher })).status, 200);
      }
    } finally {
      await hosts.close();
    }
  });
});

describe("A joined worker whose address has changed", function () {
  this.timeout(300_000);

  it("keeps its host from being removed, until it has stopped and holds no data", async () => {
    const hosts = new JoinedHosts();
    try {
      const create = `cluster create --root ${hosts.root} --set master.workerSuspectMs=5s`;
      const { address, workerToken } = await hosts.json<Invitation>(
        "m",
        `${create} ${hosts.place("m")}`,
      );
      await hosts.run(
        "w",
        `join ${address} --token ${workerToken} --roles worker ${hosts.place("w")}`,
      );
      await hosts.run("w", `join ${address} --host 127.0.0.2 ${hosts.dirOf("w")}`);
      await eventually("the address", async () =>
        /^w +127.0.0.2 /m.test(await hosts.run("m", "host ls")),
      );
      await hosts.run("m", "fs mkdir /cached");
      await hosts.run("m", "policy set /cached -w MUST_CACHE -k 1");
      await hosts.run("m", "fs put package.json /cached/file");
      await hosts.refuse("m", "host remove w", /its worker 1/);
      await hosts.run("w", `host stop ${hosts.dirOf("w")}`);
      const removal = () => hosts.try("m", "host remove w");
      await eventually(
        "the refusal",
        async () => /on no other live worker/.test((await removal()).stderr),
        60_000,
      );
      await hosts.run("m", "fs rm /cached/file");
      await eventually("the removal", async () => (await removal()).status === 0, 60_000);
      assert.deepEqual(await hosts.json("m", "workers ls"), []);
    } finally {
      await hosts.close();
    }
  });
});

describe("A cluster with an offline CA", () => {
  it("says that joining is disabled", () =>
    withTempDir((directory) =>
      withCluster({ directory, masters: 1, workers: 0 }, async ({ config }) => {
        const admin = connectAs(config, "admin");
        const refusal = { code: "NotSupported", message: /joining is disabled.*weir cert issue/ };
        await assert
          .rejects(createJoinToken(admin, ["worker"]), refusal)
          .finally(() => admin.close());
      }),
    ));
});

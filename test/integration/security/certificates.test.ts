/** Replaces the certificates and the CA of a running cluster. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import type { X509Certificate } from "node:crypto";
import { appendFileSync, cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { viewCluster } from "../../../src/client/monitoring/cluster-view.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { replaceFile } from "../../../src/lib/os/private-files.ts";
import { certificatesIn, remainingMs } from "../../../src/security/tls/certificates.ts";
import { certificateRoles } from "../../../src/security/principal.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { natsPortOf, servedFingerprint } from "../../support/worker-nats.ts";
import { writeSecret } from "../../support/secrets.ts";
import { weir, weirIn, weirJson } from "../support/weir-command.ts";

describe("A running cluster", function () {
  this.timeout(120_000);
  let directory: string;
  let certs: string;
  let cluster: LocalCluster;
  let client: WeirClient;

  const connect = () =>
    WeirClient.connect({ config: cluster.config, logger: silentLogger, name: "test" });
  const cert = (...args: string[]) => weirJson(cluster.configPath, "cert", ...args);
  const issueAll = async (...args: string[]) => {
    for (const role of certificateRoles) await cert("issue", role, "--out", certs, ...args);
    await untilReloaded();
  };

  /** The worker reloads its NATS server by itself. */
  async function untilReloaded() {
    const port = await natsPortOf(cluster.workers[0]!);
    const [{ fingerprint256 }] = certificatesIn(
      readFileSync(join(certs, "worker.pem"), "utf8"),
    ) as [X509Certificate];
    await eventually(
      "nats-server to reload",
      async () => (await servedFingerprint(port)) === fingerprint256,
    );
  }

  /** Forces new Raft and RPC connections. */
  async function restartLeader() {
    const name = await eventually(
      "a leader",
      async () => (await viewCluster(cluster.config)).leader,
    );
    const master = cluster.masters.find((each) => each.name === name)!;
    await master.kill();
    master.start();
    await master.ready();
  }

  /** Runs each step while a client writes. After each, a new client must read what was written. */
  async function whileWriting(prefix: string, ...steps: (() => Promise<unknown>)[]) {
    for (const [index, step] of steps.entries()) {
      const paths: string[] = [];
      const write = async () => {
        const path = `/${prefix}-${index}-${paths.length}`;
        await client.writeFile(path, [Buffer.from(path)], { writeType: "CACHE_THROUGH" });
        paths.push(path);
      };
      const done = new AbortController();
      const keepWriting = async () => {
        while (!done.signal.aborted) await Promise.all([write(), sleep(100)]);
        await write();
      };
      await Promise.all([keepWriting(), step().finally(() => done.abort())]);
      const reader = await connect();
      try {
        for (const path of paths) assert.equal(await text(reader.readFile(path)), path);
      } finally {
        await reader.close();
      }
    }
  }

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), "weir-certificates-"));
    const overrides = { client: { shortCircuit: false, operationTimeoutMs: 15_000 } };
    cluster = await LocalCluster.start({ directory, workers: 1, overrides });
    certs = cluster.config.security.certsDir;
    client = await connect();
  });
  after(async () => {
    await client.close();
    await cluster.close();
    rmSync(directory, { recursive: true, force: true });
  });

  it("refuses a worker with a different secret", async () => {
    const secretFile = join(directory, "other-secret");
    await writeSecret(secretFile);
    const tier = { medium: "SSD", directories: [join(directory, "stray")], quotaBytes: 2 ** 28 };
    const stray = cluster.process("stray", "worker", [], {
      WEIR_WORKER_TIERS: JSON.stringify([tier]),
      WEIR_WORKER_SCRATCH_DIR: join(directory, "stray-scratch"),
      WEIR_SECURITY_SECRET_FILE: secretFile,
    });
    stray.start();
    await eventually("the worker to exit", () => !stray.running, 20_000).finally(() =>
      stray.kill(),
    );
    assert.match(await stray.log(), /^Cannot .*secret differs .*Hint: /m);
    assert.equal((await viewCluster(cluster.config)).workers.length, 1);
  });

  it("reports expiring certificates until they are renewed", async () => {
    await issueAll("--ttl", "10min");
    const holders = (await client.problems()).map(({ message }) => message.split(" ")[3]);
    assert.deepEqual(holders, ["this", "master", "master", "master", "nats", "worker"]);
    await issueAll();
    assert.deepEqual(await client.problems(), []);
  });

  it("keeps serving when the renewed certificates of open connections expire", async () => {
    for (const role of ["worker", "admin"])
      await cert("issue", role, "--out", certs, "--ttl", "8s");
    const [short] = certificatesIn(readFileSync(join(certs, "admin.pem"), "utf8"));
    await client.close();
    client = await connect();
    await client.stat("/");
    await cert("issue", "admin", "--out", certs);
    await whileWriting("expiry", async () => {
      await restartLeader();
      await issueAll();
      await sleep(Math.max(0, remainingMs(short!)) + 2000);
    });
  });

  it("rotates its CA without failing a write, and then refuses the old certificates", async () => {
    const old = join(directory, "old-certs");
    const withOld = () =>
      weirIn({ environment: { WEIR_SECURITY_CERTS_DIR: old } }, [
        "fs",
        "ls",
        "/",
        "-c",
        cluster.configPath,
      ]);
    await whileWriting(
      "rotation",
      async () => {
        await cert("rotate-ca");
        cpSync(certs, old, { recursive: true });
        const early = await weir(cluster.configPath, "cert", "rotate-ca", "--retire");
        assert.match(early.stderr, /first run weir cert issue/);
      },
      async () => {
        await issueAll();
        assert.equal((await withOld()).stderr, "");
      },
      () => cert("rotate-ca", "--retire"),
      restartLeader,
    );
    assert.match((await withOld()).stderr, /not trusted.*weir cert issue/);
  });

  it("moves to an operator's CA with an intermediate, made by openssl", async () => {
    const read = (name: string) => readFileSync(join(directory, name), "utf8");
    const create = (name: string, issuer: string | undefined, ...extensions: string[]) => {
      const line = `req -x509 -newkey rsa:2048 -nodes -subj /CN=${name} -out ${name}.crt -keyout ${name}.key`;
      const signing =
        issuer === undefined ? [] : ["-CA", `${issuer}.crt`, "-CAkey", `${issuer}.key`];
      const added = extensions.flatMap((each) => ["-addext", each]);
      execFileSync("openssl", [...line.split(" "), ...signing, ...added], {
        cwd: directory,
        stdio: "pipe",
      });
      return read(`${name}.crt`);
    };
    const root = create("root", undefined);
    const middle = create("middle", "root");
    const issued = certificateRoles.map((role) => {
      const name = `subjectAltName=URI:weir://weir/${role}/own`;
      const usage = ["basicConstraints=CA:FALSE", "extendedKeyUsage=serverAuth,clientAuth"];
      return { role, pem: create(role, "middle", name, ...usage) + middle + read(`${role}.key`) };
    });
    await whileWriting("own", async () => {
      appendFileSync(join(certs, "ca.crt"), root);
      for (const { role, pem } of issued) replaceFile(join(certs, `${role}.pem`), pem);
      await untilReloaded();
      writeFileSync(join(certs, "ca.crt"), root);
      await restartLeader();
    });
  });
});

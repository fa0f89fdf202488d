/** Tests a cluster whose workers use all kinds of NATS server: their own, a sidecar, a shared one. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { createConnection } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { connect } from "nats";
import { natsOptions } from "../../../src/blocks/nats-connection/access.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { isAlive, signalProcess } from "../../../src/lib/os/process-identity.ts";
import { natsLoginOf, natsServersOf } from "../../support/block-connection.ts";
import { eventually } from "../../support/eventually.ts";
import { freePorts } from "../../support/free-ports.ts";
import { ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import { firstReadOf, openRawBlocks } from "../../support/raw-blocks.ts";
import { weir } from "../support/weir-command.ts";

/** The external server of each worker that has one. */
const externalNames: Record<string, string | undefined> = {
  "worker-2": "sidecar",
  "worker-3": "shared",
  "worker-4": "shared",
};

describe("The NATS servers of workers", function () {
  this.timeout(120_000);
  const external = new Map<string, ControlledProcess>();
  const bytes = randomBytes(2_000_000);
  let cluster: LocalCluster;
  let client: WeirClient;

  const natsProblems = async () =>
    (await client.problems()).filter(({ kind }) => kind === "natsDown");

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-nats-servers-"));
    const ports = await freePorts(2);
    const addressOf = (name: string) => `127.0.0.1:${ports[name === "shared" ? 0 : 1]!}`;
    cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 4,
      startTimeoutMs: 90_000,
      overrides: { client: { shortCircuit: false } },
      environmentOf: (worker): Record<string, string> => {
        const name = externalNames[worker];
        if (name === undefined) return {};
        const url = `nats://${addressOf(name)}`;
        return { WEIR_WORKER_NATS_EXTERNAL_NAME: name, WEIR_WORKER_NATS_URL: url };
      },
    });
    client = await WeirClient.connect({ config: cluster.config, logger, name: "test" });
    const cert = async (...args: string[]) =>
      (await weir(cluster.configPath, "cert", ...args)).stdout;
    const certs = join(directory, "shared");
    await cert("issue", "nats", "--name", "shared", "--out", certs);
    const options = { shared: ["--server-dir", certs], sidecar: ["--role", "worker"] };
    for (const [name, more] of Object.entries(options)) {
      const path = join(directory, `${name}.conf`);
      writeFileSync(
        path,
        await cert("nats-config", "--name", name, "--listen", addressOf(name), ...more),
      );
      const process = { name, command: "nats-server", args: ["-c", path], environment: {} };
      external.set(name, new ControlledProcess({ ...process, logPath: `${path}.log` }));
    }
  });
  after(async () => {
    await client.close();
    for (const each of external.values()) await each.kill();
    await cluster.close();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  it("are started by workers without an external one, and reported while they are down", async () => {
    const hasChild = cluster.workers.map(({ natsServer }) => natsServer !== undefined);
    assert.deepEqual(hasChild, [true, false, false, false]);
    await eventually("three problems", async () => (await natsProblems()).length === 3);
    for (const each of external.values()) each.start();
    await eventually("no problem", async () => (await natsProblems()).length === 0);
  });

  it("carry a write along a chain of all workers, and reads from each", async () => {
    await client.writeFile("/file", [bytes], { writeType: "MUST_CACHE", writeReplicas: 4 });
    const read = await firstReadOf(client, "/file");
    const blocks = await openRawBlocks(cluster.config, cluster.credentials());
    try {
      for (const { id } of await client.inodes.workers.live()) {
        const signal = AbortSignal.timeout(60_000);
        assert.ok((await buffer(blocks.read(id, read, { signal }))).equals(bytes));
      }
    } finally {
      await blocks.close();
    }
  });

  it("log nothing when the list of problems checks their certificates", async () => {
    const path = join(cluster.directory, "shared.conf.log");
    const failures = () => readFileSync(path, "utf8").match(/TLS handshake error/g)?.length ?? 0;
    for (let i = 0; i < 5; i++) await client.problems();
    // A failure of the test's own shows that the log is up to date.
    const { url } = (await client.inodes.workers.live()).find(
      ({ nats }) => nats?.name === "shared",
    )!.nats!;
    const socket = createConnection(Number(new URL(url).port), "127.0.0.1");
    await once(socket, "data");
    const own = `:${socket.localPort} `;
    socket.destroy();
    await eventually("its log line", () => readFileSync(path, "utf8").includes(own));
    assert.equal(failures(), 1);
  });

  it("accept only the logins that were issued for them", async () => {
    const credentials = cluster.credentials()!;
    const servers = await natsServersOf(cluster.config, credentials);
    for (const { name } of servers) {
      const login = await natsLoginOf(cluster.config, credentials, name);
      for (const server of servers) {
        const connecting = connect({ ...natsOptions(server, credentials, login), timeout: 30_000 });
        if (server.name === name) await (await connecting).close();
        else await assert.rejects(connecting, /Authorization Violation/);
      }
    }
  });

  it("end with a killed worker, even if they hang", async () => {
    const worker = cluster.workers[0]!;
    const server = worker.natsServer!;
    signalProcess(server, "SIGSTOP");
    worker.signal("SIGKILL");
    await eventually("the server to end", () => !isAlive(server));
    assert.ok((await buffer(client.readFile("/file"))).equals(bytes));
  });
});

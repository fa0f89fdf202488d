/** Tests a worker without its NATS server, which is needed only for remote data transfers. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { WeirClient } from "../../../src/client/client.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { holdNatsDown } from "../../support/worker-nats.ts";

const readTimeoutMs = 1500;

describe("A NATS outage", function () {
  this.timeout(60_000);

  it("spares metadata and local reads; remote reads fail by their deadline and later recover", async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-nats-down-"));
    const cluster = await LocalCluster.start({ directory, masters: 1, workers: 1 });
    const clients: WeirClient[] = [];
    /** A remote client shares no storage with the worker. */
    const connect = async (options: {
      readonly isFar: boolean;
      readonly operationTimeoutMs: number;
    }) => {
      const { operationTimeoutMs } = options;
      const own = { ...cluster.config.client, operationTimeoutMs, shortCircuit: !options.isFar };
      const config = { ...cluster.config, client: own };
      const client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
      clients.push(client);
      return client;
    };
    const read = async (client: WeirClient) => {
      const parts: Uint8Array[] = [];
      for await (const part of client.readFile("/file")) parts.push(part);
      return Buffer.concat(parts);
    };
    try {
      const near = await connect({ isFar: false, operationTimeoutMs: 30_000 });
      const hurried = await connect({ isFar: true, operationTimeoutMs: readTimeoutMs });
      const patient = await connect({ isFar: true, operationTimeoutMs: readTimeoutMs });
      patient.waitOutOutages(300_000);
      const bytes = randomBytes(300_000);
      await near.writeFile("/file", [bytes], { writeType: "MUST_CACHE", writeReplicas: 1 });
      assert.ok((await read(hurried)).equals(bytes));
      assert.ok((await read(patient)).equals(bytes));

      const release = await holdNatsDown(...cluster.workers);
      await near.mkdir("/made");
      assert.equal((await patient.stat("/made")).kind, "directory");
      assert.ok((await read(near)).equals(bytes), "the storage is shared");
      const waiting = read(patient);
      // Twice, so that the outage outlasts the operation timeout of the waiting read.
      for (let times = 0; times < 2; times++) {
        await assert.rejects(read(hurried), (error) =>
          hasCode(error, "Unavailable", "DeadlineExceeded"),
        );
      }

      release();
      assert.ok((await waiting).equals(bytes), "who still waits gets it");
      assert.ok((await read(hurried)).equals(bytes));
    } finally {
      for (const client of clients) await client.close();
      await cluster.close();
      await rm(directory, { recursive: true, force: true });
    }
  });

  it("does not stop a client that can reach the NATS server of another worker", async function () {
    this.timeout(120_000);
    const directory = await mkdtemp(join(tmpdir(), "weir-nats-closed-"));
    const cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 2,
      startTimeoutMs: 90_000,
      overrides: { client: { shortCircuit: false } },
      environmentOf: (name): Record<string, string> =>
        name === "worker-1" ? { WEIR_WORKER_NATS_URL: "nats://127.0.0.1:1" } : {},
    });
    const { config } = cluster;
    const client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
    try {
      const bytes = randomBytes(300_000);
      for (let index = 0; index < 8; index++) {
        const writeType = index % 2 === 0 ? "MUST_CACHE" : "THROUGH";
        await client.writeFile(`/${index}`, [bytes], { writeType, writeReplicas: 2 });
        assert.ok((await buffer(client.readFile(`/${index}`))).equals(bytes));
      }
    } finally {
      await client.close();
      await cluster.close();
      await rm(directory, { recursive: true, force: true });
    }
  });
});

import assert from "node:assert/strict";
import { createSecretKey, randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import * as tls from "node:tls";
import { createBlockClient } from "../../../src/blocks/client.ts";
import {
  type BlockConnection,
  connectBlocks,
} from "../../../src/blocks/nats-connection/connection.ts";
import type { NatsAccess } from "../../../src/blocks/nats-connection/access.ts";
import { serveBlocks } from "../../../src/blocks/server.ts";
import type { InodeId, WorkerId, WriteId } from "../../../src/lib/ids.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { type Config, loadConfig } from "../../../src/lib/config/config.ts";
import { ensureCredentials, issueCertificate } from "../../../src/security/tls/authority.ts";
import { certsLayout, Credentials, loadSecret } from "../../../src/security/tls/credentials.ts";
import { NatsAccount } from "../../../src/security/nats-logins/account.ts";
import { natsServerConfig } from "../../../src/security/nats-logins/config.ts";
import { certificateRoles } from "../../../src/security/principal.ts";
import { clientTlsOptions } from "../../../src/security/tls/tls.ts";
import { eventually } from "../../support/eventually.ts";
import { freePorts } from "../../support/free-ports.ts";
import { startNatsServer, type TestNatsServer } from "../../support/servers/nats-server.ts";
import { MemoryBlockService } from "../memory-service.ts";

describe("a NATS connection", () => {
  const opened: { close(): Promise<void> }[] = [];
  const servers: TestNatsServer[] = [];
  const clusterName = "weir";
  let config: Config;
  let account: NatsAccount;

  before(async () => {
    const certsDir = mkdtempSync(join(tmpdir(), "weir-nats-certs-"));
    await ensureCredentials(certsDir, clusterName);
    const layout = certsLayout(certsDir);
    const request = { clusterName, role: "nats", hosts: ["127.0.0.1"] } as const;
    const pem = await issueCertificate(readFileSync(layout.caKey, "utf8"), request);
    writeFileSync(layout.certificate("nats"), pem);
    config = loadConfig({ flags: { "security.certsDir": certsDir } });
    account = new NatsAccount(loadSecret(config)!, clusterName);
  });

  after(() => rmSync(config.security.certsDir, { recursive: true }));

  const secure = (
    urls: string[],
    login = () => account.clientLogin("ann", Date.now() + 600_000),
  ): NatsAccess => ({ urls, security: { credentials: new Credentials(config, "admin"), login } });
  const server = async (text: string): Promise<TestNatsServer> => {
    const started = await startNatsServer({ config: text });
    servers.push(started);
    return started;
  };
  const enter = async (access: NatsAccess): Promise<BlockConnection> => {
    const connection = await connectBlocks({ ...access, name: "test", logger: silentLogger });
    opened.push(connection);
    return connection;
  };
  const isRefused = async (access: NatsAccess, why: RegExp): Promise<void> => {
    const connection = await enter(access);
    await eventually("the refusal", async () => why.test(connection.unreachable().message));
    await assert.rejects(connection.ready(1), (error) => hasCode(error, "Unavailable"));
  };

  afterEach(async () => {
    for (const each of opened.splice(0).reverse()) await each.close();
    for (const each of servers.splice(0)) await each.stop();
  });

  it("is refused with an expired login, or one from another cluster secret", async () => {
    const { url } = await server(await natsServerConfig(config));
    const expired = () => account.clientLogin("ann", Date.now() - 5000);
    const foreign = () =>
      new NatsAccount(createSecretKey(randomBytes(32)), clusterName).workerLogin("w");
    for (const login of [expired, foreign]) await isRefused(secure([url], login), /authoriz/i);
  });

  it("gets a new login after expiry, but not after a restart of the server", async () => {
    const nats = await server(await natsServerConfig(config));
    let logins = 0;
    const login = () => account.clientLogin("ann", Date.now() + (++logins > 1 ? 600_000 : 1200));
    const connection = await enter(secure([nats.url], login));
    await eventually("the second login", () => logins === 2 && connection.connected);
    await nats.kill();
    await eventually("the disconnect", () => !connection.connected);
    await nats.start();
    await connection.ready(10_000);
    assert.equal(logins, 2);
  });

  it("rejects a server whose certificate has another role", async () => {
    const { url } = await server(
      (await natsServerConfig(config)).replaceAll("nats.pem", "mount.pem"),
    );
    await isRefused(secure([url]), /not that of a nats/);
  });

  for (const info of ["{}", '{"tls_available":1}', '{"tls_required":true}\r\nPONG']) {
    it(`sends nothing after the forged greeting ${info.replace("\r\n", " ")}`, async () => {
      let receivedBytes = 0;
      const forger = createServer((socket) => {
        socket.on("data", (bytes) => (receivedBytes += bytes.length)).on("error", () => {});
        socket.write(`INFO ${info}\r\n`);
      }).listen(0, "127.0.0.1");
      opened.push({ close: async () => void forger.close() });
      await once(forger, "listening");
      const { port } = forger.address() as AddressInfo;
      await isRefused(secure([`nats://127.0.0.1:${port}`]), /weir cert nats-config/);
      assert.equal(receivedBytes, 0);
    });
  }

  it("is accepted as a route only with a certificate of the nats role", async () => {
    const [port] = (await freePorts(1)) as [number];
    const listen = `127.0.0.1:${port}`;
    await server(await natsServerConfig(config, { cluster: { listen, routes: [] } }));
    for (const role of certificateRoles) {
      const options = clientTlsOptions(new Credentials(config, role), "nats");
      const socket = tls.connect({ host: "127.0.0.1", port, ...options });
      const hello = { name: role, cluster: clusterName, user: "weir://weir/nats/nats" };
      socket.write(`CONNECT ${JSON.stringify(hello)}\r\nPING\r\n`);
      let answer = "";
      for await (const bytes of socket) {
        answer += String(bytes);
        if (/^(PONG|-ERR.*)\r/m.test(answer)) break;
      }
      assert.match(answer, role === "nats" ? /^PONG/m : /Authorization Violation/);
    }
  });

  it("fails over when one of three servers dies", async () => {
    const routes = (await freePorts(3)).map((port) => `127.0.0.1:${port}`);
    const cluster = await Promise.all(
      routes.map(async (listen) =>
        server(await natsServerConfig(config, { cluster: { listen, routes } })),
      ),
    );
    const [first, second, third] = cluster as [TestNatsServer, TestNatsServer, TestNatsServer];
    const worker = 1 as WorkerId;
    const blockFile = { inode: 1 as InodeId, writeId: 1 as WriteId };
    const bytes = randomBytes(3_000_000);
    const service = new MemoryBlockService();
    service.put(blockFile, bytes);
    const own = await enter(secure([second.url, third.url], () => account.workerLogin("w")));
    const options = { clusterName, logger: silentLogger, deadlineMs: 2000 };
    opened.push(serveBlocks(own, { ...options, worker, service }));
    const reader = await enter(secure([first.url, third.url]));
    const client = createBlockClient(reader, options);
    const signal = AbortSignal.timeout(30_000);
    const of = { blockFile, blockIndex: 0, blockLength: bytes.length, cache: false };
    const readAll = async (): Promise<Buffer> => {
      const parts: Uint8Array[] = [];
      for (let at = 0; at < bytes.length; ) {
        try {
          const rest = { ...of, offset: at, length: bytes.length - at };
          for await (const chunk of client.read(worker, rest, { signal })) {
            parts.push(chunk);
            at += chunk.length;
          }
        } catch (error) {
          // If the worker misses the server's failure, the stream times out and the reader resumes
          // at its offset.
          if (!hasCode(error, "Unavailable")) throw error;
        }
      }
      return Buffer.concat(parts);
    };
    assert.ok((await readAll()).equals(bytes));
    await first.kill();
    assert.ok((await readAll()).equals(bytes));
    await first.start();
    await second.kill();
    assert.ok((await readAll()).equals(bytes));
  });
});

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { nkeys } from "nats";
import { createBlockClient } from "../../src/blocks/client.ts";
import { type BlockConnection, connectBlocks } from "../../src/blocks/connection.ts";
import type { NatsAccess } from "../../src/blocks/nats-access.ts";
import { serveBlocks } from "../../src/blocks/server.ts";
import type { InodeId, WorkerId, WriteId } from "../../src/lib/ids.ts";
import { hasCode } from "../../src/lib/errors.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { eventually } from "../support/eventually.ts";
import { freePorts } from "../support/free-ports.ts";
import { startNatsServer, type TestNatsServer } from "../support/servers/nats-server.ts";
import { withTempDir } from "../support/temp-dir.ts";
import { MemoryBlockService } from "./memory-service.ts";

const tls = fileURLToPath(new URL("../support/tls", import.meta.url));
const [caFile, certFile, keyFile] = ["authority", "local", "local-key"].map((name) =>
  join(tls, `${name}.pem`),
) as [string, string, string];
const tlsOf = (verify: boolean) =>
  `tls { cert_file: "${certFile}", key_file: "${keyFile}", ca_file: "${caFile}", verify: ${String(verify)} }`;

describe("a NATS connection", () => {
  const opened: { close(): Promise<void> }[] = [];
  const servers: TestNatsServer[] = [];

  const server = async (config?: string): Promise<TestNatsServer> => {
    const started = await startNatsServer({ config });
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

  it("accepts a user and password, also in the URL, and reveals neither", async () => {
    const { port } = await server('authorization { user: "weir", password: "a/secret" }');
    const urls = [`nats://127.0.0.1:${port}`];
    await (await enter({ urls, user: "weir", password: "a/secret" })).ready(5000);
    await (await enter({ urls: [`nats://weir:a%2Fsecret@127.0.0.1:${port}`] })).ready(5000);
    const wrong = [`nats://weir:other@127.0.0.1:${port}`];
    await isRefused({ urls: wrong }, /^NATS at nats:\/\/127\S+ cannot be reached: .*authoriz/i);
  });

  it("accepts an nkey, and names the file if it contains none", async () => {
    const user = nkeys.createUser();
    const { url } = await server(`authorization { users: [{ nkey: ${user.getPublicKey()} }] }`);
    await withTempDir(async (directory) => {
      const nkeyFile = join(directory, "weir.nk");
      await assert.rejects(enter({ urls: [url], nkeyFile }), /"nats.nkeyFile" ".*weir.nk": ENOENT/);
      await writeFile(nkeyFile, "no seed\n");
      await assert.rejects(enter({ urls: [url], nkeyFile }), /holds no seed of a user's nkey/);
      await writeFile(nkeyFile, `${new TextDecoder().decode(user.getSeed())}\n`);
      await (await enter({ urls: [url], nkeyFile })).ready(5000);
    });
    await isRefused({ urls: [url] }, /authoriz/i);
  });

  it("uses TLS, with a client certificate if the server requires one", async () => {
    const { port } = await server(tlsOf(true));
    const urls = [`tls://127.0.0.1:${port}`];
    await (await enter({ urls, caFile, certFile, keyFile })).ready(5000);
    await isRefused({ urls, certFile, keyFile }, /certificate/i);
    await assert.rejects(enter({ urls, caFile, certFile }), /go together/);
  });

  it("rejects a server without TLS when TLS is required", async () => {
    const { port } = await server();
    await isRefused({ urls: [`tls://127.0.0.1:${port}`] }, /does not support 'tls'/);
  });

  it("fails over when one of three servers dies", async () => {
    const routePorts = await freePorts(3);
    const routes = routePorts.map((port) => `"nats://127.0.0.1:${port}"`).join(", ");
    const cluster = await Promise.all(
      routePorts.map((port) =>
        server(`cluster { name: weir, listen: "127.0.0.1:${port}", routes: [${routes}] }`),
      ),
    );
    const [first, second, third] = cluster as [TestNatsServer, TestNatsServer, TestNatsServer];
    const worker = 1 as WorkerId;
    const blockFile = { inode: 1 as InodeId, writeId: 1 as WriteId };
    const bytes = randomBytes(3_000_000);
    const service = new MemoryBlockService();
    service.put(blockFile, bytes);
    const own = await enter({ urls: [second.url, third.url] });
    const options = { clusterName: "test", logger: silentLogger, deadlineMs: 2000 };
    opened.push(serveBlocks(own, { ...options, worker, service }));
    const reader = await enter({ urls: [first.url, third.url] });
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

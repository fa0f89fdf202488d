/** Tests the hop without TLS. Most cases enable it for whichever nats-server is installed. */
import assert from "node:assert/strict";
import { createSecretKey, randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { type AddressInfo, connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { natsOptions } from "../../../src/blocks/nats-connection/access.ts";
import { connectInBulk } from "../../../src/blocks/nats-connection/transport.ts";
import { upgradeRequest } from "../../../src/blocks/nats-connection/websocket.ts";
import { decodeMessage } from "../../../src/blocks/messages.ts";
import { type Config, loadConfig } from "../../../src/lib/config/config.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { findListener } from "../../../src/lib/os/loopback-listener.ts";
import { hasVersion, natsCommand } from "../../../src/lib/os/nats-program.ts";
import type { WorkerList } from "../../../src/rpc/worker-list.ts";
import { Keyring } from "../../../src/security/keyring.ts";
import { NatsAccount, type NatsLogin } from "../../../src/security/nats-logins/account.ts";
import { ensureCredentials } from "../../../src/security/tls/authority.ts";
import { Credentials, loadSecrets } from "../../../src/security/tls/credentials.ts";
import { openNats } from "../../../src/worker/nats/worker-nats.ts";
import { eventually } from "../../support/eventually.ts";

describe("a worker's loopback connection to its NATS server", function () {
  this.timeout(60_000);
  const of = { clusterName: "weir", server: "one" };
  const opened: { close(): unknown }[] = [];
  let config: Config;

  beforeEach(async () => {
    const certsDir = mkdtempSync(join(tmpdir(), "weir-loopback-"));
    await ensureCredentials(certsDir, of.clusterName);
    config = loadConfig({ flags: { "security.certsDir": certsDir } });
  });
  afterEach(async () => {
    for (const each of opened.splice(0).reverse()) await each.close();
    rmSync(config.security.certsDir, { recursive: true });
  });

  async function start(version: { loopbackSince?: string } = { loopbackSince: "2.9.0" }) {
    const credentials = new Credentials(config, "worker");
    const keyring = new Keyring(() => loadSecrets(config));
    const parts = { config, credentials, keyring, logger, workerList: {} as WorkerList };
    const nats = await openNats({ ...parts, ...version, uuid: of.server });
    opened.push(nats);
    const { connection, advertised } = nats;
    await eventually("the connection", () => connection.connected);
    const logIn = async (login: NatsLogin) => {
      const options = natsOptions(advertised, credentials, login);
      const client = await connectInBulk({ ...options, timeout: 30_000 });
      opened.push(client);
      return client;
    };
    const account = new NatsAccount(keyring.current, of);
    const user = await account.clientLogin("ann", Date.now() + 600_000);
    const own = connection.resumption!.login;
    return { nats, connection, advertised, credentials, account, user, own, logIn };
  }

  /** Poses as a server. Resolves `received` with its bytes when the first connection has ended. */
  async function squat(port: number) {
    const server = createServer();
    opened.push(server);
    const received = new Promise<number>((resolve) =>
      server.on("connection", (socket) => {
        socket.on("error", () => undefined).on("close", () => resolve(socket.bytesRead));
        socket.resume().end("HTTP/1.1 101 OK\r\n\r\n\x82\x0fINFO {}\r\nPONG\r\n", "latin1");
      }),
    );
    const listen = () => once(server.listen(port, "127.0.0.1"), "listening").catch(() => undefined);
    await eventually("the port", listen);
    return { server, received };
  }

  /** Sends each message after a response to the last, and returns all that arrives. */
  async function exchange(port: number, first: string, second: string): Promise<string> {
    const socket = connect(port, "127.0.0.1").on("error", () => undefined);
    let text = "";
    socket.on("data", (bytes) => (text += bytes.toString())).write(first);
    socket.once("data", () => socket.write(second, "latin1"));
    await new Promise((resolve) => socket.on("close", resolve));
    return text;
  }

  it("carries messages of all sizes both ways", async () => {
    const { connection, user, own, logIn } = await start();
    assert.ok(own.loopback);
    connection.subscribe("weir.weir.w.>", ({ reply, data }) => {
      void connection.sendChunk(reply!, { kind: "alive" }, data);
    });
    await connection.subscribed(30_000);
    const client = await logIn(user);
    for (const length of [0, 200, 70_000, 512 * 1024]) {
      const [stream, sent] = [`${user.connectionId}.${length}`, randomBytes(length)];
      const options = { noMux: true, reply: `weir.weir.r.${stream}`, timeout: 30_000 };
      const { data } = await client.request(`weir.weir.w.1.put.${stream}`, sent, options);
      assert.ok(sent.equals(decodeMessage(data).payload));
    }
  });

  it("does not take a server that is down for one that refuses a secret", async () => {
    const { nats } = await start();
    assert.equal((await nats.probe())!.isComplete, true);
    await opened.pop()!.close();
    const { secrets, isComplete } = (await nats.probe())!;
    assert.deepEqual([secrets, isComplete], [[], false]);
  });

  it("admits no other login, and leaves the public port to TLS", async () => {
    const { advertised, account, user, own, logIn } = await start();
    const loopback = own.loopback!;
    const foreign = new NatsAccount(createSecretKey(randomBytes(32)), of);
    const others = [user, await account.workerLogin("w"), await foreign.workerLogin("w", loopback)];
    for (const { jwt } of [...others, { jwt: "" }])
      await assert.rejects(logIn({ ...own, jwt }), /Authorization Violation/);
    await assert.rejects(logIn({ ...user, jwt: own.jwt }), /Authorization Violation/);
    const plain = `CONNECT {"jwt":"${user.jwt}"}\r\nPING\r\n`;
    assert.doesNotMatch(await exchange(Number(new URL(advertised.url).port), "", plain), /^PONG/m);
    const elsewhere = connect(loopback.port, "127.0.0.2");
    await assert.rejects(once(elsewhere, "connect"), { code: "ECONNREFUSED" });
  });

  it("sends nothing to a user who takes the port of a dead server, and moves to the new one", async () => {
    const { connection, own, logIn } = await start();
    const { port, descriptorPath, socket } = own.loopback!;
    process.kill(Number(descriptorPath.split("/")[2]), "SIGKILL");
    const { received } = await squat(port);
    await assert.rejects(logIn(own), /no longer belongs/);
    assert.equal(await received, 0);
    const current = () => connection.resumption!.login.loopback?.socket ?? socket;
    await eventually("the new listener", () => connection.connected && current() !== socket);
  });

  it("does not trust a port because the process that once held it is alive", async () => {
    const { own, logIn } = await start();
    const { server } = await squat(0);
    const { port } = server.address() as AddressInfo;
    assert.equal(await findListener(process.ppid, port), undefined);
    const loopback = (await findListener(process.pid, port))!;
    await once(server.close(), "close");
    const { received } = await squat(port);
    await assert.rejects(logIn({ ...own, loopback }), /no longer belongs/);
    assert.equal(await received, 0);
  });

  it("survives a reload, and ends when the worker's certificate is revoked", async () => {
    const { connection, credentials, own, logIn } = await start();
    const id = randomBytes(16).toString("hex");
    const revoked = new NatsAccount(loadSecrets(config)[0]!, of, id);
    const other = await logIn(await revoked.workerLogin("w", own.loopback));
    const thread = await logIn(own);
    credentials.revocations.add([id]);
    await other.closed();
    await thread.flush();
    credentials.revocations.add([credentials.certificateId!]);
    await thread.closed();
    await eventually("the reason", () =>
      /^NATS at \S+ [^N]*revoked/.test(connection.problem ?? ""),
    );
  });

  it("exists by default only if a frame with a negative length cannot crash the server", async () => {
    const { own, logIn } = await start({});
    assert.equal(own.loopback !== undefined, await hasVersion(natsCommand().at(-1)!, "2.15.3"));
    const frame = "\x82\x7f\x80\0\0\0\0\0\0\0data";
    if (own.loopback) await exchange(own.loopback.port, upgradeRequest(), frame);
    await logIn(own);
  });

  it("compares versions by number, and distrusts unknown ones", async () => {
    const accepted: string[] = [];
    for (const version of ["2.9.10", "2.15.2", "2.15.3-RC.1", "", "2.15.3", "2.16.0", "3.0.0"]) {
      const program = join(config.security.certsDir, `nats-${version}`);
      writeFileSync(program, `#!/bin/sh\necho nats-server: v${version}`, { mode: 0o700 });
      if (await hasVersion(program, "2.15.3")) accepted.push(version);
    }
    assert.deepEqual(accepted, ["2.15.3", "2.16.0", "3.0.0"]);
  });
});

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { type AddressInfo, createServer, type Server, type Socket } from "node:net";
import { setImmediate } from "node:timers/promises";
import type { NatsConnection } from "nats";
import { BlockConnection } from "../../../src/blocks/nats-connection/connection.ts";
import { pooledBuffer, recycle } from "../../../src/lib/memory/buffer-pool.ts";
import { connectInBulk } from "../../../src/blocks/nats-connection/transport.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { startNatsServer, type TestNatsServer } from "../../support/servers/nats-server.ts";

describe("the NATS transport", () => {
  let server: TestNatsServer;
  let nats: NatsConnection | undefined;

  beforeEach(async () => {
    server = await startNatsServer();
  });
  afterEach(async () => {
    await server.stop();
    await nats?.close();
  });

  it("preserves message order and replies for messages of any size", async () => {
    nats = await connectInBulk({ servers: server.url, reconnect: false });
    const bodies = [10, 500_000, 0, 70_000, 3].map((length) => randomBytes(length));
    const subscription = nats.subscribe("a", { max: bodies.length });
    for (const [i, body] of bodies.entries()) nats.publish("a", body, { reply: `r${i}` });
    const got: [string | undefined, Buffer][] = [];
    for await (const { reply, data } of subscription) got.push([reply, Buffer.from(data)]);
    assert.deepEqual(
      got,
      bodies.map((body, i) => [`r${i}`, body]),
    );
  });

  it("disconnects from a stalled server even with unsent data", async () => {
    const pings = { pingInterval: 200, maxPingOut: 2 };
    nats = await connectInBulk({ servers: server.url, reconnect: false, ...pings });
    server.pause();
    const body = Buffer.alloc(500_000);
    // This is more than both socket buffers can hold.
    for (let i = 0; i < 200; i++) nats.publish("a", body);
    await nats.closed();
  });

  it("receives a large message into a buffer of the transport's own", async () => {
    nats = await connectInBulk({ servers: server.url, reconnect: false });
    const subscription = nats.subscribe("a", { max: 1 });
    nats.publish("a", Buffer.alloc(500_000));
    for await (const { data } of subscription) {
      recycle(data);
      assert.equal(pooledBuffer(data.buffer.byteLength).buffer, data.buffer);
    }
  });

  for (const chunkBytes of [10_000, 500_000]) {
    it(`holds back chunks of ${chunkBytes} bytes while the socket is full`, async () => {
      const options = { server: { url: server.url, name: "test" }, name: "test" };
      const connection = new BlockConnection({ ...options, logger: silentLogger });
      await connection.ready(5000);
      const header = { kind: "chunk", offset: 0, crc: 0, last: false } as const;
      const payload = Buffer.alloc(chunkBytes);
      let sentBytes = 0;
      server.pause();
      const sending = (async () => {
        for (; sentBytes < 20 * 2 ** 20; sentBytes += chunkBytes) {
          await connection.sendChunk("a", header, payload);
        }
      })();
      try {
        await setImmediate();
        assert.ok(sentBytes <= 8 * 2 ** 20, `${sentBytes} bytes`);
        server.resume();
        await sending;
      } finally {
        await connection.close();
      }
    });
  }
});

describe("a NATS connection attempt", () => {
  let server: Server;

  async function listen(onConnection: (socket: Socket) => void): Promise<string> {
    server = createServer(onConnection).listen(0, "127.0.0.1");
    await once(server, "listening");
    return `nats://127.0.0.1:${(server.address() as AddressInfo).port}`;
  }

  afterEach(() => void server.close());

  it("is retried if the server fails after accepting it", async () => {
    let connections = 0;
    const url = await listen((socket) => {
      const isFailing = ++connections === 1;
      let pings = 0;
      socket.write('INFO {"version":"2.9.10","max_payload":1048576,"proto":1,"headers":true}\r\n');
      socket.on("data", (bytes: Buffer) => {
        if (!bytes.includes("PING")) return;
        if (++pings === 2 && isFailing) socket.destroy();
        else socket.write("PONG\r\n");
      });
    });
    const connection = new BlockConnection({
      server: { url, name: "test" },
      name: "test",
      logger: silentLogger,
    });
    await connection.ready(5000);
    await connection.close();
    assert.equal(connections, 2);
  });

  it("leaks no socket if the server never responds", async () => {
    let closed: Promise<unknown> | undefined;
    const url = await listen((socket) => {
      closed = once(socket.resume(), "close");
    });
    await assert.rejects(connectInBulk({ servers: url, reconnect: false, timeout: 500 }));
    await closed;
  });
});

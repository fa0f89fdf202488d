import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import type { NatsConnection } from "nats";
import { connectInBulk, publishInPlace } from "../../src/blocks/nats-transport.ts";
import { startNatsServer, type TestNatsServer } from "../lib/nats-server.ts";

describe("the transport of NATS", () => {
  let server: TestNatsServer;
  let nats: NatsConnection | undefined;
  const publish = (body: Uint8Array, reply?: string) =>
    new Promise<void>((resolve) => publishInPlace(nats!, { subject: "a", reply, body }, resolve));

  beforeEach(async () => {
    server = await startNatsServer();
  });
  afterEach(async () => {
    await server.stop();
    await nats?.close();
  });

  it("keeps the order of what is published in either way, and its replies", async () => {
    nats = await connectInBulk({ servers: server.url, reconnect: false });
    const bodies = [10, 500_000, 0, 70_000, 3].map((length) => randomBytes(length));
    const subscription = nats.subscribe("a", { max: bodies.length });
    for (const [i, body] of bodies.entries()) {
      if (i % 2 === 0) nats.publish("a", body, { reply: `r${i}` });
      else void publish(body, `r${i}`);
    }
    const got: [string | undefined, Buffer][] = [];
    for await (const { reply, data } of subscription) got.push([reply, Buffer.from(data)]);
    assert.deepEqual(
      got,
      bodies.map((body, i) => [`r${i}`, body]),
    );
  });

  it("gives up a server that stands still, though it has not taken all that was written", async () => {
    const pings = { pingInterval: 200, maxPingOut: 2 };
    nats = await connectInBulk({ servers: server.url, reconnect: false, ...pings });
    server.pause();
    const body = Buffer.alloc(500_000);
    // More than the buffers of two sockets hold.
    await Promise.all(Array.from({ length: 200 }, () => publish(body)));
    await nats.closed();
    await publish(body);
  });
});

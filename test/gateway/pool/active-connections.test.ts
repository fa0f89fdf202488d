import assert from "node:assert/strict";
import { once } from "node:events";
import { type IncomingMessage, request, type ServerResponse } from "node:http";
import { HttpServer } from "../../../src/gateway/http-server.ts";
import { listen, type Listener } from "../../../src/gateway/listener.ts";
import { ActiveConnections } from "../../../src/gateway/pool/active-connections.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { silentLogger } from "../../../src/lib/logger.ts";

describe("the active connections of a gateway process", () => {
  let http: HttpServer;
  let listener: Listener;
  let active: ActiveConnections;

  beforeEach(async () => {
    const { gateway } = loadConfig({ file: undefined, environment: {}, flags: {} });
    http = new HttpServer({ ...gateway, shutdownTimeoutMs: 0 }, undefined, silentLogger);
    active = new ActiveConnections();
    active.watch(http.server.on("request", () => undefined));
    const address = { host: "127.0.0.1", port: 0, portFlag: "" };
    listener = await listen(address, (socket) => http.accept(socket));
  });

  afterEach(() => {
    listener.close();
    return http.close();
  });

  async function begin(body?: string) {
    const sent = request(`http://127.0.0.1:${listener.port}`, { method: "PUT" }).end(body);
    const [received, response] = (await once(http.server, "request")) as [
      IncomingMessage,
      ServerResponse,
    ];
    const answer = async () => {
      response.end();
      const [answered] = (await once(sent, "response")) as [IncomingMessage];
      await once(answered.resume(), "end");
      return answered.headers.connection;
    };
    return { received, answer };
  }

  it("include a long request, but not an idle connection", async () => {
    const countLater = () => {
      for (let sweeps = 0; sweeps < 3; sweeps++) active.sweep();
      return active.count;
    };
    const { answer } = await begin();
    assert.equal(countLater(), 1);
    assert.equal(await answer(), "keep-alive");
    assert.deepEqual([countLater(), http.connectionCount], [0, 1]);
  });

  it("are shed only once the request's body has been read", async () => {
    active.max = 0;
    assert.equal(await (await begin()).answer(), "close");
    assert.equal(await (await begin("refused")).answer(), "keep-alive");
    const { received, answer } = await begin("stored");
    await once(received.resume(), "end");
    assert.equal(await answer(), "close");
  });

  it("are known to Node, which enforces the timeouts", async () => {
    const { received, answer } = await begin();
    await answer();
    http.server.closeIdleConnections();
    assert.equal(received.socket.destroyed, true);
  });
});

/**
 * A forward proxy that demands a password, and takes every host for 127.0.0.1. Only it can reach a
 * server by a name below `.invalid`.
 */
import { once } from "node:events";
import { createServer, type IncomingMessage, request } from "node:http";
import { type AddressInfo, connect, type Socket } from "node:net";
import { pipeline } from "node:stream";

export interface ForwardProxy {
  /** The target of each request: a URL, or HOST:PORT for a tunnel. */
  targets: string[];
  connections: Socket[];
  /** The status with which it refuses every request. With "silent", it never opens a tunnel. */
  refusal?: number | "silent" | undefined;
}

/** Runs a proxy for this suite. Each test gets its own `process.env`, which names the proxy. */
export function useForwardProxy(): ForwardProxy {
  const proxy: ForwardProxy = { targets: [], connections: [] };
  const environment = process.env;
  const refusalOf = ({ url, headers }: IncomingMessage) => {
    proxy.targets.push(url!);
    return headers["proxy-authorization"] === `Basic ${btoa("weir:hush@/")}` ? proxy.refusal : 407;
  };
  const server = createServer((from, to) => {
    const [, port, path] = /^http:\/\/[^/]+:(\d+)(.*)/.exec(from.url!) ?? [];
    const refusal = refusalOf(from);
    if (typeof refusal === "number" || path === undefined) {
      to.writeHead(Number(refusal ?? 400), {
        "proxy-status": "p; error=http_request_denied",
      }).end();
      return;
    }
    const { headers } = from;
    delete headers["proxy-authorization"];
    const onward = request({ host: "127.0.0.1", port, path, method: from.method, headers });
    onward.on("response", (answer) =>
      answer.pipe(to.writeHead(answer.statusCode!, answer.headers)),
    );
    from.pipe(onward.on("error", () => to.destroy()));
  });
  server.keepAliveTimeout = 120_000;
  server.on("connection", (socket) => proxy.connections.push(socket.on("error", () => {})));
  server.on("connect", (from, client) => {
    const refusal = refusalOf(from);
    if (refusal === "silent") return;
    client.write(`HTTP/1.1 ${refusal ?? 200} -\r\n\r\n`);
    if (refusal !== undefined) return;
    pipeline(client, connect(Number(from.url!.split(":").at(-1)), "127.0.0.1"), client, () => {});
  });
  before(() => once(server.listen(0, "127.0.0.1"), "listening"));
  beforeEach(() => {
    const url = `http://weir:hush%40%2F@127.0.0.1:${(server.address() as AddressInfo).port}`;
    process.env = { PATH: environment["PATH"], HTTPS_PROXY: url, HTTP_PROXY: url };
    Object.assign(proxy, { targets: [], connections: [], refusal: undefined });
  });
  afterEach(() => {
    process.env = environment;
    for (const socket of proxy.connections) socket.destroy();
  });
  after(() => void server.close());
  return proxy;
}

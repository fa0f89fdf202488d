/**
 * An HTTP proxy for S3 that records requests and can hold each request and response. It forwards
 * the Host header unchanged, so signatures stay valid.
 */
import { once } from "node:events";
import {
  type ClientRequest,
  createServer,
  type IncomingHttpHeaders,
  type IncomingMessage,
  request,
  type Server,
  type ServerResponse,
} from "node:http";
import { createServer as createSecureServer, type ServerOptions } from "node:https";
import type { AddressInfo, Socket } from "node:net";
import { buffer } from "node:stream/consumers";

export interface TappedRequest {
  readonly method: string;
  /** `/bucket/key`, decoded. */
  readonly path: string;
  readonly query: string;
  /** The source of a copy request: `bucket/key`, decoded. */
  readonly copiedFrom: string | undefined;
  readonly headers: IncomingHttpHeaders;
}

/** An injected response that replaces the server's. */
export interface TappedAnswer {
  readonly status: number;
  readonly headers?: Readonly<Record<string, string>>;
  /** The S3 error code. Further XML elements may accompany it. */
  readonly code: string;
  readonly more?: string;
  /** The XML root element. Default: `Error`. */
  readonly root?: string;
  /** Replaces the XML document. */
  readonly body?: string;
}

/** Changes to a request that is forwarded, and to its response. */
export interface Detour {
  /** Replaces the path and the query. */
  readonly url?: string;
  readonly headers?: IncomingHttpHeaders;
  readonly relay?: (answer: IncomingMessage, to: ServerResponse) => Promise<void>;
}

/** S3's throttling response. */
export const slowDown: TappedAnswer = { status: 503, code: "SlowDown" };

export class S3Tap {
  readonly #server: Server;
  readonly #scheme: "http" | "https";
  readonly #sockets: Socket[] = [];
  readonly requests: TappedRequest[] = [];
  /** Runs before forwarding. Return false to drop the connection, or a response to inject. */
  beforeCall: (request: TappedRequest) => Promise<boolean | TappedAnswer> = () =>
    Promise.resolve(true);
  /** Runs before the response is relayed. If it rejects, the response is dropped. */
  afterCall: (request: TappedRequest) => Promise<void> = () => Promise.resolve();
  /** Observes each request that reaches the server, whatever the two hooks above are set to. */
  onForward:
    | ((request: TappedRequest, body: IncomingMessage, onward: ClientRequest) => void)
    | undefined;
  /** Decides on each request that `beforeCall` lets pass. See hostile-store.ts. */
  misbehave:
    | ((request: TappedRequest, from: IncomingMessage) => Promise<TappedAnswer | Detour>)
    | undefined;
  /** If set, every object appears to have this etag. */
  etag: string | undefined;

  private constructor(server: Server, scheme: "http" | "https") {
    this.#server = server;
    this.#scheme = scheme;
  }

  /** Listens on a free port of `address`, by TLS if there is a certificate. */
  static async start(target: string, tls?: ServerOptions, address = "127.0.0.1"): Promise<S3Tap> {
    const server = tls === undefined ? createServer() : createSecureServer(tls);
    const tap = new S3Tap(server, tls === undefined ? "http" : "https");
    server.on("connection", (socket: Socket) => tap.#sockets.push(socket));
    server.on("request", (from: IncomingMessage, to) => {
      const { method = "GET", url = "/", headers } = from;
      const parsed = new URL(url, target);
      const copied = headers["x-amz-copy-source"];
      const sentRequest: TappedRequest = {
        method,
        path: decodeURIComponent(parsed.pathname),
        query: parsed.search,
        copiedFrom: typeof copied === "string" ? decodeURIComponent(copied) : undefined,
        headers,
      };
      const fail = () => to.destroy();
      const pass = async () => {
        tap.requests.push(sentRequest);
        const passes = await tap.beforeCall(sentRequest);
        if (passes === false || from.destroyed) {
          fail();
          return;
        }
        const plan = passes === true ? ((await tap.misbehave?.(sentRequest, from)) ?? {}) : passes;
        if ("status" in plan) {
          const { status, code, more = "", root = "Error" } = plan;
          // Drain the request, or a client that is still sending would see only a closed
          // connection.
          from.resume();
          if (!from.complete) await once(from, "end");
          to.writeHead(status, { "content-type": "application/xml", ...plan.headers });
          const { body = `<${root}><Code>${code}</Code>${more}</${root}>` } = plan;
          to.end(method === "HEAD" ? "" : body);
          return;
        }
        const { hostname, port } = new URL(target);
        const sent = { path: plan.url ?? url, headers: plan.headers ?? headers };
        const onward = request({ hostname, port, method, ...sent });
        onward.on("error", fail);
        from.on("error", fail);
        to.on("close", () => onward.destroy());
        tap.onForward?.(sentRequest, from, onward);
        from.pipe(onward);
        const [answer] = (await once(onward, "response")) as [IncomingMessage];
        await tap.afterCall(sentRequest);
        answer.on("error", fail);
        if (plan.relay !== undefined) {
          await plan.relay(answer, to);
          return;
        }
        if (tap.etag !== undefined) {
          await answerAlike(answer, to, tap.etag);
          return;
        }
        to.writeHead(answer.statusCode ?? 502, answer.headers);
        answer.pipe(to);
      };
      pass().catch(fail);
    });
    // Handle `Expect: 100-continue` here, because the server's interim response is not relayed.
    server.on("checkContinue", (from: IncomingMessage, to) => {
      to.writeContinue();
      server.emit("request", from, to);
    });
    server.listen(0, address);
    await once(server, "listening");
    return tap;
  }

  get endpoint(): string {
    const { address, port } = this.#server.address() as AddressInfo;
    return `${this.#scheme}://${address}:${port}`;
  }

  /** Bytes received from and sent to clients so far, including headers. */
  get transferredBytes(): number {
    return this.#sockets.reduce((sum, each) => sum + each.bytesRead + each.bytesWritten, 0);
  }

  /** Returns and clears the mutating requests, as `METHOD path` or `COPY path`. */
  takeChanges(): string[] {
    const taken = this.requests.splice(0).filter(isChange);
    return taken.map(({ method, path, copiedFrom }) =>
      copiedFrom === undefined ? `${method} ${path}` : `COPY ${path}`,
    );
  }

  async close(): Promise<void> {
    this.#server.closeAllConnections();
    this.#server.close();
    await once(this.#server, "close");
  }
}

/** Relays a response with its etag replaced. */
function answerAlike(answer: IncomingMessage, to: ServerResponse, etag: string): Promise<void> {
  if (answer.headers.etag !== undefined) answer.headers.etag = `"${etag}"`;
  const isListing = answer.headers["content-type"]?.includes("xml") === true;
  const replace = (xml: Buffer) =>
    Buffer.from(xml.toString().replaceAll(/<ETag>.*?<\/ETag>/g, `<ETag>${etag}</ETag>`));
  return relayRewritten(answer, to, (body) => (isListing ? replace(body) : body));
}

/** Relays a response with another body. */
export async function relayRewritten(
  answer: IncomingMessage,
  to: ServerResponse,
  rewrite: (body: Buffer) => Buffer,
): Promise<void> {
  const body = rewrite(await buffer(answer));
  const headers = { ...answer.headers };
  delete headers["transfer-encoding"];
  if (body.length > 0) headers["content-length"] = String(body.length);
  to.writeHead(answer.statusCode ?? 502, headers).end(body);
}

export function isChange({ method }: TappedRequest): boolean {
  return method !== "GET" && method !== "HEAD";
}

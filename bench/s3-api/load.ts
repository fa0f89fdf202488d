/**
 * A load generator for S3 servers. The AWS SDK builds and signs each request in advance, and plain
 * sockets send it. The SDK needs more CPU per request than a server, and would be measured instead.
 */
import { connect, type Socket } from "node:net";
import { Readable } from "node:stream";
import { connect as connectTls } from "node:tls";
import { S3Client } from "@aws-sdk/client-s3";

export interface S3Server {
  readonly endpoint: string;
  /** The authority of an HTTPS endpoint, in PEM. */
  readonly ca?: Buffer;
  readonly credentials: { readonly accessKeyId: string; readonly secretAccessKey: string };
}

export interface SignedRequest {
  readonly method: string;
  /** Includes the query. */
  readonly path: string;
  readonly headers: Record<string, string>;
  readonly body?: Buffer | string | undefined;
}

/** Returns a function that runs one SDK call and returns its request instead of sending it. */
export function signerFor(server: S3Server) {
  let signed: SignedRequest;
  const handle = async (request: SignedRequest & { query: Record<string, string> }) => {
    const query = new URLSearchParams(request.query).toString();
    signed = { ...request, path: `${request.path}?${query}` };
    return { response: { statusCode: 200, headers: {}, body: Readable.from([]) } };
  };
  const sdk = new S3Client({
    ...server,
    region: "us-east-1",
    forcePathStyle: true,
    expectContinueHeader: false,
    requestHandler: { handle },
  });
  return (call: (sdk: S3Client) => Promise<unknown>) => call(sdk).then(() => signed);
}

/** Sends the requests over `streams` connections. Returns the total size of the response bodies. */
export async function sendAll(
  { endpoint, ca }: S3Server,
  requests: readonly SignedRequest[],
  streams: number,
): Promise<number> {
  const queue = requests.values();
  const stream = async () => {
    const connection = new Connection(new URL(endpoint), ca);
    let bytes = 0;
    try {
      for (const request of queue) bytes += await connection.send(request);
    } finally {
      connection.close();
    }
    return bytes;
  };
  const totals = await Promise.all(Array.from({ length: streams }, stream));
  return totals.reduce((sum, bytes) => sum + bytes);
}

/** All connections receive into this buffer, and discard the bodies. */
const buffer = Buffer.alloc(1024 * 1024);

/** Reconnects after a response with `Connection: close`, as every HTTP client does. */
export class Connection {
  readonly #url: URL;
  readonly #ca: Buffer | undefined;
  #socket: Socket | undefined;
  #receive?: (bytes: Buffer) => void;
  #fail?: (error: Error) => void;

  constructor(url: URL, ca?: Buffer) {
    this.#url = url;
    this.#ca = ca;
  }

  #connect({ hostname: host, port }: URL, ca?: Buffer): Socket {
    const callback = (count: number) => {
      this.#receive?.(buffer.subarray(0, count));
      return true;
    };
    const options = { host, port: Number(port), noDelay: true, onread: { buffer, callback } };
    const socket = ca === undefined ? connect(options) : connectTls({ ...options, ca });
    return socket
      .on("error", (error: Error) => this.#fail?.(error))
      .on("close", () => {
        if (socket === (this.#socket ?? socket))
          this.#fail?.(new Error("The server closed the connection"));
      });
  }

  /** Returns the size of the response's body. Fails unless the status is 200 or 206. */
  send({ method, path, headers, body }: SignedRequest): Promise<number> {
    const lines = Object.entries(headers).map(([name, value]) => `${name}: ${value}\r\n`);
    this.#socket ??= this.#connect(this.#url, this.#ca);
    this.#socket.write(`${method} ${path} HTTP/1.1\r\n${lines.join("")}\r\n`);
    if (body !== undefined) this.#socket.write(body);
    return new Promise((resolve, reject) => {
      let head = "";
      let received = 0;
      this.#fail = reject;
      this.#receive = (bytes) => {
        received += bytes.length;
        if (!head.includes("\r\n\r\n")) head += bytes.toString("latin1", 0, 2048);
        const end = head.indexOf("\r\n\r\n");
        if (end < 0) return;
        const size = Number(/^content-length: (\d+)/im.exec(head)?.[1]);
        if (!/^HTTP\/1\.1 20[06]/.test(head) || Number.isNaN(size)) reject(new Error(head));
        else if (received === end + 4 + size) {
          if (/^connection: close/im.test(head.slice(0, end))) this.close();
          resolve(size);
        }
      };
    });
  }

  close(): void {
    this.#socket?.destroy();
    this.#socket = undefined;
  }
}

/** A web server of a local directory, on loopback, as nginx serves one with `autoindex on`. */
import { once } from "node:events";
import { createReadStream } from "node:fs";
import { readdir, stat } from "node:fs/promises";
import { createServer, type IncomingMessage, type Server, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";

export interface StaticServer {
  /** Ends with "/". */
  readonly url: string;
  /** Called for each request. Returns true if it has sent the response itself. */
  before: (from: IncomingMessage, to: ServerResponse) => boolean;
  close(): Promise<void>;
}

export async function serveDirectory(directory: string): Promise<StaticServer> {
  const served: { before: StaticServer["before"] } = { before: () => false };
  const server = createServer((from, to) => {
    if (served.before(from, to)) return;
    answer(directory, from, to).catch((thrown: unknown) => {
      const { code } = thrown as NodeJS.ErrnoException;
      to.writeHead(code === "ENOENT" || code === "ENOTDIR" ? 404 : 500).end();
    });
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  const url = `http://127.0.0.1:${String((server.address() as AddressInfo).port)}/`;
  return Object.assign(served, { url, close: () => close(server) });
}

async function close(server: Server): Promise<void> {
  server.closeAllConnections();
  server.close();
  await once(server, "close");
}

async function answer(root: string, from: IncomingMessage, to: ServerResponse): Promise<void> {
  const path = bytesOf(from.url!.replace(/\?.*/, ""));
  const place = Buffer.from(`${Buffer.from(root).toString("latin1")}${path}`, "latin1");
  const found = await stat(place, { bigint: true });
  if (found.isDirectory()) {
    if (!path.endsWith("/")) to.writeHead(301, { location: `${from.url!}/` }).end();
    else to.setHeader("content-type", "text/html").end(await page(place));
    return;
  }
  if (path.endsWith("/")) throw Object.assign(new Error("It is a file"), { code: "ENOTDIR" });
  const size = Number(found.size);
  to.setHeader("last-modified", found.mtime.toUTCString());
  to.setHeader("etag", `"${found.mtimeNs.toString(16)}.${found.ino.toString(16)}"`);
  const range = /^bytes=(\d+)-(\d+)$/.exec(from.headers.range ?? "");
  if (range !== null && Number(range[1]) >= size) {
    to.writeHead(416, { "content-range": `bytes */${String(size)}` }).end();
    return;
  }
  const start = Number(range?.[1] ?? 0);
  const end = Math.min(Number(range?.[2] ?? Infinity), size - 1);
  if (range !== null) to.setHeader("content-range", `bytes ${start}-${end}/${size}`);
  to.writeHead(range === null ? 200 : 206, { "content-length": end - start + 1 });
  if (from.method === "HEAD" || size === 0) to.end();
  else createReadStream(place, { start, end }).pipe(to);
}

async function page(directory: Buffer): Promise<Buffer> {
  const entries = await readdir(directory, { withFileTypes: true, encoding: "buffer" });
  const links = entries.map((entry) => {
    const name = (entry.name as unknown as Buffer).toString("latin1");
    const slash = entry.isDirectory() ? "/" : "";
    const escaped = name.replace(
      /[^A-Za-z0-9._~-]/g,
      (byte) => `%${byte.charCodeAt(0).toString(16).padStart(2, "0")}`,
    );
    return `<a href="${escaped}${slash}">name${slash}</a>  19-Dec-2026 19:24  13`;
  });
  const head = '<html>\n<head><title>Index of /</title></head>\n<body><pre><a href="../">../</a>\n';
  return Buffer.from(`${head}${links.join("\n")}\n</pre></body></html>`);
}

function bytesOf(escaped: string): string {
  return escaped.replace(/%([0-9a-f]{2})/gi, (_, hex: string) =>
    String.fromCharCode(Number.parseInt(hex, 16)),
  );
}

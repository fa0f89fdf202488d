import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { type Agent, createServer, get, type IncomingMessage } from "node:http";
import { createServer as createSecureServer, get as getSecurely } from "node:https";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { bulkAgent, secureBulkAgent } from "../../../src/ufs/http/bulk-agents.ts";

const bytes = randomBytes(20 * 1024 * 1024);
const pem = (name: string) => readFileSync(join(import.meta.dirname, "../../support/tls", name));

describe("bulk connections", () => {
  const keepAlive = true;

  for (const kind of ["http", "https"] as const) {
    it(`return buffers over ${kind} that later data does not overwrite [slow]`, async () => {
      const sockets = new Set<unknown>();
      const answer = (request: IncomingMessage, response: { end(body: Uint8Array): void }) => {
        sockets.add(request.socket);
        response.end(bytes);
      };
      const server =
        kind === "http"
          ? createServer(answer)
          : createSecureServer({ cert: pem("local.pem"), key: pem("local-key.pem") }, answer);
      await once(server.listen(0, "127.0.0.1"), "listening");
      const { port } = server.address() as AddressInfo;
      const agent: Agent =
        kind === "http"
          ? bulkAgent({ keepAlive })
          : secureBulkAgent({ keepAlive, rejectUnauthorized: false });
      try {
        for (let round = 0; round < 3; round++) {
          const request = (kind === "http" ? get : getSecurely)({ host: "127.0.0.1", port, agent });
          const [response] = (await once(request, "response")) as [IncomingMessage];
          const chunks: Buffer[] = [];
          for await (const chunk of response) chunks.push(chunk as Buffer);
          assert.ok(Buffer.concat(chunks).equals(bytes), `round ${String(round)}`);
        }
        assert.equal(sockets.size, 1, "the connection is used again");
      } finally {
        agent.destroy();
        server.close();
      }
    });
  }
});

import assert from "node:assert/strict";
import { once } from "node:events";
import { get, type IncomingMessage } from "node:http";
import { connect } from "node:net";
import { ListBucketsCommand } from "@aws-sdk/client-s3";
import { eventually } from "../../support/eventually.ts";
import { assertS3Error, s3ClientOf, s3KeyOf } from "../../support/s3-api.ts";
import { configOfUser } from "../../support/users.ts";
import { useGatewayCluster } from "./gateway-cluster.ts";

describe("a gateway's limit on open requests", () => {
  const parts = useGatewayCluster({}, { WEIR_GATEWAY_MAX_REQUESTS_PER_USER: "1" });
  const tokenOf = async (uid: number) =>
    (await configOfUser(parts.cluster, { uid })).security.token!;
  const whoami = (token: string) => parts.gateway.fetch("/api/v1/whoami", { token });

  // A file that is too large for the socket buffers keeps a download open.
  before(() => parts.admin.writeFile("/large", new Uint8Array(2 ** 25), { mode: 0o644 }));

  it("pushes back on one user, whichever token or key is used, until a request ends", async () => {
    const { cluster, gateway } = parts;
    const [first, second, other] = [
      await tokenOf(15_001),
      await tokenOf(15_001),
      await tokenOf(15_002),
    ];
    const s3 = s3ClientOf(gateway, await s3KeyOf(cluster, { uid: 15_001 }));
    const headers = { authorization: `Bearer ${first}` };
    const download = get(`${gateway.url}/api/v1/files/content?path=/large`, { headers });
    const [response] = (await once(download, "response")) as [IncomingMessage];
    try {
      assert.equal(response.statusCode, 200);
      const refused = await whoami(second);
      assert.deepEqual([refused.status, refused.headers.get("retry-after")], [429, "1"]);
      assert.equal(((await refused.json()) as { outcome: string }).outcome, "notApplied");
      await assertS3Error(s3.send(new ListBucketsCommand()), 503, "SlowDown");
      assert.equal((await whoami(other)).status, 200);
      const metrics = await (await gateway.fetch("/metrics")).text();
      assert.match(metrics, /^weir_refused_requests_total 2$/m);
    } finally {
      download.destroy();
      s3.destroy();
    }
    await eventually("the download to end", async () => {
      assert.equal((await whoami(second)).status, 200);
      return true;
    });
  });

  it("ends stalled batch reads with their connection, also a pipelined one", async () => {
    const tokens = [await tokenOf(15_003), await tokenOf(15_004)];
    const allGet = async (status: number) => {
      for (const token of tokens) assert.equal((await whoami(token)).status, status);
      return true;
    };
    await allGet(200);
    const { host, hostname, port } = new URL(parts.gateway.url);
    const body = JSON.stringify({ files: [{ path: "/large" }] });
    const requestOf = (token: string) =>
      `POST /api/v1/files/read HTTP/1.1\r\nhost: ${host}\r\nauthorization: Bearer ${token}\r\n` +
      `content-type: application/json\r\ncontent-length: ${body.length}\r\n\r\n${body}`;
    const socket = connect(Number(port), hostname);
    socket.write(tokens.map(requestOf).join(""));
    await once(socket, "readable");
    await allGet(429).finally(() => socket.destroy());
    await eventually("both reads to end", () => allGet(200));
  });
});

import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { once } from "node:events";
import { type ClientRequest, type IncomingMessage, request } from "node:http";
import { Readable } from "node:stream";
import { text } from "node:stream/consumers";
import { GetObjectCommand, ListBucketsCommand, PutObjectCommand } from "@aws-sdk/client-s3";
import { viewCluster } from "../../../../src/client/monitoring/cluster-view.ts";
import { checksumAlgorithms } from "../../../../src/lib/object-properties.ts";
import { eventually } from "../../../support/eventually.ts";
import { startGateway } from "../../../support/gateway.ts";
import { assertS3Error, s3ClientOf } from "../../../support/s3-api.ts";
import { useS3Cluster } from "./s3-cluster.ts";

const Bucket = "data";

/** Returns the status, followed by the error code or the body. */
async function outcomeOf(sent: ClientRequest): Promise<string> {
  const [response] = (await once(sent, "response")) as [IncomingMessage];
  const body = await text(response);
  sent.destroy();
  return `${response.statusCode} ${/<Code>(\w+)</.exec(body)?.[1] ?? body}`.trim();
}

describe("the S3 server", () => {
  const parts = useS3Cluster({ masters: 3 });
  before(() => parts.admin.mkdir(`/${Bucket}`));

  const put = (Key: string, Body: string) =>
    parts.s3.send(new PutObjectCommand({ Bucket, Key, Body }));
  const get = async (Key: string) =>
    (await parts.s3.send(new GetObjectCommand({ Bucket, Key }))).Body!.transformToString();

  /** Starts a request that the SDK has signed. */
  async function begin(method: string, path: string, extra = {}, { s3Url } = parts.gateway) {
    const { host, hostname, protocol } = new URL(s3Url);
    const given = { host, "x-amz-content-sha256": "UNSIGNED-PAYLOAD", ...extra };
    const signer = await parts.s3.config.signer();
    const { headers } = await signer.sign({ method, protocol, hostname, path, headers: given });
    return request(s3Url, { method, path, headers, agent: false });
  }

  /** Returns once the gateway is reading the body. */
  async function beginUpload(path: string, extra = {}) {
    const upload = await begin("PUT", path, { expect: "100-continue", ...extra });
    await once(upload, "continue");
    await new Promise((resolve) => upload.write("begin ", resolve));
    return upload;
  }

  it("accepts the SDK's streams with each trailing checksum", async () => {
    const pieces = ["a".repeat(70_001), "b".repeat(9000)];
    for (const ChecksumAlgorithm of checksumAlgorithms) {
      const Key = `${ChecksumAlgorithm} +%&=?*'é😀`;
      const stream = {
        Body: Readable.from(pieces.map((each) => Buffer.from(each))),
        ContentLength: 79_001,
      };
      await parts.s3.send(new PutObjectCommand({ Bucket, Key, ChecksumAlgorithm, ...stream }));
      assert.equal(await get(Key), pieces.join(""));
    }
  });

  it("refuses a wrong secret, an unknown key and an unsigned request", async () => {
    const list = (change: object) =>
      s3ClientOf(parts.gateway, { ...parts.key, ...change }).send(new ListBucketsCommand());
    await assertS3Error(list({ secretAccessKey: "wrong" }), 403, "SignatureDoesNotMatch");
    await assertS3Error(list({ accessKeyId: "unknown" }), 403, "InvalidAccessKeyId");
    assert.equal(await outcomeOf(request(parts.gateway.s3Url).end()), "403 AccessDenied");
  });

  it("serves virtual hosts, and counts requests by operation", async () => {
    await put("hosted", "content");
    const sent = await begin("GET", "/hosted", { host: "data.localhost" });
    assert.equal(await outcomeOf(sent.end()), "200 content");
    assert.match(await (await parts.gateway.fetch("/metrics")).text(), /route="s3:PutObject"/);
  });

  it("refuses an upload without asking for its body", async () => {
    const upload = await begin("PUT", "/missing/key", { expect: "100-continue" });
    upload.on("continue", () => upload.destroy(new Error("the gateway asked for the body")));
    assert.equal(await outcomeOf(upload), "404 NoSuchBucket");
  });

  it("keeps the old object after a corrupt, interrupted or stalled upload", async () => {
    await put("kept", "old");
    const corrupt = await beginUpload("/data/kept", { "content-md5": hash("md5", "", "base64") });
    assert.equal(await outcomeOf(corrupt.end()), "400 BadDigest");
    const interrupted = await beginUpload("/data/kept", { "content-length": "100" });
    await once(interrupted.destroy(), "error");
    const environment = { WEIR_GATEWAY_IDLE_TIMEOUT_MS: "1500" };
    const gateway = await startGateway(parts.cluster, { name: "impatient", environment });
    try {
      const stalled = await begin("PUT", "/data/kept", {}, gateway);
      stalled.write("begin");
      await once(stalled, "error");
    } finally {
      await gateway.process.stop();
    }
    assert.equal(await get("kept"), "old");
  });

  it("continues an upload through an election, and answers SlowDown without a quorum", async () => {
    const { masters, config } = parts.cluster;
    const killLeader = async () => {
      const leader = await eventually("a leader", async () => (await viewCluster(config)).leader);
      const master = masters.find(({ name }) => name === leader)!;
      await master.kill();
      return master;
    };
    const upload = await beginUpload("/data/failover");
    const first = await killLeader();
    assert.equal(await outcomeOf(upload.end("end")), "200");
    const second = await killLeader();
    await assertS3Error(get("failover"), 503, "SlowDown");
    await assertS3Error(put("failover", "refused"), 503, "SlowDown");
    for (const master of [first, second]) master.start();
    assert.equal(await eventually("the quorum", () => get("failover")), "begin end");
  });
});

describe("an insecure S3 server", () => {
  const parts = useS3Cluster({ overrides: { security: { insecure: true } } });

  it("needs no signature, but refuses other sites and rebound host names", async () => {
    await parts.admin.mkdir(`/${Bucket}`);
    const put = (headers: Record<string, string>) =>
      outcomeOf(request(`${parts.gateway.s3Url}/data/key`, { method: "PUT", headers }).end("x"));
    assert.equal(await put({}), "200");
    assert.equal(await put({ origin: "http://evil.example" }), "403 AccessDenied");
    assert.equal(await put({ host: "evil.example" }), "403 AccessDenied");
  });
});

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type IncomingMessage } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import * as sdk from "@aws-sdk/client-s3";
import { clientOf } from "../../../src/ufs/s3/client.ts";
import { QuickGet } from "../../../src/ufs/s3/quick-get.ts";

const key = "a (b)'s*!+&=%20?#;/c";

/** Returns the requests of a GET through the SDK and then one on the fast path. */
async function requestsWith(options: Record<string, string>, clockOffsetMs = 0) {
  const requests: IncomingMessage[] = [];
  const server = createServer((request, response) => {
    requests.push(request);
    response.setHeader("date", new Date(Date.now() + clockOffsetMs).toUTCString()).end("x");
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const endpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const client = await clientOf(sdk, { endpoint, ...options }, "s3://bucket");
  try {
    client.config.systemClockOffset = clockOffsetMs;
    const quick = new QuickGet(client);
    const { Body } = await client.send(new sdk.GetObjectCommand({ Bucket: "bucket", Key: key }));
    await Body!.transformToString();
    const found = await quick.get({ key, range: "bytes=0-0", ifMatch: undefined }, undefined);
    assert.equal(await text(found!.body), "x");
    assert.equal(requests[1]!.url, requests[0]!.url);
    return { client, fast: requests[1]! };
  } finally {
    client.destroy();
    server.close();
  }
}

describe("a GET on the fast path", () => {
  it("is signed as the SDK would sign it, with its correction for clock skew", async () => {
    const dayMs = 86_400_000;
    const options = { accessKey: "a", secretKey: "b", sessionToken: "c", region: "eu-west-3" };
    const { client, fast } = await requestsWith(options, 400 * dayMs);
    const headers = fast.headers as Record<string, string>;
    const date = headers["x-amz-date"]!.replace(/(..)(..)T(..)(..)/, "-$1-$2T$3:$4:");
    const signingDate = new Date(date);
    assert.equal(Math.round((signingDate.getTime() - Date.now()) / dayMs), 400);
    const { pathname: path, searchParams, protocol, hostname } = new URL(fast.url!, "http://host");
    const query = Object.fromEntries(searchParams);
    const request = { method: "GET", protocol, hostname, path, query, headers };
    const expected = await (await client.config.signer()).sign(request, { signingDate });
    assert.equal(headers["authorization"], expected.headers["authorization"]);
    assert.equal(headers["x-amz-security-token"], "c");
  });

  it("is not signed for anonymous access", async () => {
    const { fast } = await requestsWith({ anonymous: "true" });
    assert.equal(fast.headers.authorization, undefined);
  });
});

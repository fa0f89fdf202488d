/** Answers that the test servers cannot be made to give. */
import assert from "node:assert/strict";
import { isRefusal } from "../../src/lib/ufs-failures.ts";
import { statusError } from "../../src/ufs/errors.ts";
import { openUfs } from "../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../src/ufs/types.ts";
import { readWhole } from "../contract/ufs.ts";
import { S3Tap } from "../support/servers/s3-tap.ts";

describe("a 4xx status that asks for another attempt", () => {
  it("is no refusal", () => {
    const isRefused = (status: number) => isRefusal(statusError(status, "Cannot read"));
    assert.deepEqual([400, 408, 409, 421, 423, 425, 429, 499].filter(isRefused), [400]);
  });
});

describe("a 403 that is no denial", () => {
  let tap: S3Tap;
  let ufs: UnderFileSystem;
  const json = (status: number, body: object) => ({ status, code: "", body: JSON.stringify(body) });
  const open = async (uri: string, options = {}) => {
    ufs = await openUfs({ uri, options, readOnly: true });
  };
  beforeEach(async () => {
    tap = await S3Tap.start("http://127.0.0.1:1");
  });
  afterEach(() => Promise.all([ufs.close(), tap.close()]));

  it("is an outage or a rejection if HDFS reports an IOException", async () => {
    const FileStatus = { type: "FILE", length: 1, modificationTime: 0 };
    tap.beforeCall = async ({ query }) =>
      query.includes("GETFILESTATUS")
        ? json(200, { FileStatus })
        : json(403, { RemoteException: { exception: "IOException" } });
    await open(tap.endpoint.replace("http", "webhdfs"));
    await assert.rejects(readWhole(ufs, "f"), { code: "Unavailable" });
    await assert.rejects(ufs.list("", { limit: 1 }), { code: "UfsRejected" });
  });

  it("is an outage if an HDFS router cannot reach a namenode", async () => {
    tap.beforeCall = async () =>
      json(403, { RemoteException: { exception: "NoNamenodesAvailableException" } });
    await open(tap.endpoint.replace("http", "webhdfs"));
    await assert.rejects(ufs.list("", { limit: 1 }), { code: "Unavailable" });
  });

  it("is throttling if Google Cloud Storage reports a rate limit", async () => {
    tap.beforeCall = async () =>
      json(403, { error: { errors: [{ reason: "rateLimitExceeded" }] } });
    await open("gs://bucket", { endpoint: tap.endpoint, anonymous: "true" });
    await assert.rejects(ufs.list("", { limit: 1 }), { code: "Busy" });
  });

  it("is ignored if a web server refuses only HEAD", async () => {
    const headers = { "content-range": "bytes 0-0/7" };
    tap.beforeCall = async ({ method }) =>
      method === "HEAD" ? json(403, {}) : { status: 206, code: "", headers, body: "x" };
    await open(tap.endpoint);
    assert.equal((await ufs.stat("f"))?.size, 7);
  });
});

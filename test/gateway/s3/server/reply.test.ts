import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { S3Error, toS3Error } from "../../../../src/gateway/s3/errors.ts";
import { Responder } from "../../../../src/gateway/s3/server/reply.ts";
import { parseXml } from "../../../../src/gateway/s3/xml.ts";

/** Ends the work only after the client has received status 200. Returns the root element's name. */
async function rootAfter(event: "done" | "error"): Promise<string | undefined> {
  const work = new EventEmitter();
  const server = createServer((_request, response) => {
    const responder = new Responder(response);
    const xml = once(work, "done").then(() => ({ Result: {} }));
    responder.send({ xml }, 1).catch((error: unknown) => responder.fail(toS3Error(error)));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  try {
    const response = await fetch(`http://127.0.0.1:${(server.address() as AddressInfo).port}`);
    work.emit(event, new S3Error("SlowDown", "Cannot finish"));
    assert.equal(response.status, 200);
    const document = parseXml(Buffer.from(await response.text())) as object;
    return Object.keys(document).find((name) => name !== "#text");
  } finally {
    server.close().closeAllConnections();
  }
}

describe("a slow S3 reply", () => {
  it("ends with its result", async () => assert.equal(await rootAfter("done"), "Result"));
  it("ends with its error", async () => assert.equal(await rootAfter("error"), "Error"));
});

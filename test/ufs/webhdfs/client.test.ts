import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { HttpClient } from "../../../src/ufs/http/client.ts";
import { validateUri } from "../../../src/ufs/open.ts";
import { WebHdfs } from "../../../src/ufs/webhdfs/client.ts";

describe("A WebHDFS rename", () => {
  it("keeps the target if a gateway answers false because the source is missing", async () => {
    const methods: unknown[] = [];
    const missing = { RemoteException: { exception: "FileNotFoundException", message: "gone" } };
    const server = createServer(({ method }, response) => {
      methods.push(method);
      response.statusCode = method === "GET" ? 404 : 200;
      response.end(JSON.stringify(method === "GET" ? missing : { boolean: false }));
    }).listen(0, "127.0.0.1");
    await once(server, "listening");
    const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
    const hdfs = new WebHdfs(await HttpClient.create(undefined), origin, {});
    try {
      await assert.rejects(hdfs.rename("/a", "/b", "Cannot rename"), { code: "NotFound" });
      assert(!methods.includes("DELETE"));
    } finally {
      hdfs.close();
      server.close();
    }
  });
});

// HDFS checks tokens only with Kerberos, which the cluster of the suite `hdfs` does not use.
describe("A WebHDFS delegation token", () => {
  it("is sent instead of a user name, and does not appear in errors", async () => {
    const urls: unknown[] = [];
    const server = createServer(({ url }, response) => {
      urls.push(url);
      response.statusCode = 403;
      response.end(JSON.stringify({ RemoteException: { exception: "InvalidToken" } }));
    }).listen(0, "127.0.0.1");
    await once(server, "listening");
    const uri = `webhdfs://127.0.0.1:${(server.address() as AddressInfo).port}/d`;
    try {
      await assert.rejects(validateUri(uri, { delegation: "bad-token" }), {
        code: "PermissionDenied",
        message: /^(?!.*bad-token).*option.* "delegation"/,
      });
      assert.deepEqual(urls, ["/webhdfs/v1/d?op=GETFILESTATUS&delegation=bad-token"]);
    } finally {
      server.close();
    }
  });
});

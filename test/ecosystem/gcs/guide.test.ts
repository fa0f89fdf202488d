import assert from "node:assert/strict";
import { startFakeGcs } from "../../support/servers/fake-gcs.ts";
import { S3Tap } from "../../support/servers/s3-tap.ts";
import { withReader } from "../manual/reader.ts";

describe("The guide to Google Cloud Storage [needs: fuse]", function () {
  this.timeout(600_000);

  it("mounts a bucket with a key", async () => {
    await using servers = new AsyncDisposableStack();
    const gcs = servers.adopt(await startFakeGcs(), (server) => server.close());
    const bucket = await gcs.createBucket("lake");
    await bucket.file("tables/a").save("stored", { resumable: false });
    await withReader(async (reader) => {
      // A key is used only with TLS. That of the certificate serves as the account's too.
      const key = await reader.run(`
        openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=gcs -addext subjectAltName=IP:127.0.0.1 \\
          -keyout key -out cert
        cat key`);
      const tap = await S3Tap.start(gcs.options.endpoint, {
        key,
        cert: await reader.run("cat cert"),
      });
      servers.defer(() => tap.close());
      const account = { client_email: "weir@test.invalid", private_key: key, private_key_id: "1" };
      reader.write("key.json", JSON.stringify({ type: "service_account", ...account }));
      const options = `--option endpoint=${tap.endpoint} --option caFile=$PWD/cert`;
      reader.standIns.set("gs://lake/tables", `gs://lake/tables ${options}`);
      await reader.follow("guides/mounts.md", "Google Cloud Storage");
      assert.equal(await reader.run("cat mnt/lake/a"), "stored");
    });
  });
});

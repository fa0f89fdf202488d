/** Follows docs/guides/trino.md with real Trino, and two buckets on a real S3 server. */
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { CreateBucketCommand, S3Client } from "@aws-sdk/client-s3";
import { startGateway } from "../../support/gateway.ts";
import { withCluster } from "../../support/local-cluster.ts";
import { type S3Server, s3Server } from "../../support/servers/s3-server.ts";
import { S3Tap } from "../../support/servers/s3-tap.ts";
import { withTempDir } from "../../support/temp-dir.ts";
import { GuideShell } from "../guide-shell.ts";
import { startTrino } from "./trino-server.ts";

describe("Trino [needs: maven] [needs: s3]", function () {
  this.timeout(840_000);
  const buckets = { CRM_BUCKET: `crm-${randomUUID()}`, SALES_BUCKET: `sales-${randomUUID()}` };
  let store: S3Server;
  let tap: S3Tap;

  before(async () => {
    store = await s3Server();
    tap = await S3Tap.start(store.endpoint);
    const s3 = new S3Client({
      endpoint: store.endpoint,
      region: "us-east-1",
      forcePathStyle: true,
      credentials: { accessKeyId: store.accessKey, secretAccessKey: store.secretKey },
    });
    for (const Bucket of Object.values(buckets)) await s3.send(new CreateBucketCommand({ Bucket }));
    s3.destroy();
  });
  after(() => tap.close());

  it("joins tables in two mounted buckets, and downloads no object for a second run", () =>
    withTrino(async (shell) => {
      await shell.follow("Create tables");
      // After mounting again, Weir knows only the objects that reached the buckets.
      await shell.run("weir fs unmount /sales; weir fs unmount /crm");
      await shell.follow("Mount the buckets");

      assert.deepEqual(await bucketsReadByJoin(shell), Object.values(buckets));
      assert.deepEqual(await bucketsReadByJoin(shell), []);
    }));

  /** Runs the guide's query, and returns the buckets that got a GET for an object, sorted. */
  async function bucketsReadByJoin(shell: GuideShell): Promise<string[]> {
    tap.requests.length = 0;
    await shell.follow("Join them");
    const gets = tap.requests.filter(({ method }) => method === "GET");
    return [...new Set(gets.flatMap(({ path }) => /^\/([^/]+)\/./.exec(path)?.[1] ?? []))].sort();
  }

  function withTrino(use: (shell: GuideShell) => Promise<void>): Promise<void> {
    return withTempDir((directory) =>
      withCluster({ directory, masters: 1 }, async (cluster) => {
        const gateway = await startGateway(cluster);
        try {
          const shell = new GuideShell("trino.md", cluster, {
            ...buckets,
            STORE_URL: tap.endpoint,
            STORE_ACCESS_KEY: store.accessKey,
            STORE_SECRET_KEY: store.secretKey,
          });
          await shell.follow("Mount the buckets");
          await shell.follow("Add a catalog");
          const trino = await startTrino(shell);
          await use(shell).finally(() => trino.kill());
        } finally {
          await gateway.stop();
        }
      }),
    );
  }
});

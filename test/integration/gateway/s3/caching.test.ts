/** Query engines read a few bytes of each large object, and expect a cache hit the next time. */
import assert from "node:assert/strict";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { GetObjectCommand } from "@aws-sdk/client-s3";
import { pageBytes } from "../../../../src/blocks/pages.ts";
import { eventually } from "../../../support/eventually.ts";
import { useS3Cluster } from "./s3-cluster.ts";

describe("caching through the S3 API", () => {
  const parts = useS3Cluster({ masters: 1, workers: 1 });

  it("caches the page of one small ranged read", async () => {
    const { cluster, admin, s3 } = parts;
    const ufs = join(cluster.directory, "tables");
    await mkdir(ufs);
    await writeFile(join(ufs, "wide"), Buffer.alloc(20 * 2 ** 20, "PAR1"));
    await admin.mounts.add("/tables", `file://${ufs}`);

    const footer = new GetObjectCommand({ Bucket: "tables", Key: "wide", Range: "bytes=-4" });
    assert.equal(await (await s3.send(footer)).Body?.transformToString(), "PAR1");
    await eventually("the page to be cached", async () => {
      const { segments } = await admin.replicas.locations("/tables/wide");
      return segments.at(-1)!.partial?.[0]?.bytes === pageBytes;
    });
  });
});

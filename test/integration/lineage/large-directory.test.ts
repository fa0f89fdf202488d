/** Jobs whose files fit neither in one message nor in a worker's tiers. */
import assert from "node:assert/strict";
import { readdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { withCluster } from "../../support/local-cluster.ts";
import { shellJob } from "../../support/shell-job.ts";
import { withTempDir } from "../../support/temp-dir.ts";

const MiB = 1024 * 1024;
const quotaBytes = { MEM: 8 * MiB, SSD: 16 * MiB };
/** 300 files of 100,000 bytes. */
const source = "seq 100000000 102999999";
const split = shellJob(`${source} | split -d -a 3 -b 100000 - "$WEIR_OUT_0/"`, {
  captureStdout: false,
});
const compare = shellJob(
  `[ "$(cat "$WEIR_IN_0"/* | cksum)" = "$(${source} | cksum)" ] && echo same`,
);

describe("A directory output that is larger than the tiers", function () {
  this.timeout(120_000);

  it("is published, read by another job and persisted", () =>
    withTempDir((directory) =>
      withCluster({ directory, masters: 1, workers: 1, quotaBytes }, async ({ config }) => {
        const client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
        try {
          await client.lineages.record({ inputs: [], outputs: ["/parts/"], job: split });
          await client.lineages.record({ inputs: ["/parts"], outputs: ["/result"], job: compare });
          assert.equal(await text(client.readFile("/result")), "same\n");
          const last = await eventually("the last part to reach the UFS", () =>
            readFile(join(directory, "root/parts/299"), "utf8"),
          );
          assert.ok(last.endsWith("102999999\n"));
          assert.ok(!(await readdir(join(directory, "root"))).includes("299"));
        } finally {
          await client.close();
        }
      }),
    ));
});

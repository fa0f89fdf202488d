import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { WeirClient } from "../../../src/client/client.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { callsIn, scrape } from "../../support/rpc-counts.ts";
import { cacheFiles } from "../support/cached-files.ts";

const windowMs = 30_000;

describe("An idle cluster with 100,000 cached files and a pin [slow]", function () {
  this.timeout(1_800_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-idle-"));
    cluster = await LocalCluster.start({ directory });
    client = await WeirClient.connect({ config: cluster.config, logger, name: "test" });
    await cacheFiles(client, directory, { count: 100_000, pinnedCount: 10_000 });
  });

  after(async () => {
    await client?.close();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  /** Returns the masters' calls about files, including the results of lookups, and their CPU time. */
  async function totals() {
    const sum = { calls: 0, cpuSeconds: 0 };
    for (const each of await Promise.all(cluster.masters.map(scrape))) {
      const calls = callsIn(each);
      for (const name of ["pinned", "checkCached", "taskResults"])
        sum.calls += calls.get(name) ?? 0;
      sum.cpuSeconds += Number(
        /process_cpu_seconds_total\S* (\S+)$/m.exec(each.text.replace(/^#.*/gm, ""))?.[1],
      );
    }
    return sum;
  }

  it("asks the masters about no file", async () => {
    // The first windows include the work that follows the pin.
    let calls = Infinity;
    for (let run = 0; run < 4 && calls > 0; run++) {
      const before = await totals();
      await sleep(windowMs);
      const after = await totals();
      calls = after.calls - before.calls;
      const percent = (100_000 * (after.cpuSeconds - before.cpuSeconds)) / windowMs;
      console.log(`      ${calls} calls; the masters use ${percent.toFixed(1)} % of a core`);
    }
    assert.equal(calls, 0);
  });
});

/** Kills `weir start` while it converts a cluster that the oldest release has filled. */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { seededRandom } from "../../src/lib/clock.ts";
import { storedPositionOf } from "../../src/master/metastore/stored-format.ts";
import type { Home } from "../compat/conversion/home.ts";
import { releasedBuild } from "../support/released-builds.ts";
import { withOldCluster } from "./old-cluster.ts";

/** Starts this build, and kills it and its children `delayMs` after it has begun to convert. */
async function killWhileConverting(home: Home, delayMs: number): Promise<void> {
  const args = home.argsOf("start --ports auto --no-gateway --no-fuse");
  const child = spawn(process.execPath, args, { cwd: home.path, detached: true });
  const exited = once(child, "exit");
  await Promise.race([once(child.stdout, "data"), once(child.stderr, "data"), exited]);
  await sleep(delayMs);
  process.kill(-child.pid!, "SIGKILL");
  await exited;
}

describe("a conversion that is killed at random points [needs: fuse] [needs: s3] [needs: root]", function () {
  this.timeout(600_000);
  const seed = Number(process.env["WEIR_PROPERTY_SEED"] ?? 1);

  it("leaves a cluster that the old build can start, or that this one can finish", () =>
    withOldCluster(15, async (home) => {
      const random = seededRandom(seed);
      const formatsOf = async () =>
        (await Promise.all(home.masters.map((each) => storedPositionOf(each, 15)))).map(
          ({ format }) => format,
        );
      await killWhileConverting(home, 0);
      if ((await formatsOf()).every((format) => format === 15)) {
        const old = Object.assign(Object.create(home) as Home, { build: await releasedBuild(15) });
        await old.start();
        assert.match(await old.weir("fs cat /kept/small"), /small/);
        await old.stop();
      }
      // Each round gets a little further, until the last master has switched.
      for (let round = 1; (await formatsOf()).includes(15); round++)
        await killWhileConverting(home, random.below(20 * round));
    }));
});

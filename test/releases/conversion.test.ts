/**
 * Starts each released build, fills it and stops it. This build must then show the same, and finish
 * the old one's work. Unlike the committed samples, these clusters keep their UFS and certificates.
 */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import * as fs from "node:fs/promises";
import { setTimeout as sleep } from "node:timers/promises";
import { seededRandom } from "../../src/lib/clock.ts";
import { storedPositionOf } from "../../src/master/stored-format.ts";
import { type Home, thisBuild, withHome } from "../compat/conversion/home.ts";
import {
  asReader,
  assertCarriesOn,
  assertShows,
  fillAndStop,
  large,
  type Observed,
  prepare,
  restore,
} from "../compat/conversion/scenario.ts";
import { eventually } from "../support/eventually.ts";
import { type ReleasedFormat, releasedBuild } from "../support/released-builds.ts";
import { s3Server } from "../support/servers/s3-server.ts";
import { instant, newBucket, type TestBucket } from "../versions/versioned-bucket.ts";

const edited = Buffer.concat([large.subarray(0, 1000), Buffer.from("EDIT"), large.subarray(1004)]);

/** Adds changes of existing objects, a tagged run, a bucket, and a view of its past. */
async function fillMore(home: Home, bucket: TestBucket, format: ReleasedFormat): Promise<void> {
  {
    await using file = await fs.open(home.at("mnt/refusing/edited"), "r+");
    await file.write("EDIT", 1000);
  }
  await fs.rm(home.at("mnt/refusing/removed"));
  await fs.rename(home.at("mnt/refusing/renamed"), home.at("mnt/refusing/moved"));
  const hasFailed = async () => (await home.json<unknown[]>("writeback ls --failed")).length === 4;
  await eventually("four failed operations", hasFailed, 180_000, 1000);

  await fs.writeFile(home.at("mnt/stored/input"), "first\n");
  await home.weir("run --name copy --in /stored/input --out /stored/copy -- cp {in} {out}");
  await home.weir("lineage tag copy first");
  await fs.writeFile(home.at("mnt/stored/input"), "second\n");
  await home.weir("repro");

  const lines = Object.entries(bucket.options).map(([key, value]) => `${key}=${value}\n`);
  await fs.writeFile(home.at("bucket.options"), lines.join(""), { mode: 0o600 });
  const flags = ["--option-file", "bucket.options"];
  for (const key of ["foreign", "foreign-edited"]) await bucket.put(key, "from outside\n");
  // No sync may bring the records of these objects up to date before they are changed.
  await home.weir(`fs mount /bucket ${bucket.uri} -o syncIntervalMs=never`, ...flags);
  await fs.writeFile(home.at("mnt/bucket/own"), "from Weir\n");
  await fs.writeFile(home.at("mnt/bucket/private"), "for root\n", { mode: 0o600 });
  await home.weir("fs persist --wait /bucket");
  if (format === 15) return;
  const shared = format === 16 ? ["--shared"] : [];
  const asOf = (await instant()).toISOString();
  await home.weir(`fs mount /past ${bucket.uri} --as-of ${asOf}`, ...shared, ...flags);
}

async function assertMoreCarriesOn(home: Home, bucket: TestBucket, { token }: Observed) {
  const names = (await fs.readdir(home.at("ufs/refusing"))).filter((name) => !name.startsWith("."));
  assert.deepEqual(names, ["edited", "failed", "moved"]);
  assert.ok(edited.equals(await fs.readFile(home.at("ufs/refusing/edited"))));

  await home.weir("lineage checkout first");
  assert.equal(await home.weir("fs cat /stored/copy"), "first\n");

  for (const name of ["foreign", "own"]) await fs.rm(home.at("mnt/bucket", name));
  await fs.appendFile(home.at("mnt/bucket/foreign-edited"), "and Weir\n");
  await home.weir("fs persist --wait /bucket");
  await eventually("the deletes", async () => {
    const { Contents = [] } = await bucket.s3.listObjectsV2({ Bucket: bucket.name });
    return Contents.map(({ Key }) => Key).join() === "foreign-edited,private";
  });
  assert.deepEqual(await home.json("writeback conflicts"), []);
  if (!(await home.weir("fs mounts")).includes("/past ")) return;
  assert.equal(await home.weir("fs cat /past/foreign"), "from outside\n");
  assert.match((await asReader(home, token, "fs cat /past/private")).stderr, /may not/);
}

/** Runs `convert` between the old build's stop and this build's start. */
async function withOldCluster(format: ReleasedFormat, convert: (home: Home) => Promise<void>) {
  const bucket = await newBucket(await s3Server());
  await withHome(async (home) => {
    home.build = await releasedBuild(format);
    await prepare(home);
    for (const name of ["edited", "removed", "renamed"])
      await fs.writeFile(home.at("ufs/refusing", name), large);
    await home.start();
    const observed = await fillAndStop(home, () => fillMore(home, bucket, format));
    home.build = thisBuild;
    await convert(home);
    await home.start();
    await assertShows(home, observed);
    await assertCarriesOn(home, observed);
    await assertMoreCarriesOn(home, bucket, observed);
  });
}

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

for (const format of [15, 16, 17] as const) {
  describe(`a cluster of the release with format ${format} [needs: fuse] [needs: s3] [needs: root]`, function () {
    this.timeout(600_000);

    it("opens whole in place", () => withOldCluster(format, async () => undefined));

    it("opens whole from its backup", () => withOldCluster(format, restore));
  });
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

/**
 * Starts each released build, fills it and stops it. This build must then show the same, and finish
 * the old one's work. Unlike the committed samples, these clusters keep their UFS and certificates.
 */
import assert from "node:assert/strict";
import * as fs from "node:fs/promises";
import { type Home, thisBuild, withHome } from "../compat/conversion/home.ts";
import {
  asReader,
  assertCarriesOn,
  assertShows,
  fillAndStop,
  large,
  type Observed,
  prepare,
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
export async function withOldCluster(
  format: ReleasedFormat,
  convert: (home: Home) => Promise<void>,
) {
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

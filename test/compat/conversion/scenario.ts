/**
 * Fills a local cluster with one of everything that users store, and compares what two builds show of
 * it. No change here depends on an object in the UFS, so the state also works with a copy of the UFS.
 */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { hash } from "node:crypto";
import * as fs from "node:fs/promises";
import { eventually } from "../../support/eventually.ts";
import { type Ended, Home } from "./home.ts";

/** What one build has shown. It is kept as JSON. */
export interface Observed {
  readonly token: string;
  readonly tree: Record<string, unknown>;
  /** The output of each command, with `--json`. */
  readonly answers: Record<string, unknown>;
}

/** The servers run in the home directory, so these URIs stay valid when that moves. */
export const ufsUri = "file:///proc/self/cwd/ufs";
const ufsNames = ["root", "refusing", "away", "set"];
/** The longest lifetime of a token. */
const decade = "3650d";

/** Large enough for a block file of its own. The other files are stored in packs. */
export const large = Buffer.alloc(300_000, "unpersisted ");

const commands = [
  "user ls",
  "token ls",
  "policy ls",
  "trash ls /",
  "fs mounts",
  "fs du /kept",
  "fs xattr /kept/small",
  "lineage ls",
  "lineage show sort",
  "lineage log sort",
];

/** Creates the UFS directories and the settings of a new cluster. */
export async function prepare(home: Home): Promise<void> {
  for (const name of ufsNames) await fs.mkdir(home.at("ufs", name), { recursive: true });
  await fs.chmod(home.path, 0o755);
  await fs.writeFile(home.at("ufs/set/open"), "for all\n", { mode: 0o644 });
  await fs.writeFile(home.at("ufs/set/secret"), "for root\n", { mode: 0o600 });
  const tiers = "[{ medium: MEM, quotaBytes: 128MiB }, { medium: SSD, quotaBytes: 256MiB }]";
  const settings = `master: { rootUri: "${ufsUri}/root" }\nworker: { tiers: ${tiers} }\n`;
  await fs.writeFile(home.at("weir.yaml"), settings);
}

/**
 * Fills a running cluster, backs it up to `old.weirbackup`, and stops it. Needs root. `fillMore` runs
 * while `/refusing` refuses all changes.
 */
export async function fillAndStop(home: Home, fillMore?: () => Promise<void>): Promise<Observed> {
  try {
    const token = await fill(home);
    await fillMore?.();
    const observed = await observe(home, token);
    await home.weir("backup create old.weirbackup");
    await home.stop();
    return observed;
  } finally {
    execFileSync("chattr", ["-i", home.at("ufs/refusing")]);
  }
}

/** Returns the token of the cluster's user. */
async function fill(home: Home): Promise<string> {
  const write = (path: string, data: string | Buffer) => fs.writeFile(home.at("mnt", path), data);
  for (const name of ["refusing", "away"]) await home.weir(`fs mount /${name} ${ufsUri}/${name}`);
  await home.weir(`fs mount /set ${ufsUri}/set --immutable`);
  await home.weir("fs update-mount /set --shared");
  await home.weir("user add reader --ids 1200:1200,50");
  const token = (await home.weir(`token create reader --ttl ${decade}`)).trim();

  await fs.mkdir(home.at("mnt/stored"));
  await write("stored/report", "persisted\n");
  await home.weir("fs persist --wait /stored");
  await home.weir("policy set /stored --quota-bytes 1GB --write-replicas 2");

  await fs.mkdir(home.at("mnt/kept"));
  await home.weir("policy set /kept --write-type MUST_CACHE");
  for (const name of ["small", "café 日本"]) await write(`kept/${name}`, `b\na ${name}\n`);
  await write("kept/large", large);
  await fs.truncate(home.at("mnt/kept/large"), 2 * large.length);
  await fs.link(home.at("mnt/kept/small"), home.at("mnt/kept/link"));
  await fs.symlink("small", home.at("mnt/kept/symlink"));
  await fs.chown(home.at("mnt/kept/large"), 1200, 50);
  await fs.chmod(home.at("mnt/kept/large"), 0o640);
  await home.weir("fs xattr --name user.note --value remembered /kept/small");

  // The UFS refuses one upload for good. A stop would queue it again, unless the file is MUST_CACHE.
  await fs.readdir(home.at("mnt/refusing"));
  execFileSync("chattr", ["+i", home.at("ufs/refusing")]);
  await fs.writeFile(home.at("failed"), "refused at first\n");
  await home.weir("fs put --write-type MUST_CACHE failed /refusing/failed");
  await home.weir("fs persist /refusing/failed");
  const hasFailed = async () => (await home.weir("writeback ls --failed")).includes("/refusing/");
  await eventually("a failed upload", hasFailed, 120_000, 1000);

  // Another UFS disappears, so that its operations stay queued.
  await fs.readdir(home.at("mnt/away"));
  await home.weir(`policy set /away --sync-interval never --trash ${decade}`);
  await fs.rename(home.at("ufs/away"), home.at("ufs/gone"));
  await fs.mkdir(home.at("mnt/away/new"), 0o750);
  await write("away/new/draft", large);
  await fs.rename(home.at("mnt/away/new/draft"), home.at("mnt/away/new/queued"));
  await fs.chmod(home.at("mnt/away/new/queued"), 0o604);
  await fs.chmod(home.at("mnt/away/new"), 0o751);
  await write("away/deleted", "in the trash\n");
  await fs.rm(home.at("mnt/away/deleted"));

  // An input that no job has made would have to be persisted first.
  const run = `run --keep-for ${decade} --name`;
  const list = `${run} list --stdout --out /away/words --`;
  await home.weir(list, "printf", "pear\\napple\\n");
  await home.weir(`${run} sort --in /away/words --out /away/sorted -- sort -o {out} {in}`);
  await home.weir(list, "printf", "pear\\napple\\nfig\\n");
  await home.weir("repro");
  return token;
}

async function observe(home: Home, token: string): Promise<Observed> {
  const tree: Observed["tree"] = {};
  for (const name of await fs.readdir(home.at("mnt"), { recursive: true })) {
    const path = home.at("mnt", name);
    const stats = await fs.lstat(path);
    const { mode, uid, gid, nlink, size, mtimeMs } = stats;
    // The index of an as-of mount has neither the modes nor the mtimes that its objects store.
    if (/^past(\/|$)/.test(name)) tree[name] = stats.isFile() && (await fs.readFile(path, "utf8"));
    else if (stats.isDirectory()) tree[name] = { mode, uid, gid };
    else if (stats.isSymbolicLink()) tree[name] = { target: await fs.readlink(path) };
    else {
      const sha256 = hash("sha256", await fs.readFile(path));
      tree[name] = { mode, uid, gid, nlink, size, mtimeSec: Math.floor(mtimeMs / 1000), sha256 };
    }
  }
  const answers: Observed["answers"] = {};
  for (const line of commands) answers[line] = await home.json(line);
  const failed = await home.json<{ path: string }[]>("writeback ls --failed");
  answers["failed upload"] = failed.find(({ path }) => path === "/refusing/failed")!;
  answers["whoami"] = JSON.parse((await asReader(home, token, "whoami --json")).stdout);
  return { token, tree, answers };
}

export function asReader(home: Home, token: string, line: string): Promise<Ended> {
  return Object.assign(new Home(home.path), { build: home.build, token }).try(line);
}

/** Returns the path and the value of everything that is set in a record. */
export function leavesOf(value: unknown, path = ""): [path: string, value: unknown][] {
  if (value === undefined || value === null) return [];
  if (value instanceof Uint8Array) return [[path, value.toHex()]];
  if (typeof value !== "object") return [[path, value]];
  return Object.entries(value).flatMap(([key, each]) => leavesOf(each, `${path}.${key}`));
}

/** Values that time or the stop changes, and those of data sets that the conversion is meant to. */
const changing = /\.(unhealthy\..*|remainingMs|ageMs|pendingWriteback|immutable|5\.shared)$/;

/** Checks that a running cluster shows all that was observed, and at most further fields. */
export async function assertShows(home: Home, before: Observed): Promise<void> {
  const now = await observe(home, before.token);
  assert.deepEqual(now.tree, before.tree);
  const shown = new Map(leavesOf(now.answers));
  const expected = leavesOf(before.answers).filter(([path]) => !changing.test(path));
  assert.deepEqual(
    Object.fromEntries(expected.map(([path]) => [path, shown.get(path)])),
    Object.fromEntries(expected),
  );
}

/** Checks that the work which the old build has left goes on, and that its records can be used. */
export async function assertCarriesOn(home: Home, { token }: Observed): Promise<void> {
  assert.equal((await asReader(home, token, "fs cat /set/open")).stdout, "for all\n");
  assert.match(
    (await asReader(home, token, "fs cat /set/secret")).stderr,
    /may not read|no such file/,
  );

  await fs.rename(home.at("ufs/gone"), home.at("ufs/away"));
  // A sample's directory is a copy. The update also ends the pause after the failed attempts.
  await home.weir("fs update-mount /away --accept-disks");
  await home.weir("writeback retry --all");
  for (const name of ["refusing", "away"]) await home.weir(`fs persist --wait /${name}`);
  await eventually("the write-back", async () => {
    assert.equal(await fs.readFile(home.at("ufs/refusing/failed"), "utf8"), "refused at first\n");
    assert.deepEqual(await fs.readdir(home.at("ufs/away/new")), ["queued"]);
    assert.ok(large.equals(await fs.readFile(home.at("ufs/away/new/queued"))));
    assert.equal((await fs.stat(home.at("ufs/away/new/queued"))).mode & 0o777, 0o604);
    assert.equal((await fs.stat(home.at("ufs/away/new"))).mode & 0o777, 0o751);
    return true;
  });
  await home.weir("trash restore /away/deleted");
  assert.equal(await home.weir("fs cat /away/deleted"), "in the trash\n");
  assert.match(await home.weir("repro --dry-run"), /up to date/);
  await home.weir("lineage checkout 2");
  assert.equal(await home.weir("fs cat /away/sorted"), "apple\npear\n");
  assert.deepEqual(await home.json("writeback conflicts"), []);
  await home.weir("cluster upgrade finalize");
  await home.weir("fsck");
}

/** Replaces the stopped masters with the old build's backup. The workers keep their data. */
export async function restore(home: Home): Promise<void> {
  for (const each of home.masters) await fs.rm(each, { recursive: true });
  // A restore expires all metadata, and `/away` must be listed while its UFS is still gone.
  const settings = await fs.readFile(home.at("weir.yaml"), "utf8");
  await fs.writeFile(home.at("weir.yaml"), settings.replace("{", "{ serveStaleMetadata: true,"));
  await home.weir("backup restore old.weirbackup --name master-1 --keep-tokens");
}

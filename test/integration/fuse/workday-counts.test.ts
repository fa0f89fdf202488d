/**
 * Limits the requests and log entries that real programs cause on a mounted MinIO bucket, up to the
 * end of write-back. `WEIR_TEST_VERBOSE=1` prints each test's counts by kind of request.
 */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { monitorEventLoopDelay } from "node:perf_hooks";
import { setTimeout as sleep } from "node:timers/promises";
import { cachesListings } from "../../support/kernel-release.ts";
import {
  assertCosts,
  type Costs,
  CountedMount,
  type Limits,
  OverLimit,
} from "../support/counted-mount.ts";

/** Per file or directory, or per call for `stat` and `status`. */
const limits = {
  copy: {
    bucket: 1.3,
  },
  archive: {
    bucket: 1.5,
    log: 1.4,
    fuse: 10,
  },
  deferredArchive: {
    log: 0.2,
    fuse: 10,
  },
  // Per object, most of which need a directory too.
  gitAdd: {
    log: 4.8,
  },
  deferredGitAdd: {
    log: 1.5,
  },
  // Per run, for the creation and removal of index.lock.
  gitStatus: {
    log: 3.5,
  },
  // Per transaction, for the database's upload and the first check of the journal's name.
  journal: {
    bucket: 1,
  },
  deferredRemove: {
    log: 0.2,
  },
  git: {
    bucket: 2,
  },
  rsync: {
    bucket: 2,
  },
  remove: {
    bucket: 0.2,
    log: 1.2,
    master: 1.3,
  },
  walk: {
    bucket: 0.05,
    // A lease for each directory, and periodic entries.
    log: 0.3,
  },
  aged: {
    bucket: 0.2,
  },
  // Two for each file or directory that Git opens, and a few for its lock file.
  status: {
    fuse: cachesListings ? 75 : 100,
  },
  stat: {
    fuse: 0.05,
  },
} satisfies Record<string, Limits>;

const syncIntervalMs = 15_000;
const stallNs = 500e6;

/** With the bucket's directory above it, this puts a copied tree at depth 8. */
const deep = "team/project/env/lib/python3/site-packages";

/** Writes ten files in each directory, about as many as a Python package has. */
async function writeTree(path: string, [fanOut = 0, ...below]: readonly number[]): Promise<void> {
  await mkdir(path);
  for (let i = 0; i < 10; i++) await writeFile(join(path, `${i}.py`), randomBytes(256 << (i % 6)));
  for (let i = 0; i < fanOut; i++) await writeTree(join(path, `d${i}`), below);
}

/** Asserts that most of the tree's 25 directories were neither listed singly nor had their marker read. */
function assertFewSingleSyncs({ bucket }: Costs): void {
  for (const kind of ["LIST", "HEAD/"])
    assert.ok((bucket.get(kind) ?? 0) <= 12, `${kind} ${bucket.get(kind)}`);
}

describe("the costs of real programs on a bucket [needs: fuse] [needs: root]", function () {
  this.timeout(600_000);
  const site = new CountedMount();
  /** 275 names, and a part with 66 of them. */
  let tree: string;
  let part: string;
  const namesIn = async (path: string) => Number(await site.sh(`find ${path} | wc -l`));
  const storedFiles = async () => (await site.bucket.keys()).filter((key) => !key.endsWith("/"));

  /** Guards against low counts that come from work left undone. */
  async function assertStored(): Promise<void> {
    const files = (await site.sh("find . -type f -printf '%P\\n'")).split("\n").slice(0, -1);
    assert.deepEqual((await storedFiles()).sort(), files.sort());
    assert.deepEqual(await site.client.writeback.conflicts(), []);
  }

  async function assertCopy(command: string, source: string, parent: string, limit: Limits) {
    await site.sh(`mkdir -p ${parent}`);
    const costs = await site.costsOf(() => site.sh(`${command} ${source}/ "$PWD/${parent}/copy"`));
    assertCosts(costs, await namesIn(source), limit);
    await assertStored();
  }

  /**
   * Changes are merged only within about a second, so a stall of the machine rightly costs requests.
   * Repeats a measurement that exceeds a limit, but only if this process has seen such a stall.
   */
  async function unlessStalled(measure: () => Promise<void>, triesLeft = 2): Promise<void> {
    const delays = monitorEventLoopDelay({ resolution: 50 });
    delays.enable();
    try {
      await measure();
    } catch (thrown) {
      if (!(thrown instanceof OverLimit) || delays.max < stallNs || triesLeft === 0) throw thrown;
      await unlessStalled(measure, triesLeft - 1);
    } finally {
      delays.disable();
    }
  }

  before(async () => {
    await site.start();
    tree = join(site.directory, "tree");
    part = join(tree, "d0");
    await writeTree(tree, [4, 5]);
  });
  after(() => site.close());

  it("stay within the limit for cp -r", async () => {
    await site.enterNewBucket();
    await assertCopy("cp -r", tree, ".", limits.copy);
  });

  it("stay within the limits for cp -a at depth 8", async () => {
    await site.enterNewBucket();
    await assertCopy("cp -a", tree, deep, limits.archive);
  });

  it("stay within the limit for cp -a with defer_commits", async () => {
    await site.enterNewBucket("defer_commits");
    await assertCopy("cp -a", tree, deep, limits.deferredArchive);
  });

  it("stay within the limit for SQLite in a directory of the bucket [needs: programs]", () =>
    unlessStalled(async () => {
      await site.enterNewBucket();
      const count = 30;
      const program = `import sqlite3
database = sqlite3.connect("db", isolation_level=None)
for i in range(${count}): database.execute(f"create table t{i} (a)")`;
      const costs = await site.costsOf(() => site.sh(`python3 -c '${program}'`));
      assertCosts(costs, count, limits.journal);
      await assertStored();
    }));

  it("stay within the limit for git add and commit [needs: programs]", () =>
    unlessStalled(async () => {
      await site.enterNewBucket();
      await site.sh(`cp -r ${part} work`);
      const costs = await site.costsOf(() =>
        site.sh(
          "cd work; git init -q; git add .; git -c user.name=a -c user.email=a@b commit -qm a",
        ),
      );
      assertCosts(costs, await namesIn("work/.git"), limits.git);
      await assertStored();
    }));

  async function assertGitAdd(option: string, limit: Limits): Promise<void> {
    await site.enterNewBucket(option);
    await site.sh(`cp -a ${part} work; git init -q --template= work`);
    const costs = await site.costsOf(() => site.sh("git -C work add ."));
    assertCosts(costs, 60, limit);
    assert.ok((costs.master.get("layout") ?? 0) < 12, "files were located one by one");
    // One for each of the six directories, and a few for Git's own files.
    assert.ok(costs.worker.get("locatePages")! < 14, "pages were located file by file");
    await assertStored();
  }

  it("stay within the log limits for git add and status [needs: programs]", async () => {
    await assertGitAdd("defaults", limits.gitAdd);
    const costs = await site.costsOf(() =>
      site.sh("for i in $(seq 10); do git -C work status; done"),
    );
    assertCosts(costs, 10, limits.gitStatus);
  });

  it("stay within the log limits for git add and rm -rf with defer_commits [needs: programs]", async () => {
    await assertGitAdd("defer_commits", limits.deferredGitAdd);
    const names = await namesIn("work");
    // Idle exclusive leases are downgraded within this time.
    await sleep(8000);
    assertCosts(await site.costsOf(() => site.sh("rm -rf work")), names, limits.deferredRemove);
    assert.deepEqual(await site.bucket.keys(), []);
  });

  it("stay within the limit for rsync -a [needs: programs]", () =>
    unlessStalled(async () => {
      await site.enterNewBucket();
      await assertCopy("rsync -a", part, ".", limits.rsync);
    }));

  it("stay within the limit for rm -rf of a listed tree", async () => {
    await site.enterNewBucket();
    await site.sh(`cp -r ${tree} copy`);
    await site.settle();
    const names = await namesIn("copy");
    assertCosts(await site.costsOf(() => site.sh("rm -rf copy")), names, limits.remove);
    assert.deepEqual(await site.bucket.keys(), []);
  });

  it("stay within the limit for a walk after the sync interval", async () => {
    const path = await site.enterNewBucket();
    await site.sh(`cp -r ${tree} copy`);
    for (const name of ["firstWalk", "walk"] as const) {
      // The wait is counted too, so that a refresh ahead of expiry cannot hide requests.
      const costs = await site.costsOf(async () => {
        await site.bucket.put(`copy/d3/d4/${name}`, "new");
        if (name === "firstWalk") await site.client.policies.set(path, { syncIntervalMs });
        await sleep(syncIntervalMs + 1000);
        assert.match(await site.sh("find copy -printf '%f %s\\n'"), new RegExp(`^${name} 3$`, "m"));
      });
      assertCosts(costs, await namesIn(tree), limits.walk);
      assert.equal(costs.bucket.get("HEAD"), 1, "only the new file is unknown");
      assertFewSingleSyncs(costs);
    }
    await site.client.policies.clear(path);
  });

  /** Runs a script after the sync interval, and limits the requests that it can have waited for. */
  async function assertAged(prepare: string, script: string): Promise<void> {
    const path = await site.enterNewBucket();
    await site.sh(prepare);
    const names = await namesIn("copy");
    const costs = await site.costsOf(async () => {
      await site.client.policies.set(path, { syncIntervalMs });
      await sleep(syncIntervalMs + 1000);
      await site.sh(script);
    });
    assertCosts(costs, names, limits.aged);
    assertFewSingleSyncs(costs);
    await site.client.policies.clear(path);
  }

  it("stay within the limit for rm -rf after the sync interval", async () => {
    await assertAged(`cp -a ${tree} copy`, "rm -rf copy");
    assert.deepEqual(await site.bucket.keys(), []);
  });

  it("stay within the limit for git status after the sync interval [needs: programs]", () =>
    assertAged(
      `cp -r ${tree} copy; cd copy; git init -q; git add -N .`,
      "cd copy; git --no-optional-locks status",
    ));

  for (const uid of [0, 1234]) {
    const enterOwnDirectory = async () => {
      await site.enterNewBucket("allow_other");
      await site.sh(`mkdir -p ${deep}; chown ${uid}:${uid} ${deep}`);
    };

    it(`stay within the limit for a repeated stat by uid ${uid}`, async () => {
      const calls = 5000;
      await enterOwnDirectory();
      await site.sh(`mkdir ${deep}/copy; echo text > ${deep}/copy/file`, uid);
      const script = `yes "$PWD/${deep}/copy/file" | head -n ${calls} | xargs stat -c %s`;
      const costs = await site.costsOf(async () => {
        assert.equal(await site.sh(script, uid), "5\n".repeat(calls));
      });
      assertCosts(costs, calls, limits.stat);
    });

    it(`stay within the limit for a repeated git status by uid ${uid} [needs: programs]`, async () => {
      await enterOwnDirectory();
      const commit = "git init -q; git add .; git -c user.name=a -c user.email=a@b commit -qm a";
      await site.sh(`cp -a ${part} ${deep}/work; cd ${deep}/work; ${commit}`, uid);
      const status = `git -C ${deep}/work status --short; cat ../.weir/stats; echo`;
      const outputs = await site.sh(`for i in $(seq 30); do ${status}; done`, uid);
      const totalOf = (stats: string) =>
        [...stats.matchAll(/"count":(\d+)/g)].reduce((sum, [, count]) => sum + Number(count), 0);
      const totals = outputs.trim().split("\n\n").map(totalOf);
      const counts = totals.slice(1).map((total, i) => total - totals[i]!);
      // The kernel's entries expire with time, so only the cheapest run has a fixed cost.
      const least = Math.min(...counts);
      assert.ok(least > 0 && least <= limits.status.fuse, counts.join());
    });
  }
});

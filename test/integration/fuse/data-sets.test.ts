/** Tests immutable mounts through FUSE: what they cost, and that changes and rights still apply. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomUUID } from "node:crypto";
import * as fs from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import pMap from "p-map";
import { dropPageCache } from "../../../src/cli/bench/page-cache.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { mountedAt } from "../../../src/fuse/mount-point.ts";
import { unmount } from "../../../src/lib/os/unmount.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import type { Config } from "../../../src/lib/config/config.ts";
import { type InodeId, rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { maxJoinedBytes } from "../../../src/rpc/protocol/bulk-reads.ts";
import { eventually } from "../../support/eventually.ts";
import { hasPassthrough } from "../../support/kernel-release.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import { contentOf, keyOf, SyntheticBucket } from "../../support/servers/synthetic-bucket.ts";
import { weir } from "../support/weir-command.ts";

const run = promisify(execFile);
const range = (length: number) => Array.from({ length }, (_, i) => i);
const read = (path: string) => fs.readFile(path, "utf8");
const readAs = async (uid: number, path: string) =>
  (await run("cat", [path], { uid, gid: uid })).stdout;
async function open({ inodes }: WeirClient, path: string, inode = rootInodeId) {
  for (const name of path.split("/")) ({ inode } = await inodes.lookup(inode, name));
  return inodes.open(inode, { read: true, write: false });
}
const tokenLifetimeMs = 2000;
const shapes = {
  "many directories that are listed": { files: 200, perDirectory: 5, step: 1, lists: true },
  "a flat directory that is listed": { files: 600, perDirectory: 600, step: 1, lists: true },
  "many directories that are not listed": { files: 200, perDirectory: 5, step: 1, lists: false },
  "a sample of a huge directory": { files: 1e7, perDirectory: 1e7, step: 1e5, lists: false },
};

describe("a data set [needs: fuse] [needs: root]", function () {
  this.timeout(180_000);
  let home: string;
  let cluster: LocalCluster;
  let bucket: SyntheticBucket;
  let admin: WeirClient;
  const tops = new Map<string, string>();
  const clients: WeirClient[] = [];
  const mounts = new Map<string, ControlledProcess>();
  const at = (path: string, mount = "shared") => join(home, mount, path);
  const inUfs = (path: string) => join(home, "ufs", path);

  async function mount(name: string, options: string, environment = {}): Promise<void> {
    const args = ["--mount", join(home, name), "-o", options];
    const process = cluster.process(`fuse-${name}`, "fuse", args, environment);
    mounts.set(name, process);
    process.start();
    await process.ready(60_000);
  }

  async function connect(settings: Partial<Config["client"]> = {}): Promise<WeirClient> {
    const config = { ...cluster.config, client: { ...cluster.config.client, ...settings } };
    clients.push(await WeirClient.connect({ config, logger, name: "test", leases: true }));
    return clients.at(-1)!;
  }

  async function command(...args: string[]): Promise<string> {
    const { status, stdout, stderr } = await weir(cluster.configPath, "fs", ...args);
    assert.equal(status, 0, stderr);
    return stdout;
  }

  /** Returns the master's counters. */
  async function counts() {
    const { metricsUrl } = await cluster.masters[0]!.ready();
    const text = await (await fetch(new URL("/metrics", metricsUrl as string))).text();
    const sum = (name: string) =>
      [...text.matchAll(new RegExp(`^weir_${name}\\S* (\\d+)$`, "gm"))].reduce(
        (total, [, count]) => total + Number(count),
        0,
      );
    const calls = (methods: string) => sum(`rpc_duration_seconds_count\\S*"(?:${methods})"`);
    return {
      leases: sum("cluster_directory_leases"),
      recalls: sum("cluster_lease_recalls_total"),
      entries: sum("raft_applied_index"),
      renewals: calls("keepSession"),
      reads: calls("lookup|layout|list"),
    };
  }

  /** Asserts that `work` causes no UFS request and no log entry. Returns its master reads. */
  async function assertFree(work: () => Promise<unknown>): Promise<number> {
    await eventually("the end of prefetching", async () => {
      await sleep(300);
      return bucket.takeCounts().requests + bucket.inFlight === 0;
    });
    // A renewal is counted after its entry is applied, so the count of renewals spans more time.
    const { renewals } = await counts();
    const before = await counts();
    await work();
    const after = await counts();
    const requests = bucket.takeCounts();
    assert.equal(requests.requests, 0, JSON.stringify(requests));
    await eventually(
      "a session renewal for each log entry",
      async () => {
        return after.entries - before.entries <= (await counts()).renewals - renewals;
      },
      1000,
    );
    return after.reads - before.reads;
  }

  /** Mounts a local directory with these files, each of which contains its path. */
  async function localSet(top: string, files: readonly string[]): Promise<void> {
    for (const file of files) {
      await fs.mkdir(dirname(inUfs(`${top}/${file}`)), { recursive: true });
      await fs.writeFile(inUfs(`${top}/${file}`), file);
    }
    const name = top.split("/")[0]!;
    await admin.mounts.add(`/${name}`, `file://${inUfs(name)}`, { immutable: true });
  }

  /** Reads a file until the FUSE mount answers without the masters. */
  async function untilCached(path: string): Promise<void> {
    await eventually(
      "a cached read",
      async () => {
        const { reads } = await counts();
        await fs.readdir(dirname(path));
        await read(path);
        return (await counts()).reads === reads;
      },
      60_000,
    );
  }

  before(async () => {
    home = await fs.mkdtemp(join(tmpdir(), "weir-data-sets-"));
    await fs.chmod(home, 0o755);
    bucket = await SyntheticBucket.start();
    const overrides = { security: { blockTokenLifetimeMs: tokenLifetimeMs } };
    cluster = await LocalCluster.start({ directory: home, masters: 1, overrides });
    admin = await WeirClient.connect({ config: cluster.config, logger, name: "test" });
    await admin.policies.set("/", { syncIntervalMs: -1 });
    // Mounting recalls the lease on "/", whose next grant would disturb the counts.
    for (const [shape, size] of Object.entries(shapes)) {
      tops.set(shape, await bucketSet({ ...size, fileBytes: 100 }));
    }
    await mount("shared", "allow_other");
    await eventually(
      "a lease on the root",
      async () => {
        await assert.rejects(fs.stat(at(randomUUID())));
        return (await counts()).leases === 1;
      },
      60_000,
    );
  });
  afterEach(() => Promise.all(clients.splice(0).map((client) => client.close())));
  after(async () => {
    await admin?.close();
    for (const [name, process] of mounts) {
      await process.kill();
      const point = join(home, name);
      if ((await mountedAt(point)) !== undefined) await unmount(point, { lazy: true });
    }
    await Promise.all([bucket?.close(), cluster?.close()]);
    await fs.rm(home, { recursive: true, force: true });
  });

  /** Mounts a bucket, with a sync interval that would revalidate any other mount on each access. */
  async function bucketSet(set: Parameters<SyntheticBucket["add"]>[0]): Promise<string> {
    const name = bucket.add(set);
    const options = { ...bucket.mountOptions, syncIntervalMs: "0" };
    await admin.mounts.add(`/${name}`, `s3://${name}`, { immutable: true, options });
    return name;
  }

  for (const [shape, { step, lists, ...set }] of Object.entries(shapes)) {
    it(`serves ${shape} from the client's cache, under one lease`, async () => {
      const top = at(tops.get(shape)!);
      const before = await counts();
      const files = range(set.files / step).map((i) => ((i * 37) % (set.files / step)) * step);
      const epoch = async () => {
        for (const name of lists ? await fs.readdir(top) : []) await fs.readdir(join(top, name));
        const check = async (file: number) =>
          assert.deepEqual(await fs.readFile(join(top, keyOf(set, file))), contentOf(file, 0, 100));
        await pMap(files, check, { concurrency: 8 });
        await assert.rejects(fs.stat(join(top, `${keyOf(set, 0)}.json`)), { code: "ENOENT" });
      };
      await epoch();
      await assertFree(epoch);
      // A missing name is looked up again whenever the master is a second late to confirm the feed.
      const reads = [await assertFree(epoch)];
      while (reads.at(-1) !== 0 && reads.length < 4) reads.push(await assertFree(epoch));
      assert.equal(reads.at(-1), 0, `master reads per epoch: ${reads.join(", ")}`);
      const after = await counts();
      assert.deepEqual([after.leases, after.recalls], [before.leases + 1, before.recalls]);
    });
  }

  it("reads from the masters what the client's cache cannot hold, and renews tokens", async () => {
    const client = await connect({ cacheEntries: 25, shortCircuit: false, prefetchBytes: 0 });
    const set = { files: 200, perDirectory: 10, fileBytes: 100 };
    const { inode: top } = await client.inodes.walk([await bucketSet(set)]);
    const inodes: InodeId[] = [];
    const check = async (file: number) => {
      const handle = await open(client, keyOf(set, file), top);
      const bytes = Buffer.alloc(100);
      await handle.readInto(bytes, 0).finally(() => handle.close());
      assert.deepEqual(bytes, contentOf(file, 0, 100));
      inodes[file] = handle.status.inode;
    };
    const epoch = () => pMap(range(set.files), check, { concurrency: 8 });
    await epoch();
    await sleep(1.5 * tokenLifetimeMs);
    assert.ok((await assertFree(epoch)) <= 3 * set.files);
    const cached = () => inodes.filter((id) => client.inodes.leases!.status(id)).length;
    assert.ok(cached() > 25 && cached() <= 100, `${cached()} files are cached`);

    // A step of the wall clock looks like a suspended machine, so the lease must be renewed.
    const clock: { wallMs: () => number } = systemClock;
    const { wallMs } = clock;
    clock.wallMs = () => wallMs() + 200;
    try {
      assert.equal(cached(), 0);
      await eventually("a renewal", () => epoch().then(() => cached() > 25), 30_000);
    } finally {
      clock.wallMs = wallMs;
    }
  });

  it("changes only with a sync, which the next access sees", async () => {
    await localSet("synced", ["d/changed", "d/removed"]);
    await untilCached(at("synced/d/changed"));
    await fs.writeFile(inUfs("synced/d/changed"), "a longer content");
    await fs.writeFile(inUfs("synced/d/added"), "added");
    await fs.rm(inUfs("synced/d/removed"));
    assert.equal(await read(at("synced/d/changed")), "d/changed");
    await assert.rejects(fs.stat(at("synced/d/added")), { code: "ENOENT" });
    await admin.sync("/synced", { recursive: true });
    assert.equal(await read(at("synced/d/added")), "added");
    assert.equal(await read(at("synced/d/changed")), "a longer content");
    assert.deepEqual(await fs.readdir(at("synced/d")), ["added", "changed"]);
  });

  it("keeps its lease through a sync that finds no change", async () => {
    await localSet("idle", ["d/f"]);
    await untilCached(at("idle/d/f"));
    const { recalls } = await counts();
    await admin.sync("/idle", { recursive: true });
    assert.equal((await counts()).recalls, recalls);
  });

  it("fails to read a changed object until it is synced", async () => {
    await localSet("changed", ["f"]);
    await fs.stat(at("changed/f"));
    await fs.writeFile(inUfs("changed/f"), "new content");
    await assert.rejects(read(at("changed/f")), { errno: -116 });
    const { stderr } = await weir(cluster.configPath, "fs", "cat", "/changed/f");
    assert.match(stderr, /"\/changed\/f".*run "weir fs sync"/);
    assert.equal((await admin.stat("/changed/f")).size, 1);
    await command("sync", "/changed/f");
    assert.equal(await read(at("changed/f")), "new content");
  });

  it("is not changed by loading the attributes or the rest of a directory", async () => {
    const set = { files: 2500, perDirectory: 2500, fileBytes: 100 };
    const name = await bucketSet(set);
    const last = `/${name}/${keyOf(set, 2499)}`;
    const count = async () => (await fs.readdir(at(dirname(last)))).length;
    await admin.stat(last);
    set.files--;
    assert.equal(await count(), 2500);
    set.files--;
    await assert.rejects(admin.readFile(`/${name}/${keyOf(set, 2498)}`).next(), /weir fs sync/);
    assert.equal(await count(), 2500);
    await admin.sync(dirname(last));
    assert.equal(await count(), 2498);
  });

  it("takes neither rights nor properties from an object that has replaced the listed one", async () => {
    const set = { files: 1, perDirectory: 1, fileBytes: 100, generation: 0, metadata: {} };
    const path = `/${await bucketSet(set)}/${keyOf(set, 0)}`;
    const { entries } = await admin.listPage(dirname(path), { limit: 1, namesOnly: true });
    assert.equal(entries[0]!.status.attributesPending, true);
    set.generation++;
    set.metadata = { "weir-mode": "644", note: "new" };
    const describe = async () => {
      const { status, properties } = await admin.resolve(path, {
        forReading: true,
        withProperties: true,
      });
      return [status.mode & 0o777, JSON.stringify(properties).includes("note")];
    };
    assert.deepEqual(await describe(), [0o600, false]);
    await admin.sync(dirname(path));
    assert.deepEqual(await describe(), [0o644, true]);
  });

  it("does not call a file immutable that has a writer from before the declaration", async () => {
    await fs.mkdir(inUfs("written"), { recursive: true });
    await admin.mounts.add("/written", `file://${inUfs("written")}`);
    await admin.policies.set("/written", { writeType: "MUST_CACHE" });
    const file = await fs.open(at("written/f"), "w");
    try {
      await file.write("data");
      await file.sync();
      await admin.mounts.update("/written", { immutable: true });
      const { dataSet, isImmutable } = await admin.stat("/written/f");
      assert.deepEqual([dataSet, isImmutable], [(await admin.stat("/written")).inode, undefined]);
    } finally {
      // The last commit is refused, because the mount is read-only by now.
      await file.close().catch(() => undefined);
    }
    assert.equal(await read(at("written/f")), "data");
  });

  it("shows each user only what its rights allow, also after they change", async () => {
    await fs.mkdir(inUfs("rights/closed"), { recursive: true, mode: 0o755 });
    await fs.chmod(inUfs("rights/closed"), 0o700);
    await fs.writeFile(inUfs("rights/secret"), "secret", { mode: 0o600 });
    await localSet("rights", ["closed/f", "open/f"]);
    for (const path of ["closed/f", "open/f", "secret"]) await untilCached(at(`rights/${path}`));
    assert.equal(await readAs(1234, at("rights/open/f")), "open/f");
    for (const path of ["closed/f", "closed/none", "secret"]) {
      await assert.rejects(readAs(1234, at(`rights/${path}`)), /Permission denied/);
    }

    // No kernel checks the callers of this client.
    const client = await connect();
    const { inode: closed } = await client.stat("/rights/closed");
    await eventually("the lease", async () => {
      for (const path of ["closed/f", "secret"])
        await (await open(client, `rights/${path}`)).close();
      return client.inodes.leases!.isInDataSet(closed);
    });
    const user = client.as({ uid: 1234, gid: 1234, groups: [] });
    const denied = { code: "PermissionDenied" };
    for (const name of ["f", "none"])
      await assert.rejects(user.inodes.lookup(closed, name), denied);
    await assert.rejects(open(user, "rights/secret"), denied);

    await fs.chmod(inUfs("rights/open/f"), 0o600);
    await admin.sync("/rights/open");
    await assert.rejects(readAs(1234, at("rights/open/f")), /Permission denied/);
    await assert.rejects(open(user, "rights/open/f"), denied);
  });

  it("is closed to a read-only token when a directory above is, or the token is revoked", async () => {
    await admin.users.add({ name: "reader", role: "read-only", uid: 7, gid: 7, groups: [] });
    const { id, token } = await admin.users.createToken("reader");
    await fs.mkdir(inUfs("user/d"), { recursive: true });
    await fs.writeFile(inUfs("user/d/f"), "data");
    await admin.mkdir("/above");
    await admin.mounts.add("/above/set", `file://${inUfs("user")}`, { immutable: true });
    await mount("user", "ro,subdir=/above/set", { WEIR_TOKEN: token });
    const path = at("d/f", "user");
    await untilCached(path);
    await admin.setAttributes("/above", { mode: 0o700 });
    await assert.rejects(read(path), { code: "EACCES" });
    await admin.setAttributes("/above", { mode: 0o755 });
    await untilCached(path);
    await admin.users.revokeToken(id);
    await eventually(
      "a denial",
      () =>
        read(path).then(
          () => false,
          () => true,
        ),
      60_000,
    );
  });

  it("can become an ordinary mount and a data set again, and be unmounted", async () => {
    await localSet("switched", ["d/f"]);
    await untilCached(at("switched/d/f"));
    await assert.rejects(admin.mounts.update("/switched", { readOnly: false }), /immutable/);
    await command("update-mount", "/switched", "--mutable", "-o", "syncIntervalMs=0");
    await fs.writeFile(inUfs("switched/d/g"), "g");
    assert.equal(await read(at("switched/d/g")), "g");
    await command("update-mount", "/switched", "--immutable");
    assert.match(await command("mounts"), /switched +immutable/);
    await fs.writeFile(inUfs("switched/d/h"), "h");
    assert.deepEqual(await fs.readdir(at("switched/d")), ["f", "g"]);
    await admin.mounts.remove("/switched");
    await eventually("the unmount", () =>
      read(at("switched/d/f")).then(
        () => false,
        () => true,
      ),
    );
  });

  const passed = async () =>
    Number(/"passedFiles": ?(\d+)/.exec(await read(at(".weir/stats")))![1]);

  it("uses passthrough for a large file that is read again, without another fetch", async () => {
    const set = { files: 1, perDirectory: 1, fileBytes: maxJoinedBytes + 4096 };
    const path = join(at(await bucketSet(set)), keyOf(set, 0));
    const content = contentOf(0, 0, set.fileBytes);
    const scan = async () => {
      assert.ok((await fs.readFile(path)).equals(content));
      await dropPageCache([path], new AbortController().signal);
    };
    await scan();
    bucket.takeCounts();
    const before = await passed();
    await scan();
    const isPassed = async () => {
      await (await fs.open(path)).close();
      return !hasPassthrough || (await passed()) > before;
    };
    await eventually("a passthrough open", isPassed, 60_000);
    await scan();
    assert.equal(bucket.takeCounts().bytes, 0);
  });

  it("uses passthrough for a file that was loaded after its first open", async () => {
    await fs.mkdir(inUfs("large"), { recursive: true });
    await fs.writeFile(inUfs("large/f"), Buffer.alloc(3_000_000, 1));
    await localSet("large", []);
    await (await fs.open(at("large/f"))).close();
    await command("load", "/large");
    const before = await passed();
    // The client remembers for a moment that no local worker had the file.
    await eventually("a passthrough open", async () => {
      assert.deepEqual(await fs.readFile(at("large/f")), Buffer.alloc(3_000_000, 1));
      return !hasPassthrough || (await passed()) > before;
    });
  });

  it("keeps a large loaded file in one block file, which passthrough needs", async () => {
    const bytes = Buffer.alloc(maxJoinedBytes + 1000, "seven b");
    await fs.mkdir(inUfs("joined"), { recursive: true });
    await fs.writeFile(inUfs("joined/f"), bytes);
    await localSet("joined", []);
    // A load would spread the file over the two workers.
    await command("load", "--replicas", "2", "/joined");
    const { inode } = await admin.stat("/joined/f");
    // A mount with a user's token may deny `find` even a look at its root.
    const directories = (await fs.readdir(home))
      .filter((name) => !mounts.has(name))
      .map((name) => join(home, name));
    const pattern = `.*/${inode}\\.[0-9]+`;
    const { stdout } = await run("find", [...directories, "-xdev", "-regex", pattern]);
    const files = stdout.trim().split("\n");
    assert.equal(files.length, 2);
    for (const file of files) assert.ok(bytes.equals(await fs.readFile(file)));
  });
});

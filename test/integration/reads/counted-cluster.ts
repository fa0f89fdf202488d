/** A cluster with a FUSE mount in front of a synthetic bucket, for tests that count requests. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { chmod, mkdtemp, rm, stat, statfs, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { missesPerPage } from "../../../src/client/directory-leases/demand.ts";
import { mountedAt } from "../../../src/fuse/mount-point.ts";
import { unmount } from "../../../src/lib/os/unmount.ts";
import {
  type ControlledProcess,
  LocalCluster,
  type LocalClusterOptions,
} from "../../support/local-cluster.ts";
import { type RaftProgress, raftProgress } from "../../support/raft-progress.ts";
import { type ReadCase, shuffled, wholeFiles } from "../../support/read-costs/cases.ts";
import { runPass, settledCounts } from "../../support/read-costs/pass.ts";
import { callsBetween, scrape } from "../../support/rpc-counts.ts";
import {
  type BucketCounts,
  type DataSet,
  SyntheticBucket,
} from "../../support/servers/synthetic-bucket.ts";
import { configOfUser } from "../../support/users.ts";
import { weir, weirIn } from "../support/weir-command.ts";

interface Options extends Omit<LocalClusterOptions, "directory"> {
  readonly latencyMs: number;
}

export interface Costs extends BucketCounts {
  /** Log entries, without session renewals. */
  readonly entries: number;
  /** Calls to the master, without those that follow the clock. */
  readonly calls: number;
  readonly byMethod: Record<string, number>;
}

export class CountedCluster {
  cluster!: LocalCluster;
  bucket!: SyntheticBucket;
  /** When the readers of the latest `read` ended, by `performance.now`. */
  lastPassEndedMs = 0;
  /** The FUSE mounts, by the name of their directory. */
  readonly #mounts = new Map<string, ControlledProcess>();
  #passes = 0;

  /** Registers the hooks that start and stop the cluster for the enclosing `describe`. */
  constructor({ latencyMs, ...options }: Options) {
    let directory: string;
    before(async () => {
      directory = await mkdtemp(join(tmpdir(), "weir-reads-"));
      await chmod(directory, 0o755);
      this.bucket = await SyntheticBucket.start({ latencyMs, bytesPerSecond: 50e6 });
      this.cluster = await LocalCluster.start({
        directory,
        masters: 1,
        beside: (cluster) => [this.#addMount(cluster, "mnt", ["-o", "allow_other"])],
        ...options,
      });
    });
    after(async () => {
      for (const [name, mount] of this.#mounts) {
        await mount.kill();
        const point = join(directory, name);
        if ((await mountedAt(point)) !== undefined) await unmount(point, { lazy: true });
      }
      await Promise.all([this.bucket.close(), this.cluster?.close()]);
      await rm(directory, { recursive: true });
    });
  }

  /** Starts a FUSE mount at the directory `at` that has the token of an ordinary user. */
  async mountWithToken(
    at: string,
    uid: number,
    environment = {},
    flags: string[] = [],
  ): Promise<void> {
    const { token } = (await configOfUser(this.cluster, { uid })).security;
    const mount = this.#addMount(this.cluster, at, flags, { ...environment, WEIR_TOKEN: token! });
    mount.start();
    await mount.ready();
  }

  async command(...args: string[]): Promise<void> {
    const { status, stderr } = await weir(this.cluster.configPath, ...args);
    assert.equal(status, 0, stderr);
  }

  /** Mounts a new bucket under its own name in `parent` or the root, and returns the name. */
  async attach(set: DataSet, flag = "--read-only", parent = ""): Promise<string> {
    const name = this.bucket.add(set);
    const options = Object.entries(this.bucket.mountOptions).flatMap((o) => ["-o", o.join("=")]);
    await this.command("fs", "mount", `${parent}/${name}`, `s3://${name}`, flag, ...options);
    await this.takeCounts();
    return name;
  }

  /** Reads through the FUSE mount in a new order, and returns the requests that this caused. */
  async read(
    name: string,
    { set, reads }: ReadCase,
    { uid = 0, at = "mnt", readers = 8 } = {},
  ): Promise<BucketCounts> {
    const root = join(this.cluster.directory, at, name);
    const { count } = await runPass({
      root,
      set,
      uid,
      readers,
      reads: shuffled(reads, this.#passes++),
    });
    this.lastPassEndedMs = performance.now();
    assert.equal(count, reads.length);
    return this.takeCounts();
  }

  /** Announces reads below a top-level directory of a FUSE mount. Rejects with Python's error. */
  async announce(name: string, paths: readonly string[], { uid = 0, at = "mnt" } = {}) {
    const program = `import fcntl, os, sys
paths = "\\0".join(sys.argv[2:]).encode().ljust(16383, b"\\0")
fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x7FFFE701, bytearray(paths))`;
    const args = ["-c", program, join(this.cluster.directory, at, name), ...paths];
    await promisify(execFile)("python3", args, { uid, gid: uid, cwd: "/" });
  }

  /** Runs `weir fs load --from-list` as a user, and returns the requests that this caused. */
  async loadList(paths: readonly string[], uid: number): Promise<BucketCounts> {
    const list = join(this.cluster.directory, "list.txt");
    await writeFile(list, `${paths.join("\n")}\n`);
    const { token } = (await configOfUser(this.cluster, { uid })).security;
    const args = ["fs", "load", "--from-list", list, "--config", this.cluster.configPath];
    const { status, stderr } = await weirIn({ environment: { WEIR_TOKEN: token! } }, args);
    assert.equal(status, 0, stderr);
    return this.takeCounts();
  }

  /** Adds what `work` costs the master to the counts that it returns. */
  async costsOf(work: () => Promise<BucketCounts>): Promise<Costs> {
    const master = this.cluster.masters[0]!;
    const [before, began] = [await scrape(master), await this.#progress()];
    // Reading the metrics makes the master check the buckets.
    await this.takeCounts();
    const counts = await work();
    const [after, ended] = [await scrape(master), await this.#progress()];
    const calls = callsBetween(before, after);
    // `takeCounts` makes these.
    calls.delete("statFs");
    return {
      ...counts,
      entries: ended.entries - began.entries - (ended.renewals - began.renewals),
      calls: [...calls.values()].reduce((sum, count) => sum + count, 0),
      byMethod: Object.fromEntries(calls),
    };
  }

  takeCounts(): Promise<BucketCounts> {
    const roundTrip = () =>
      Promise.all([
        statfs(this.cluster.config.fuse.mountPoint),
        ...this.cluster.workers.map(metricsOf),
      ]);
    return settledCounts(this.bucket, roundTrip);
  }

  /** Asserts that an epoch over a loaded immutable data set reaches neither the UFS nor the log. */
  async assertFreeEpoch(files: number): Promise<void> {
    const epoch = wholeFiles({ files, perDirectory: 100, fileBytes: 512 });
    const name = await this.attach(epoch.set, "--immutable");
    await this.command("fs", "load", `/${name}`);
    // The leases of the data set and of the directory above it are one log entry each. Lookups take
    // the latter, because a listing would also update the directory's access time.
    for (let n = 0; n < 3 * missesPerPage; n++)
      await assert.rejects(stat(join(this.cluster.directory, "mnt", `absent-${n}`)));
    await this.read(name, wholeFiles(epoch.set, 100));

    // A renewal is counted after its entry is applied, so the count of renewals spans more time.
    const { renewals: renewalsBefore } = await this.#progress();
    const { entries: entriesBefore } = await this.#progress();
    const counts = await this.read(name, epoch);
    const entries = (await this.#progress()).entries - entriesBefore;
    assert.equal(counts.requests, 0, JSON.stringify(counts));
    await this.takeCounts();
    const renewals = (await this.#progress()).renewals - renewalsBefore;
    assert.ok(entries <= renewals, `${entries} log entries, ${renewals} session renewals`);
  }

  #addMount(
    cluster: LocalCluster,
    at: string,
    flags: string[],
    environment = {},
  ): ControlledProcess {
    const args = ["--mount", join(cluster.directory, at), ...flags];
    const mount = cluster.process(`fuse-${at}`, "fuse", args, environment);
    this.#mounts.set(at, mount);
    return mount;
  }

  async #progress(): Promise<RaftProgress> {
    const { metricsUrl } = await this.cluster.masters[0]!.ready();
    return raftProgress([metricsUrl as string]);
  }
}

async function metricsOf(server: ControlledProcess): Promise<string> {
  const { metricsUrl } = await server.ready();
  return (await fetch(new URL("/metrics", metricsUrl as string))).text();
}

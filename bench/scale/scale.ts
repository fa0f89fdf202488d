/**
 * `scale`: measures the cost of a large namespace, using local master processes (journal fsynced by
 * a quorum) and raw RPC clients. Files are created in batches, in "narrow" directories of 1,000 and
 * in one "wide" directory (half of the files, at most a million). Later phases measure lookup,
 * listing, restart after a clean stop and after SIGKILL under load, fsck, recursive changes and
 * deletes, and a snapshot transfer under load.
 *
 * `--filled` starts one master with a prefilled metastore (filled-state.ts), which is much faster.
 * It measures footprint, startup, and adding a member when idle and under load.
 *
 * A "pause" is a stall of the leader's event loop. A "turn" is a pause minus the time spent waiting
 * for a CPU. CPU time per operation likewise excludes contention. With `--apart` the leader has a
 * dedicated CPU, so pauses need no correction, but rates are limited by the remaining CPUs.
 */
import { rmSync } from "node:fs";
import { mkdtemp, readdir, stat } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { WeirError } from "../../src/lib/errors.ts";
import { type InodeId, rootInodeId } from "../../src/lib/ids.ts";
import type { ClientCommand } from "../../src/rpc/protocol/client-commands.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import type { MasterConnection } from "../../src/rpc/leader-discovery/master-connection.ts";
import {
  createCommand,
  MasterCluster,
  TestSession,
} from "../../test/integration/support/master-cluster.ts";
import { eventually } from "../../test/support/eventually.ts";
import { damageIn } from "../../test/support/fsck.ts";
import { ControlledProcess, programOf } from "../../test/support/local-cluster.ts";
import { buildForBench } from "../build.ts";
import { type Figure, shown } from "../figure.ts";
import { fillState } from "./filled-state.ts";
import { onInterruption } from "../interruption.ts";
import type { BenchOptions } from "../options.ts";
import { longestOf } from "./pause-watch.ts";
import { memoryOf } from "../process-figures.ts";
import { Joins } from "./join.ts";
import {
  batchSize,
  create,
  directory,
  filesPerDirectory,
  keep,
  lanes,
  loadUntil,
  nameOf,
  startMs,
} from "./load.ts";
import { forgottenMs, Meter } from "./meter.ts";

const defaultFiles = 1_000_000;
const maxWide = 1_000_000;
/** Narrow directories in the recursively changed tree (one million files). */
const changedDirectories = 1000;
/** Lookups that are in flight, and how many are measured. */
const lookupLanes = 200;
const lookups = 20_000;
const pageSize = 500;
/** Startup timeout for an empty master. */
const firstStartMs = 120_000;
/** So few entries are retained that a new member has to get a snapshot. */
const retainedEntries = 100;
/** How long to observe the background deletion of a tree. */
const reapedMs = 10_000;
/** Creates that warm up the JIT compiler. */
const warmFiles = 4096;

export async function run(options: BenchOptions): Promise<Figure[]> {
  buildForBench();
  const directory = await mkdtemp(join(tmpdir(), "weir-bench-scale-"));
  const cluster = await MasterCluster.prepare(directory, {
    count: options.masters,
    master: { retainedEntries },
  });
  let connection: MasterConnection | undefined;
  let worker: ControlledProcess | undefined;
  const goOn = onInterruption(() => {
    for (const each of [...cluster.masters, worker]) each?.signal("SIGKILL");
    // Retry, because dying processes may still create files.
    rmSync(directory, { recursive: true, force: true, maxRetries: 10 });
  });
  try {
    for (const each of cluster.masters) each.start();
    await Promise.all(cluster.masters.map((each) => each.ready(firstStartMs)));
    await cluster.initialize();
    if (options.filled) {
      const directories = await fill(cluster, options);
      connection = cluster.connect();
      return await new Scale(cluster, connection, options).measureFilled(directories);
    }
    connection = cluster.connect();
    // A worker must write back the directories, or recursive operations would wait on the backlog.
    worker = workerOf(cluster);
    worker.start();
    await worker.ready(firstStartMs);
    return await new Scale(cluster, connection, options).measure();
  } finally {
    connection?.close();
    await worker?.kill();
    await cluster.close();
    goOn();
  }
}

/** Fills the state of the only master, and starts it again. */
async function fill(cluster: MasterCluster, { files = defaultFiles }: BenchOptions) {
  const [master] = cluster.masters;
  const connection = cluster.connect();
  // A session opens only after the cluster is bootstrapped.
  await TestSession.open(connection);
  connection.close();
  await master!.stop();
  const begin = performance.now();
  const directories = await fillState({
    dataDir: cluster.dataDir(0),
    files,
    filesPerDirectory,
    nameOf,
  });
  const seconds = (performance.now() - begin) / 1000;
  process.stderr.write(`${String(files)} files were put into the state in ${shown(seconds)} s\n`);
  master!.start();
  await master!.ready(startMs);
  return directories;
}

function workerOf(cluster: MasterCluster): ControlledProcess {
  const directory = join(cluster.directory, "worker");
  const tiers = [{ medium: "SSD", directories: [join(directory, "ssd")], quotaBytes: 2 ** 28 }];
  return new ControlledProcess({
    name: "worker",
    command: process.execPath,
    args: [...programOf("worker"), "--config", cluster.configPath],
    logPath: join(cluster.directory, "worker.log"),
    environment: {
      WEIR_WORKER_TIERS: JSON.stringify(tiers),
      WEIR_WORKER_DATA_DIR: join(directory, "data"),
      WEIR_WORKER_SCRATCH_DIR: join(directory, "scratch"),
    },
  });
}

class Scale {
  readonly #cluster: MasterCluster;
  readonly #connection: MasterConnection;
  readonly #files: number;
  readonly #meter: Meter;
  readonly #joins: Joins;
  /** The narrow directories, in order. */
  readonly #directories: InodeId[] = [];
  /** Parent of the first narrow directories. */
  #narrow = 0 as InodeId;
  #wide = 0 as InodeId;

  constructor(cluster: MasterCluster, connection: MasterConnection, options: BenchOptions) {
    const { files = defaultFiles } = options;
    this.#cluster = cluster;
    this.#connection = connection;
    this.#files = files;
    this.#meter = new Meter(cluster, connection, options, files);
    this.#joins = new Joins(cluster, connection, this.#meter);
  }

  async measure(): Promise<Figure[]> {
    const { wide } = this;
    const session = await TestSession.open(this.#connection);
    const keeping = keep(session);
    try {
      await this.#make(session);
      await this.#weigh();
      await this.#lookUp("lookup-warm", (i) => this.#files - wide - 1 - (i % 10_000), "made last");
      await this.#list();
      await this.#restart("restart-clean", "SIGTERM to all", (each) => each.stop());
      await this.#lookUp("lookup-cold", () => this.#anyFile(), "any, after a restart");
      const isLoading = { until: false };
      const load = loadUntil(session, isLoading);
      await sleep(1000);
      await this.#restart("restart-kill", "SIGKILL to all, under creates", (each) => each.kill());
      isLoading.until = true;
      await load;
      await this.#check();
      await this.#changeTrees(session);
      await this.#joins.besideCreates(session);
    } finally {
      clearInterval(keeping);
    }
    return this.#meter.rows;
  }

  /** Measures a master that started with a prefilled metastore. */
  async measureFilled(directories: readonly InodeId[]): Promise<Figure[]> {
    this.#directories.push(...directories);
    await this.#restart("restart-clean", "SIGTERM", (each) => each.stop());
    await this.#restart("restart-kill", "SIGKILL", (each) => each.kill());
    await this.#joins.atRest();
    const session = await TestSession.open(this.#connection);
    const keeping = keep(session);
    try {
      await this.#joins.besideCreates(session);
      await this.#weigh();
    } finally {
      clearInterval(keeping);
    }
    return this.#meter.rows;
  }

  /** Files of the wide directory. */
  get wide(): number {
    return Math.min(maxWide, Math.floor(this.#files / 2));
  }

  #anyFile(): number {
    return Math.floor(Math.random() * (this.#files - this.wide));
  }

  async #make(session: TestSession): Promise<void> {
    const narrow = this.#files - this.wide;
    await this.#makeDirectories(session, Math.ceil(narrow / filesPerDirectory));
    const warm = await directory(session, "warm");
    await this.#creates(session, warmFiles, (i) => create(warm, `w${String(i)}`));
    const tenth = Math.floor(narrow / 10);
    const first = await this.#meter.during(() => this.#narrowFiles(session, 0, tenth));
    const middle = await this.#meter.during(() =>
      this.#narrowFiles(session, tenth, narrow - tenth),
    );
    const wide = await this.#meter.during(() =>
      this.#creates(session, this.wide, (i) => create(this.#wide, nameOf(i))),
    );
    // The last tenth repeats the work of the first, in an almost full namespace.
    const last = await this.#meter.during(() => this.#narrowFiles(session, narrow - tenth, narrow));
    const how = `creates of ${String(batchSize)} in a request, ${String(lanes)} outstanding`;
    for (const [name, cost] of [
      ["create-first", first],
      ["create-last", last],
    ] as const) {
      this.#meter.row(name, tenth / cost.seconds, "1/s", `${how}; ${name.slice(7)} 10 %`);
      this.#meter.row(`${name}-cpu-leader`, cost.leaderUs / tenth, "µs", how);
    }
    this.#meter.longest("create", longestOf([first, middle, wide, last]), how);
  }

  async #makeDirectories(session: TestSession, count: number): Promise<void> {
    this.#wide = await directory(session, "wide");
    this.#narrow = await directory(session, "narrow");
    const others = await directory(session, "others");
    for (let made = 0; made < count; made += batchSize) {
      const size = Math.min(batchSize, count - made);
      const commands = Array.from({ length: size }, (_, i) =>
        createCommand(
          made + i < changedDirectories ? this.#narrow : others,
          `d${String(made + i)}`,
          "directory",
        ),
      );
      const { results } = await session.send(commands);
      for (const result of results) {
        if (!result.ok)
          throw new WeirError("Internal", `Cannot create a directory: ${result.detail}`);
        this.#directories.push(result.status!.inode);
      }
    }
  }

  #narrowFiles(session: TestSession, from: number, to: number): Promise<void> {
    return this.#creates(session, to - from, (i) => {
      const at = from + i;
      return create(this.#directories[Math.floor(at / filesPerDirectory)]!, nameOf(at));
    });
  }

  /** Makes `count` files in batches, several of them in flight. */
  async #creates(
    session: TestSession,
    count: number,
    commandOf: (i: number) => ClientCommand,
  ): Promise<void> {
    let next = 0;
    const lane = async () => {
      while (next < count) {
        const from = next;
        next = Math.min(count, from + batchSize);
        const commands = Array.from({ length: next - from }, (_, i) => commandOf(from + i));
        const { results } = await session.send(commands, startMs);
        const refused = results.find((each) => !each.ok);
        if (refused?.ok === false) {
          throw new WeirError("Internal", `Cannot create a file: ${refused.detail}`);
        }
      }
    };
    await Promise.all(Array.from({ length: lanes }, lane));
  }

  /** Measures memory and disk use. */
  async #weigh(): Promise<void> {
    const place = await this.#cluster.leader(this.#connection);
    const { resident, peak } = await memoryOf(this.#cluster.masters[place]!.pid!);
    this.#meter.row("resident", resident, "MiB", "leader, after the creates");
    this.#meter.row("resident-peak", peak, "MiB", "leader, since its start");
    await this.#connection.each[place]!.call(
      masterApi.status,
      { exact: true },
      { deadlineMs: 60_000 },
    );
    const bytes = await sizeOf(join(this.#cluster.dataDir(place), "state"));
    this.#meter.row("state-per-file", bytes / this.#files, "bytes", "leader's state on disk");
  }

  async #lookUp(name: string, fileOf: (i: number) => number, which: string): Promise<void> {
    let next = 0;
    const lane = async () => {
      while (next < lookups) {
        const file = fileOf(next++);
        const parent = this.#directories[Math.floor(file / filesPerDirectory)]!;
        const request = { parent, name: nameOf(file), consistency: "linearizable" } as const;
        const options = { deadlineMs: 60_000, idempotent: true };
        await this.#connection.call(masterApi.lookup, request, options);
      }
    };
    const cost = await this.#meter.during(() =>
      Promise.all(Array.from({ length: lookupLanes }, lane)),
    );
    const how = `${String(lookups)} lookups of files ${which}, ${String(lookupLanes)} outstanding`;
    this.#meter.row(name, lookups / cost.seconds, "1/s", how);
    this.#meter.row(`${name}-cpu-leader`, cost.leaderUs / lookups, "µs", how);
  }

  /** Measures a paged listing of the wide directory. */
  async #list(): Promise<void> {
    await sleep(forgottenMs);
    let entries = 0;
    const cost = await this.#meter.during(async () => {
      for (let after: string | undefined; ;) {
        const page = await this.#connection.call(
          masterApi.list,
          { directory: this.#wide, after, limit: pageSize, consistency: "linearizable" },
          { deadlineMs: 60_000, idempotent: true },
        );
        entries += page.entries.length;
        if (!page.more) break;
        after = page.entries[page.entries.length - 1]!.name;
      }
    });
    if (entries !== this.wide) {
      const wanted = `expected ${String(this.wide)}`;
      throw new WeirError("Internal", `Cannot list: there are ${String(entries)} names, ${wanted}`);
    }
    const how = `${entries.toLocaleString("en-US")} entries in pages of ${String(pageSize)}`;
    this.#meter.row("list", entries / cost.seconds, "entries/s", how);
    this.#meter.row("list-cpu-leader", cost.leaderUs / entries, "µs", how);
    this.#meter.longest("list", cost, how);
  }

  /** Restarts all masters and measures the time to the first linearizable lookup. */
  async #restart(
    name: string,
    how: string,
    end: (master: MasterCluster["masters"][number]) => Promise<unknown>,
  ): Promise<void> {
    await Promise.all(this.#cluster.masters.map(end));
    const begin = performance.now();
    for (const each of this.#cluster.masters) each.start();
    const request = {
      parent: this.#directories[0]!,
      name: nameOf(0),
      consistency: "linearizable",
    } as const;
    const options = { deadlineMs: startMs, idempotent: true };
    await this.#connection.call(masterApi.lookup, request, options);
    this.#meter.row(name, (performance.now() - begin) / 1000, "s", `${how}; all start at once`);
    await Promise.all(this.#cluster.masters.map((each) => each.ready(startMs)));
  }

  /** Measures `weir fsck` on the leader. */
  async #check(): Promise<void> {
    const leader = this.#connection.each[await this.#cluster.leader(this.#connection)]!;
    const begin = performance.now();
    const [first] = await damageIn(leader);
    if (first !== undefined) {
      throw new WeirError("Corrupt", `The metadata check found ${JSON.stringify(first)}`);
    }
    this.#meter.row(
      "fsck",
      (performance.now() - begin) / 1000,
      "s",
      "after the SIGKILL; no findings",
    );
  }

  /** Measures a background chown of narrow directories and deletion of the wide one. */
  async #changeTrees(session: TestSession): Promise<void> {
    await sleep(forgottenMs);
    const options = { deadlineMs: 60_000, idempotent: true };
    const changed = await this.#meter.during(async () => {
      const change = { mode: undefined, uid: 1, gid: undefined };
      await session.do({ kind: "startTreeOp", inode: this.#narrow, change });
      const isOver = async () => {
        const { treeOps } = await this.#connection.call(masterApi.treeOps, {}, options);
        return treeOps.every(({ openDirectories }) => openDirectories === 0);
      };
      await eventually("the files to have another owner", isOver, startMs);
    });
    const directories = Math.min(this.#directories.length, changedDirectories);
    const files = Math.min(this.#files - this.wide, directories * filesPerDirectory);
    const names = files + directories;
    const how = `${names.toLocaleString("en-US")} names get another owner`;
    this.#meter.row("chown-tree", names / changed.seconds, "1/s", how);
    this.#meter.longest("chown-tree", changed, how);
    await sleep(forgottenMs);
    let seconds = 0;
    const removed = await this.#meter.during(async () => {
      const begin = performance.now();
      await session.do({ kind: "deleteTree", parent: rootInodeId, name: "wide" });
      seconds = (performance.now() - begin) / 1000;
      await sleep(reapedMs);
    });
    const which = `a directory of ${this.wide.toLocaleString("en-US")} files`;
    this.#meter.row("delete-tree", seconds * 1000, "ms", `${which}, until it is out of sight`);
    this.#meter.longest("delete-tree", removed, `${which}, reaped for 10 s`);
  }
}

/** Returns a tree's size in bytes, ignoring files that are deleted concurrently. */
async function sizeOf(path: string): Promise<number> {
  let bytes = 0;
  for (const entry of await readdir(path, { withFileTypes: true, recursive: true })) {
    if (!entry.isFile()) continue;
    const found = await stat(join(entry.parentPath, entry.name)).catch(() => undefined);
    bytes += found?.size ?? 0;
  }
  return bytes;
}

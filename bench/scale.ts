/**
 * `scale`: what it costs to have many files. Masters as processes of the compiled code, on one machine, journal fsynced by a
 * majority; clients that speak the RPC alone. Files are made in batches, a thousand to a directory, and then as many again
 * as fit (half of all, at most a million) in one wide directory. Then they are looked up and listed, all masters restart
 * after a clean stop and after a SIGKILL under load, the state is checked, trees are changed and removed, and a new member gets a snapshot while
 * files are made.
 *
 * With `--filled` one master begins with all files in its state (filled-state.ts), and what is measured is what it weighs, its
 * start, and a new member, first at rest and then beside creates: ten million files take minutes then, not an hour.
 *
 * Pauses are those of the leader's event loop; a turn is a pause without the time in which the leader waited for a
 * processor, as it does where the clients and a new member have to share two with it, or the host of a virtual machine has them.
 * The CPU time per operation is told beside the rates for the same reason. With `--apart` nothing need be taken off: the leader has one
 * processor for all its threads, and everybody else the others. Its pauses are what counts then; rates are those of who is crowded.
 */
import { rmSync } from "node:fs";
import { mkdtemp, readdir, stat } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { WeirError } from "../src/lib/errors.ts";
import { type InodeId, rootInodeId } from "../src/lib/ids.ts";
import type { ClientCommand } from "../src/rpc/client-commands.ts";
import { unwrap } from "../src/rpc/command-result.ts";
import { masterApi } from "../src/rpc/master-api.ts";
import type { MasterConnection } from "../src/rpc/master-connection.ts";
import { createCommand, MasterCluster, TestSession } from "../test/integration/master-cluster.ts";
import { eventually } from "../test/lib/eventually.ts";
import { damageIn } from "../test/lib/fsck.ts";
import { ControlledProcess, programOf } from "../test/lib/local-cluster.ts";
import { startNatsServer, type TestNatsServer } from "../test/lib/nats-server.ts";
import { buildForBench } from "./build.ts";
import { compare, type Figure, figure, type Peer, shown } from "./figure.ts";
import { fillState } from "./filled-state.ts";
import { onInterruption } from "./interruption.ts";
import type { BenchOptions } from "./main.ts";
import { type Longest, longestOf, noPauses, PauseWatch } from "./pause-watch.ts";
import { confine, cpuUs, memoryOf, ownProcessors } from "./process-figures.ts";

const batchSize = 64;
/** Batches that are under way. */
const lanes = 16;
const defaultFiles = 1_000_000;
const filesPerDirectory = 1000;
const mostWide = 1_000_000;
/** So many narrow ones, with a million files, are changed as one tree. */
const changedDirectories = 1000;
/** Lookups that are under way, and how many are measured. */
const lookupLanes = 200;
const lookups = 20_000;
const pageSize = 500;
/** Until a master without files serves, one with all of them, and a new one that got them in a snapshot beside commands. */
const firstStartMs = 120_000;
const startMs = 600_000;
const joinMs = 3_600_000;
/** So few entries are retained that a new member has to get a snapshot. */
const retainedEntries = 100;
/** For so long it is looked on while a removed tree is reaped. */
const reapedMs = 10_000;
/** After so long a master does not tell of a pause any more. */
const forgottenMs = 3500;
/** For so long creates are measured without a snapshot: LevelDB has to make good what it puts off in the first seconds. */
const aloneMs = 30_000;
/** Of what is made by the million: no store is to get it. */
const writeType = "MUST_CACHE";
/** Creates before a measurement: those of the compiler. */
const warmFiles = 4096;

export async function run(options: BenchOptions): Promise<Figure[]> {
  buildForBench();
  const directory = await mkdtemp(join(tmpdir(), "weir-bench-scale-"));
  const cluster = await MasterCluster.prepare(directory, {
    count: options.masters,
    master: { retainedEntries },
  });
  let connection: MasterConnection | undefined;
  let nats: TestNatsServer | undefined;
  let worker: ControlledProcess | undefined;
  const goOn = onInterruption(() => {
    for (const each of [...cluster.masters, worker, nats]) each?.signal("SIGKILL");
    // Those that are being killed may still make a file.
    rmSync(directory, { recursive: true, force: true, maxRetries: 10 });
  });
  try {
    for (const each of cluster.masters) each.start();
    await Promise.all(cluster.masters.map((each) => each.ready(firstStartMs)));
    if (options.filled) {
      const directories = await fill(cluster, options);
      connection = cluster.connect();
      return await new Scale(cluster, connection, options).measureFilled(directories);
    }
    connection = cluster.connect();
    // Whoever makes directories above has them made below: an operation on a tree waits for a store that is far behind.
    nats = await startNatsServer();
    worker = workerOf(cluster, nats.url);
    worker.start();
    await worker.ready(firstStartMs);
    return await new Scale(cluster, connection, options).measure();
  } finally {
    connection?.close();
    await worker?.kill();
    await nats?.stop();
    await cluster.close();
    goOn();
  }
}

/** Fills the state of the only master, and starts it again. */
async function fill(cluster: MasterCluster, { files = defaultFiles }: BenchOptions) {
  const [master] = cluster.masters;
  const connection = cluster.connect();
  // It serves sessions once its cluster is made.
  await TestSession.open(connection);
  connection.close();
  await master!.stop();
  const begin = performance.now();
  const directories = await fillState({
    ...{ dataDir: cluster.dataDir(0), files, filesPerDirectory, nameOf },
  });
  const seconds = (performance.now() - begin) / 1000;
  process.stderr.write(`${String(files)} files were put into the state in ${shown(seconds)} s\n`);
  master!.start();
  await master!.ready(startMs);
  return directories;
}

function workerOf(cluster: MasterCluster, natsUrl: string): ControlledProcess {
  const directory = join(cluster.directory, "worker");
  const tiers = [{ medium: "SSD", directories: [join(directory, "ssd")], quotaBytes: 2 ** 28 }];
  return new ControlledProcess({
    name: "worker",
    command: process.execPath,
    args: [...programOf("worker"), "--config", cluster.configPath],
    logPath: join(cluster.directory, "worker.log"),
    environment: {
      WEIR_NATS_URLS: JSON.stringify([natsUrl]),
      WEIR_WORKER_TIERS: JSON.stringify(tiers),
      WEIR_WORKER_SCRATCH_DIR: join(directory, "scratch"),
    },
  });
}

/** What a phase cost: its length, the leader's CPU time. */
interface Cost extends Longest {
  readonly seconds: number;
  readonly leaderUs: number;
}

/** What a new member cost the leader, and its own pauses. */
type Joined = Cost & { readonly restoring: Longest };

class Scale {
  readonly #cluster: MasterCluster;
  readonly #connection: MasterConnection;
  readonly #files: number;
  readonly #isApart: boolean;
  readonly #rows: Figure[] = [];
  readonly #setup: string;
  /** Of narrow ones, in their order. */
  readonly #directories: InodeId[] = [];
  /** Above the first of them. */
  #narrow = 0 as InodeId;
  #wide = 0 as InodeId;

  constructor(cluster: MasterCluster, connection: MasterConnection, options: BenchOptions) {
    const { masters, apart, files = defaultFiles } = options;
    this.#cluster = cluster;
    this.#connection = connection;
    this.#files = files;
    this.#isApart = apart;
    const which = `${String(masters)} masters${apart ? ", the leader on a processor of its own" : ""}`;
    this.#setup = `${which}, ${files.toLocaleString("en-US")} files, fsync`;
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
      const load = this.#loadUntil(session, isLoading);
      await sleep(1000);
      await this.#restart("restart-kill", "SIGKILL to all, under creates", (each) => each.kill());
      isLoading.until = true;
      await load;
      await this.#check();
      await this.#changeTrees(session);
      await this.#join(session);
    } finally {
      clearInterval(keeping);
    }
    return this.#rows;
  }

  /** What a master costs that began with all files. */
  async measureFilled(directories: readonly InodeId[]): Promise<Figure[]> {
    this.#directories.push(...directories);
    await this.#restart("restart-clean", "SIGTERM", (each) => each.stop());
    await this.#restart("restart-kill", "SIGKILL", (each) => each.kill());
    await this.#joinAtRest();
    const session = await TestSession.open(this.#connection);
    const keeping = keep(session);
    try {
      await this.#join(session);
      await this.#weigh();
    } finally {
      clearInterval(keeping);
    }
    return this.#rows;
  }

  /** Files of the wide directory. */
  get wide(): number {
    return Math.min(mostWide, Math.floor(this.#files / 2));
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
    const first = await this.#during(() => this.#narrowFiles(session, 0, tenth));
    const middle = await this.#during(() => this.#narrowFiles(session, tenth, narrow - tenth));
    const wide = await this.#during(() =>
      this.#creates(session, this.wide, (i) => create(this.#wide, nameOf(i))),
    );
    // The last tenth is like the first one, with all others there.
    const last = await this.#during(() => this.#narrowFiles(session, narrow - tenth, narrow));
    const how = `creates of ${String(batchSize)} in a request, ${String(lanes)} outstanding`;
    for (const [name, cost] of [
      ["create-first", first],
      ["create-last", last],
    ] as const) {
      this.#row(name, tenth / cost.seconds, "1/s", `${how}; ${name.slice(7)} 10 %`);
      this.#row(`${name}-cpu-leader`, cost.leaderUs / tenth, "µs", how);
    }
    this.#longest("create", longestOf([first, middle, wide, last]), how);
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
          throw new WeirError("Internal", `Cannot make a directory: ${result.detail}`);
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

  /** Makes `count` files in batches, several of them under way. */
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
          throw new WeirError("Internal", `Cannot make a file: ${refused.detail}`);
        }
      }
    };
    await Promise.all(Array.from({ length: lanes }, lane));
  }

  /** Memory and disk. */
  async #weigh(): Promise<void> {
    const place = await this.#cluster.leader(this.#connection);
    const { resident, peak } = await memoryOf(this.#cluster.masters[place]!.pid!);
    this.#row("resident", resident, "MiB", "leader, after the creates");
    this.#row("resident-peak", peak, "MiB", "leader, since its start");
    await this.#connection.each[place]!.call(
      masterApi.status,
      { exact: true },
      { deadlineMs: 60_000 },
    );
    const bytes = await sizeOf(join(this.#cluster.dataDir(place), "state"));
    this.#row("state-per-file", bytes / this.#files, "bytes", "leader's state on disk");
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
    const cost = await this.#during(() => Promise.all(Array.from({ length: lookupLanes }, lane)));
    const how = `${String(lookups)} lookups of files ${which}, ${String(lookupLanes)} outstanding`;
    this.#row(name, lookups / cost.seconds, "1/s", how);
    this.#row(`${name}-cpu-leader`, cost.leaderUs / lookups, "µs", how);
  }

  /** The wide directory, in pages. */
  async #list(): Promise<void> {
    await sleep(forgottenMs);
    let entries = 0;
    const cost = await this.#during(async () => {
      for (let after: string | undefined; ; ) {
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
      const wanted = `wanted ${String(this.wide)}`;
      throw new WeirError("Internal", `Cannot list: there are ${String(entries)} names, ${wanted}`);
    }
    const how = `${entries.toLocaleString("en-US")} entries in pages of ${String(pageSize)}`;
    this.#row("list", entries / cost.seconds, "entries/s", how);
    this.#row("list-cpu-leader", cost.leaderUs / entries, "µs", how);
    this.#longest("list", cost, how);
  }

  /** Ends all masters, and measures from their start until one answers a linearizable lookup. */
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
    this.#row(name, (performance.now() - begin) / 1000, "s", `${how}; all start at once`);
    await Promise.all(this.#cluster.masters.map((each) => each.ready(startMs)));
  }

  /**
   * Creates until they are told to end, in directories as narrow as the others: in a single one a load of minutes would be other work
   * than one of seconds.
   */
  async #loadUntil(session: TestSession, end: { until: boolean }): Promise<number> {
    const top = await directory(session, `load${String(performance.now())}`);
    let [directories, made] = [0, 0];
    const lane = async () => {
      while (!end.until) {
        const making = createCommand(top, nameOf(directories++), "directory");
        const { results } = await session.send(
          [{ ...making, writeType } as ClientCommand],
          startMs,
        );
        const parent = unwrap(results[0]!, "Cannot make a directory").status!.inode;
        for (let from = 0; from < filesPerDirectory && !end.until; from += batchSize) {
          made += batchSize;
          const names = Array.from({ length: batchSize }, (_, i) => nameOf(from + i));
          await session.send(
            names.map((name) => create(parent, name)),
            startMs,
          );
        }
      }
    };
    await Promise.all(Array.from({ length: lanes }, lane));
    return made;
  }

  /** All of the leader's state, as `weir fsck` checks it. */
  async #check(): Promise<void> {
    const leader = this.#connection.each[await this.#cluster.leader(this.#connection)]!;
    const begin = performance.now();
    const [first] = await damageIn(leader);
    if (first !== undefined) {
      throw new WeirError("Corrupt", `Cannot go on: the checker finds ${JSON.stringify(first)}`);
    }
    this.#row("fsck", (performance.now() - begin) / 1000, "s", "after the SIGKILL; no findings");
  }

  /** The first narrow directories get another owner, the wide one is removed; both go on in the background. */
  async #changeTrees(session: TestSession): Promise<void> {
    await sleep(forgottenMs);
    const options = { deadlineMs: 60_000, idempotent: true };
    const changed = await this.#during(async () => {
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
    this.#row("chown-tree", names / changed.seconds, "1/s", how);
    this.#longest("chown-tree", changed, how);
    await sleep(forgottenMs);
    let seconds = 0;
    const removed = await this.#during(async () => {
      const begin = performance.now();
      await session.do({ kind: "deleteTree", parent: rootInodeId, name: "wide" });
      seconds = (performance.now() - begin) / 1000;
      await sleep(reapedMs);
    });
    const which = `a directory of ${this.wide.toLocaleString("en-US")} files`;
    this.#row("delete-tree", seconds * 1000, "ms", `${which}, until it is out of sight`);
    this.#longest("delete-tree", removed, `${which}, reaped for 10 s`);
  }

  /** A new member gets a snapshot while files are made: their rate meanwhile, over that without. */
  async #join(session: TestSession): Promise<void> {
    const rateOf = async (during: () => Promise<unknown>): Promise<number> => {
      const end = { until: false };
      const load = this.#loadUntil(session, end);
      const begin = performance.now();
      await during();
      const seconds = (performance.now() - begin) / 1000;
      end.until = true;
      return (await load) / seconds;
    };
    await rateOf(() => sleep(3000));
    const alone = await rateOf(() => sleep(aloneMs));
    await sleep(forgottenMs);
    const name = "master-new";
    await this.#startLearner(name);
    let joined: Joined | undefined;
    const beside = await rateOf(async () => (joined = await this.#add(name)));
    const { seconds, restoring, ...longest } = joined!;
    const how = "creates while a learner gets a snapshot, over those without";
    this.#row("snapshot-create-ratio", beside / alone, "×", how);
    this.#row(
      "snapshot",
      seconds,
      "s",
      "until the learner has all that was there when it was added",
    );
    this.#longest("snapshot", longest, how);
    this.#longest("restore", restoring, "of the learner, which shares its processors in any case");
    await rateOf(() => this.#catchUp(name));
    const { pid } = this.#cluster.masters[await this.#cluster.leader(this.#connection)]!;
    const { peak } = await memoryOf(pid!);
    this.#row(
      "snapshot-resident-peak",
      peak,
      "MiB",
      "leader, with the log that it held for the learner",
    );
  }

  /** A snapshot is of no use to the last master unless the log behind it is still there. */
  async #catchUp(name: string): Promise<void> {
    const begin = performance.now();
    const { commitIndex } = await this.#members();
    await eventually("the log behind the snapshot", () => this.#has(name, commitIndex), joinMs);
    const how = "until the learner has what was made during its snapshot too; creates go on";
    this.#row("snapshot-catch-up", (performance.now() - begin) / 1000, "s", how);
    const log = await this.#cluster.log(this.#cluster.masters.length - 1);
    this.#row("snapshots", log.split("snapshot installed").length - 1, "snapshots", how);
  }

  /** A new member gets a snapshot while nothing else is done, and leaves again: what snapshot and restore cost by themselves. */
  async #joinAtRest(): Promise<void> {
    const name = "master-passing";
    const learner = await this.#startLearner(name);
    const { seconds, restoring, ...longest } = await this.#add(name);
    const how = "a learner gets a snapshot, and no files are made meanwhile";
    this.#row("snapshot-at-rest", seconds, "s", how);
    this.#longest("snapshot-at-rest", longest, how);
    this.#longest("restore-at-rest", restoring, `${how}; of the learner`);
    const options = { deadlineMs: startMs, idempotent: false };
    await this.#connection.call(masterApi.removeMember, { name }, options);
    await learner.kill();
  }

  async #startLearner(name: string): Promise<ControlledProcess> {
    await this.#cluster.define(name);
    return this.#cluster.startEmpty(name);
  }

  /** Adds the master that was started last, and waits until it has all that is there now. */
  async #add(name: string): Promise<Joined> {
    const { host, raftPort, rpcPort } = this.#cluster.configs.at(-1)!;
    const toNew = this.#cluster.connect();
    let restoring = noPauses;
    const cost = await this.#during(async () => {
      const request = { name, host, raftPort, rpcPort, promote: false };
      const options = { deadlineMs: startMs, idempotent: true };
      const { commitIndex } = await this.#members();
      await this.#connection.call(masterApi.addMember, request, options);
      const watch = await PauseWatch.start(toNew.each.at(-1)!);
      await eventually("the new member to catch up", () => this.#has(name, commitIndex), joinMs);
      restoring = await watch.end();
    }).finally(() => toNew.close());
    await this.#cluster.masters.at(-1)!.ready(startMs);
    return { ...cost, restoring };
  }

  async #members() {
    const options = { deadlineMs: 60_000, idempotent: true };
    return this.#connection.call(masterApi.clusterMembers, {}, options);
  }

  async #has(name: string, index: number): Promise<boolean> {
    const { members } = await this.#members();
    return (members.find((each) => each.name === name)?.matchIndex ?? 0) >= index;
  }

  /** Runs `use`, and tells what it cost the leader. */
  async #during(use: () => Promise<unknown>): Promise<Cost> {
    const place = await this.#cluster.leader(this.#connection);
    const { pid } = this.#cluster.masters[place]!;
    const rejoin = this.#isApart ? await this.#setApart(pid!) : undefined;
    const pauses = await PauseWatch.start(this.#connection.each[place]!);
    const before = await cpuUs(pid!);
    const begin = performance.now();
    await use();
    const seconds = (performance.now() - begin) / 1000;
    const leaderUs = (await cpuUs(pid!)) - before;
    const longest = await pauses.end();
    await rejoin?.();
    return { seconds, leaderUs, ...longest };
  }

  /** Leaves the first processor to one master; resolves with what gives all of them back to everybody. */
  async #setApart(leader: number): Promise<() => Promise<void>> {
    const all = await ownProcessors();
    const pids = [process.pid, ...this.#cluster.masters.flatMap(({ pid }) => pid ?? [])];
    for (const pid of pids) await confine(pid, pid === leader ? all.slice(0, 1) : all.slice(1));
    return async () => {
      for (const pid of pids) await confine(pid, all);
    };
  }

  #longest(name: string, { pauseMs, turnMs, sleeperMs }: Longest, how: string): void {
    // It sleeps among the clients: of a processor that they have not it tells nothing.
    const sleeper = { name: "a thread that only sleeps", value: sleeperMs, lowerIsBetter: true };
    this.#row(`${name}-pause-max`, pauseMs, "ms", how, this.#isApart ? undefined : sleeper);
    this.#row(`${name}-turn-max`, turnMs, "ms", `${how}; without waiting for a processor`);
  }

  #row(name: string, value: number, unit: string, how: string, peer?: Peer): void {
    const ours = figure("scale", name, value, unit, `${this.#setup}; ${how}`);
    this.#rows.push(peer === undefined ? ours : compare(ours, peer));
    // With many files it takes long, and what was measured is worth something if a later step fails.
    process.stderr.write(`${name}: ${shown(value)} ${unit}\n`);
  }
}

function keep(session: TestSession): NodeJS.Timeout {
  return setInterval(() => {
    session.connection
      .call(
        masterApi.keepSession,
        { session: session.id },
        { deadlineMs: 30_000, idempotent: true },
      )
      // While no master runs; each create keeps the session too.
      .catch(() => undefined);
  }, 5000);
}

async function directory(session: TestSession, name: string): Promise<InodeId> {
  return eventually(`"${name}" to be made`, async () => {
    return (await session.create(rootInodeId, name, "directory")).status!.inode;
  });
}

function create(parent: InodeId, name: string): ClientCommand {
  return { ...createCommand(parent, name), writeType } as ClientCommand;
}

/** Of twelve characters, as names of people's files are on average. */
function nameOf(file: number): string {
  return `file${String(file).padStart(8, "0")}`;
}

/** Bytes of all files below a directory; one that goes meanwhile counts nothing. */
async function sizeOf(path: string): Promise<number> {
  let bytes = 0;
  for (const entry of await readdir(path, { withFileTypes: true, recursive: true })) {
    if (!entry.isFile()) continue;
    const found = await stat(join(entry.parentPath, entry.name)).catch(() => undefined);
    bytes += found?.size ?? 0;
  }
  return bytes;
}

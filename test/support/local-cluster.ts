/**
 * A whole cluster of real processes on loopback, for tests, the fault harness and benches:
 * masters, workers with their NATS servers, and a mount where asked. Ports are free ones, state lies under one
 * directory.
 *
 * Invariant: every process is ended through the handle with which it was started; `close` leaves
 * none, and no mount.
 */
import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { closeSync, fstatSync, openSync, readdirSync, readFileSync } from "node:fs";
import { mkdir, readFile, rm, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { stringify } from "yaml";
import { type Initialized, initializeCluster } from "../../src/client/procedures/initialize.ts";
import { type Config, loadConfig } from "../../src/lib/config/config.ts";
import {
  identify,
  type ProcessIdentity,
  signalProcess,
} from "../../src/lib/os/process-identity.ts";
import { eventually } from "./eventually.ts";
import { freePorts } from "./free-ports.ts";
import { damageAtTheEnd } from "./fsck.ts";
import { ensureCredentials } from "../../src/security/tls/authority.ts";
import { type Credentials, loadCredentials } from "../../src/security/tls/credentials.ts";
import type { CertificateRole } from "../../src/security/principal.ts";

const repository = fileURLToPath(new URL("../..", import.meta.url));
const loopback: Host = { address: "127.0.0.1", command: [] };

/** Where a process runs, if not on loopback like all others. */
export interface Host {
  readonly address: string;
  /** The command prefix that runs a process on this host. */
  readonly command: readonly string[];
}

export interface LocalClusterOptions {
  readonly directory: string;
  readonly masters?: 1 | 3 | 5;
  readonly workers?: number;
  /** Configuration overrides for all processes, by section. */
  readonly overrides?: {
    readonly [Section in "master" | "worker" | "client" | "fuse" | "security" | "metrics"]?: object;
  };
  /** Two ports per master (RPC first). Default: free ports. */
  readonly ports?: readonly number[] | undefined;
  /** Returns the host for `master-1`, `worker-1` and so on, or undefined for loopback. */
  readonly hostOf?: (name: string) => Host | undefined;
  /** Returns extra environment variables for the named process. */
  readonly environmentOf?: (name: string, config: Config) => Readonly<Record<string, string>>;
  /** Returns the directory of the built package that the named process runs. Default: this tree. */
  readonly packageOf?: ((name: string) => string) | undefined;
  /** Tier quotas of each worker. */
  readonly quotaBytes?: { readonly MEM: number; readonly SSD: number } | undefined;
  /** Extra processes to start with the cluster. They wait for the masters themselves. */
  readonly beside?: (cluster: LocalCluster) => readonly ControlledProcess[];
  /** Milliseconds to wait for a process to say READY. */
  readonly startTimeoutMs?: number;
}

export class LocalCluster {
  readonly directory: string;
  readonly configPath: string;
  readonly config: Config;
  readonly masters: readonly ControlledProcess[];
  readonly workers: readonly ControlledProcess[];
  readonly #hostOf: (name: string) => Host;
  readonly #environmentOf: LocalClusterOptions["environmentOf"];
  readonly #packageOf: LocalClusterOptions["packageOf"];

  private constructor(options: LocalClusterOptions, configPath: string, config: Config) {
    this.directory = options.directory;
    this.configPath = configPath;
    this.config = config;
    this.#hostOf = hostsOf(options);
    this.#environmentOf = options.environmentOf;
    this.#packageOf = options.packageOf;
    this.masters = config.masters.map(({ name }) =>
      this.process(name, "master", ["--name", name], {
        WEIR_MASTER_DATA_DIR: join(options.directory, name),
        ...(servesStale(options) && { WEIR_MASTER_SERVE_STALE_METADATA: "true" }),
      }),
    );
    const { MEM, SSD } = options.quotaBytes ?? { MEM: 2 ** 29, SSD: 2 ** 32 };
    this.workers = Array.from({ length: options.workers ?? 2 }, (_, i) => {
      const name = `worker-${i + 1}`;
      const tiers = [
        { medium: "MEM", directories: [join(options.directory, name, "mem")], quotaBytes: MEM },
        { medium: "SSD", directories: [join(options.directory, name, "ssd")], quotaBytes: SSD },
      ];
      return this.process(name, "worker", [], {
        WEIR_WORKER_TIERS: JSON.stringify(tiers),
        WEIR_WORKER_DATA_DIR: join(options.directory, name, "data"),
        WEIR_WORKER_SCRATCH_DIR: join(options.directory, name, "scratch"),
        WEIR_WORKER_HOST: this.#hostOf(name).address,
      });
    });
  }

  /** Starts all masters and workers, initializes the cluster, and waits until each says READY. */
  static async start(options: LocalClusterOptions): Promise<LocalCluster> {
    const masterCount = options.masters ?? 3;
    const ports = options.ports ?? (await freePorts(2 * masterCount));
    await mkdir(join(options.directory, "root"), { recursive: true });
    const { master, worker, client, fuse, security } = options.overrides ?? {};
    const hostOf = hostsOf(options);
    const certsDir = join(options.directory, "certs");
    await ensureCredentials(certsDir, "weir");
    const text = stringify({
      masters: Array.from({ length: masterCount }, (_, i) => ({
        name: `master-${i + 1}`,
        host: hostOf(`master-${i + 1}`).address,
        rpcPort: ports[2 * i],
        raftPort: ports[2 * i + 1],
      })),
      master: {
        rootUri: `file://${join(options.directory, "root")}`,
        // Tests kill workers in the middle of uploads, which then wait for this long.
        workerSuspectMs: 10_000,
        ...master,
      },
      worker: { localRoots: ["/"], ...worker },
      client: { ...client },
      metrics: { masterPort: 0, workerPort: 0, mountPort: 0, ...options.overrides?.metrics },
      security: { certsDir, ...security },
      fuse: { mountPoint: join(options.directory, "mnt"), ...fuse },
    });
    const configPath = join(options.directory, "weir.yaml");
    await writeFile(configPath, text);
    // Clients in this process get the same data threads as the processes that it starts.
    const environment = { WEIR_CLIENT_DATA_THREADS: process.env["WEIR_CLIENT_DATA_THREADS"] };
    const config = loadConfig({ file: { path: configPath, text }, environment });
    const cluster = new LocalCluster(options, configPath, config);
    const beside = options.beside?.(cluster) ?? [];
    try {
      const others = [...cluster.workers, ...beside];
      for (const each of [...cluster.masters, ...others]) each.start();
      await Promise.all(cluster.masters.map((each) => each.ready(options.startTimeoutMs)));
      await cluster.initialize();
      await Promise.all(others.map((each) => each.ready(options.startTimeoutMs)));
    } catch (error) {
      await Promise.all(beside.map((each) => each.kill()));
      await cluster.close();
      throw error;
    }
    return cluster;
  }

  /** Does what `weir cluster init` does. */
  initialize(): Promise<Initialized> {
    return initializeCluster(this.config, { timeoutMs: 60_000 });
  }

  credentials(role: CertificateRole = "admin"): Credentials | undefined {
    return loadCredentials(this.config, role);
  }

  /** Returns an unstarted process for `src/<part>/main.ts` with this cluster's configuration. */
  process(
    name: string,
    part: string,
    args: readonly string[],
    environment: Readonly<Record<string, string>> = {},
  ): ControlledProcess {
    const program = programOf(part, this.#packageOf?.(name));
    return new ControlledProcess({
      name,
      ...on(this.#hostOf(name), [
        ...[process.execPath, ...program, "--config", this.configPath],
        ...args,
      ]),
      isSupervisor: part === "fuse",
      logPath: join(this.directory, `${name}.log`),
      environment: { ...environment, ...this.#environmentOf?.(name, this.config) },
    });
  }

  /** Kills all workers and starts new ones with empty storage. */
  async replaceWorkers(): Promise<void> {
    await Promise.all(this.workers.map((each) => each.kill()));
    for (const each of this.workers) {
      await rm(join(this.directory, each.name), { recursive: true });
      each.start();
    }
    await Promise.all(this.workers.map((each) => each.ready()));
  }

  /** Kills all processes and checks the state with fsck. The caller removes the directory. */
  async close(): Promise<void> {
    const masters = this.config.masters.map(({ name, host, rpcPort: port }, place) => ({
      host,
      port,
      dataDir: join(this.directory, name),
      process: { running: this.masters[place]!.running, kill: () => this.masters[place]!.end() },
    }));
    const endAll = () => Promise.all([...this.workers, ...this.masters].map((each) => each.end()));
    assert.deepEqual(await damageAtTheEnd(masters, this.credentials()).finally(endAll), []);
  }

  /** Kills all processes without running fsck. */
  async kill(): Promise<void> {
    await Promise.all([...this.workers, ...this.masters].map((each) => each.kill()));
  }
}

/**
 * Tests share clusters, and examine the namespace while they have stopped the workers or a UFS. That
 * would work only until some name on the path is a minute old. Benchmarks keep the default.
 */
function servesStale({ overrides, packageOf }: LocalClusterOptions): boolean {
  const isChosen = "serveStaleMetadata" in (overrides?.master ?? {});
  return "describe" in globalThis && !isChosen && packageOf === undefined;
}

function hostsOf({ hostOf }: LocalClusterOptions): (name: string) => Host {
  return (name) => hostOf?.(name) ?? loopback;
}

/** Returns the command line that runs `words` on the host. */
function on(host: Host, words: readonly string[]): { command: string; args: readonly string[] } {
  const [command, ...args] = [...host.command, ...words];
  return { command: command!, args };
}

/**
 * Selects the built program, which starts faster, if `WEIR_TEST_DIST` is set or an `installed`
 * package is given, else the source.
 */
export function programOf(part: string, installed?: string): readonly string[] {
  if (installed !== undefined || process.env["WEIR_TEST_DIST"] === "1") {
    return [join(installed ?? repository, "dist/programs", part, "main.js")];
  }
  return ["--import", "tsx", join(repository, "src", part, "main.ts")];
}

interface ProcessOptions {
  /** Whether a child process does the work. The child is paused and killed with its parent. */
  readonly isSupervisor?: boolean;
  readonly name: string;
  readonly command: string;
  readonly args: readonly string[];
  readonly logPath: string;
  readonly environment: Readonly<Record<string, string>>;
}

/** A process that can be killed, paused and started again. Its output goes to its log file. */
export class ControlledProcess {
  readonly name: string;
  readonly #options: ProcessOptions;
  #child: ChildProcess | undefined;
  /** Offset in the log file at the latest start. */
  #logFrom = 0;

  constructor(options: ProcessOptions) {
    this.name = options.name;
    this.#options = options;
  }

  get pid(): number | undefined {
    return this.running ? this.#child!.pid : undefined;
  }

  /** The serving process of a mount; during a restart also its successor. */
  get servers(): ProcessIdentity[] {
    return this.#options.isSupervisor === true ? this.#children() : [];
  }

  /** The NATS server that a worker runs now. `pause` does not affect it. */
  get natsServer(): ProcessIdentity | undefined {
    return this.#children().find(({ pid }) => commandLineOf(pid).includes("nats-server"));
  }

  #children(): ProcessIdentity[] {
    const { pid } = this;
    if (pid === undefined) return [];
    const children = readFileSync(`/proc/${pid}/task/${pid}/children`, "latin1");
    return children.split(" ").flatMap((child) => identify(Number(child)) ?? []);
  }

  get running(): boolean {
    const child = this.#child;
    return child?.pid !== undefined && child.exitCode === null && child.signalCode === null;
  }

  /** @throws Error if the process is already running */
  start(): void {
    if (this.running) throw new Error(`Cannot start ${this.name}: it runs already`);
    const { command, args, logPath, environment } = this.#options;
    // Append, to keep the output of earlier starts.
    const log = openSync(logPath, "a");
    this.#logFrom = fstatSync(log).size;
    this.#child = spawn(command, args, {
      cwd: repository,
      stdio: ["ignore", log, log],
      env: { ...process.env, ...environment },
    });
    closeSync(log);
    this.#child.on("error", () => undefined);
  }

  /** Returns an unstarted process on loopback with these settings, but another `main.js`. */
  withProgram(file: string): ControlledProcess {
    const { args } = this.#options;
    const own = [file, ...args.slice(args.indexOf("--config"))];
    return new ControlledProcess({ ...this.#options, args: own });
  }

  /**
   * Returns an unstarted second process with these settings, and a log of its own. `prefix` replaces
   * the command that runs it on its host.
   */
  double(
    name: string,
    changes: { prefix?: readonly string[]; environment?: Readonly<Record<string, string>> } = {},
  ): ControlledProcess {
    const { command, args, logPath, environment } = this.#options;
    const words = [command, ...args];
    const program = words.splice(words.indexOf(process.execPath));
    return new ControlledProcess({
      ...this.#options,
      ...on({ ...loopback, command: changes.prefix ?? words }, program),
      name,
      logPath: join(dirname(logPath), `${name}.log`),
      environment: { ...environment, ...changes.environment },
    });
  }

  /** Returns the output since the latest start. */
  async log(): Promise<string> {
    return (await readFile(this.#options.logPath)).toString("utf8", this.#logFrom);
  }

  /** Waits for the READY line and returns its fields. */
  async ready(timeoutMs = 30_000): Promise<Record<string, unknown>> {
    return await eventually(
      `${this.name} to be ready (see ${this.#options.logPath})`,
      async () => {
        const log = await this.log();
        const line = /^READY (.*)$/m.exec(log);
        if (line !== null) return JSON.parse(line[1]!) as Record<string, unknown>;
        if (!this.running) throw new Error(`${this.name} ended:\n${log.slice(-2000)}`);
        return undefined;
      },
      timeoutMs,
    ).catch(async (cause: unknown) => {
      // The log is deleted with the test's directory, so the report has to include it.
      const end = (await this.log()).slice(-2000);
      throw new Error(`${(cause as Error).message}\n${end}`, { cause });
    });
  }

  /** Sends a signal without waiting for its effect. */
  signal(signal: NodeJS.Signals): void {
    this.#child?.kill(signal);
  }

  /** Resolves with the exit status when the process has ended, whoever ended it. */
  async gone(): Promise<number | null> {
    if (this.#child !== undefined && this.running) await once(this.#child, "exit");
    return this.#child?.exitCode ?? null;
  }

  pause(): void {
    this.#child?.kill("SIGSTOP");
    for (const server of this.servers) signalProcess(server, "SIGSTOP");
  }

  resume(): void {
    this.#child?.kill("SIGCONT");
    for (const server of this.servers) signalProcess(server, "SIGCONT");
  }

  /** kill -9, also of a paused process; resolves when it is gone. */
  async kill(): Promise<void> {
    const { servers, natsServer } = this;
    // The NATS server must end by itself.
    const children = natsServer === undefined ? servers : [...servers, natsServer];
    const ending = this.#end("SIGKILL");
    for (const server of servers) signalProcess(server, "SIGKILL");
    await ending;
    await eventually(`the children of ${this.name} to exit`, () =>
      children.some(hasThreads) ? undefined : true,
    );
  }

  /** SIGTERM; resolves with the exit status when it has ended by itself. */
  async stop(): Promise<number | null> {
    await this.#end("SIGTERM");
    return this.#child?.exitCode ?? null;
  }

  /** Kills the process after a test. Under c8, first lets it exit, which writes its coverage. */
  async end(): Promise<void> {
    if (process.env["NODE_V8_COVERAGE"]) {
      await Promise.race([this.stop(), delay(20_000, undefined, { ref: false })]);
    }
    await this.kill();
  }

  async #end(signal: NodeJS.Signals): Promise<void> {
    const child = this.#child;
    if (child === undefined || !this.running) return;
    const exited = once(child, "exit");
    child.kill(signal);
    await exited;
  }
}

function commandLineOf(pid: number): string {
  try {
    return readFileSync(`/proc/${pid}/cmdline`, "latin1");
  } catch {
    return "";
  }
}

/** A killed process is a zombie before its last thread has closed its files. */
function hasThreads({ pid }: ProcessIdentity): boolean {
  try {
    return readdirSync(`/proc/${pid}/task`).length > 1 || identify(pid) !== undefined;
  } catch {
    return false;
  }
}

/** Runs `use` on a cluster in a temporary directory, then removes both. */
export async function withCluster<T>(
  options: LocalClusterOptions,
  use: (cluster: LocalCluster) => Promise<T>,
): Promise<T> {
  const cluster = await LocalCluster.start(options);
  try {
    return await use(cluster);
  } finally {
    await cluster.close();
    await rm(options.directory, { recursive: true, force: true });
  }
}

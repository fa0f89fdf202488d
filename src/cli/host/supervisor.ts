/**
 * Runs a joined host's processes and its agent without a service manager. It restarts a process that
 * exits, and reports on each through a file in the `run` directory.
 */
import { spawn } from "node:child_process";
import { closeSync, existsSync, openSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { sleep } from "../../lib/clock.ts";
import type { Config } from "../../lib/config/config.ts";
import { logOf } from "../../lib/config/local-layout.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { summarisingLines } from "../../lib/logs/repeats.ts";
import { RotatedLog } from "../../lib/logs/rotation.ts";
import { readPidFile, removePidFile } from "../../lib/os/pid-file.ts";
import { lockHolder, takeLock } from "../../lib/os/pid-lock.ts";
import { replaceFile } from "../../lib/os/private-files.ts";
import { isAlive, type ProcessIdentity, signalProcess } from "../../lib/os/process-identity.ts";
import { programFile } from "../../lib/package.ts";
import { policies } from "../../lib/retry/policies.ts";
import { pollUntil } from "../../lib/retry/retry.ts";
import { SupervisedChild } from "../start/child.ts";
import { workerTuning } from "../start/local-config.ts";
import { runAgent } from "./agent.ts";
import type { HostFiles } from "./files.ts";
import {
  type HostLayout,
  type HostRecord,
  processesOf,
  type ProcessRole,
  requireRecord,
} from "./layout.ts";

/** A way to keep a host's processes running. */
export interface Runner {
  isRunning(): boolean;
  /** Starts the processes that are not running. It does not wait for them. */
  start(): Promise<void>;
  /** Stops all processes in order. Returns a message for each that did not stop cleanly. */
  stop(): Promise<string[]>;
  /** Returns whether a process is ready. @throws WeirError with its error if it keeps exiting */
  isReady(role: ProcessRole): boolean;
  /** Says where the log of a process is. */
  logOf(role: ProcessRole): string;
}

export const tokenVariable = "WEIR_JOIN_TOKEN";
const graceMs = 5000;

const statePath = (layout: HostLayout, role: ProcessRole) => join(layout.run, `${role}.state`);
const stopPath = (layout: HostLayout) => join(layout.run, "stopped.json");
const pidOf = (layout: HostLayout, role: string) => readPidFile(join(layout.run, `${role}.pid`));

/** Supervises the host until `signal` aborts. Returns what `Runner.stop` does. */
export async function supervise(
  files: HostFiles,
  onEvent: (line: string) => void,
  signal: AbortSignal,
): Promise<string[]> {
  const { layout } = files;
  const record = requireRecord(layout);
  const lock = takeLock(layout.lock);
  try {
    const roles = processesOf(record);
    const { config } = files;
    for (const each of roles) rmSync(statePath(layout, each), { force: true });
    rmSync(stopPath(layout), { force: true });
    await stopOrphans(layout, config);
    const children = roles.map((role) => ({ role, child: childOf(files, record, role, onEvent) }));
    await Promise.all(children.map(({ child }) => child.start()));
    for (const { role, child } of children) void report(statePath(layout, role), child, signal);
    const rotation = new RotatedLog(logOf(layout, "host"), config.logs).start();
    await runAgent(files, summarisingLines(onEvent), signal);
    rotation.stop();
    const failures: string[] = [];
    for (const { role, child } of children.reverse()) {
      // A master has nothing to save, and one that was just removed is exiting with an error anyway.
      const mayLoseData = role !== "master" && child.readiness() !== undefined;
      if (!(await child.stop(stopTimeoutMs(config, role))) && mayLoseData) {
        failures.push(`The ${role} did not stop cleanly. Log: ${child.log}`);
      }
    }
    replaceFile(stopPath(layout), JSON.stringify(failures));
    return failures;
  } finally {
    lock.release();
  }
}

function childOf(
  { layout, config: { logs } }: HostFiles,
  { name, mountOptions }: HostRecord,
  role: ProcessRole,
  onEvent: (line: string) => void,
): SupervisedChild {
  const args = [
    programFile(`${role === "mount" ? "fuse" : role}/main`),
    ...["--config", layout.config],
    ...(role === "master" ? ["--name", name] : []),
    ...(role === "mount" && mountOptions ? ["--options", mountOptions] : []),
  ];
  const environment = {
    [tokenVariable]: "",
    ...(role === "worker" && workerTuning),
  };
  const spec = { name: role, program: process.execPath, args, environment, logs };
  return new SupervisedChild(spec, layout, onEvent);
}

/** Writes "ready" once the process is, and until then the reason for which it keeps exiting. */
async function report(path: string, child: SupervisedChild, signal: AbortSignal): Promise<void> {
  for (let state = ""; state !== "ready" && !signal.aborted;) {
    state = await child.ready(Number.POSITIVE_INFINITY, signal).then(
      () => "ready",
      (error: unknown) => toWeirError(error, `Cannot start the ${child.name}`).message,
    );
    try {
      replaceFile(path, state);
    } catch {
      // A full disk must not end the supervisor.
    }
    await sleep(policies.slow.maxMs, signal).catch(() => undefined);
  }
}

function stopTimeoutMs({ gateway, client, worker }: Config, role: ProcessRole): number {
  // After its write-back, a worker moves the remaining dirty data from memory to disk.
  const ownMs = {
    gateway: gateway.shutdownTimeoutMs,
    mount: client.operationTimeoutMs + 10_000,
    worker: worker.shutdownTimeoutMs + 600_000,
    master: 0,
  };
  return ownMs[role] + graceMs;
}

/** Stops the processes that a killed supervisor has left. */
async function stopOrphans(layout: HostLayout, config: Config): Promise<void> {
  for (const role of ["gateway", "mount", "worker", "master"] as const) {
    const orphan = pidOf(layout, role);
    if (orphan !== undefined && !(await terminate(orphan, stopTimeoutMs(config, role)))) {
      signalProcess(orphan, "SIGKILL");
    }
    removePidFile(layout.run, role);
  }
}

function terminate(target: ProcessIdentity, timeoutMs?: number): Promise<boolean> {
  for (const each of ["SIGTERM", "SIGCONT"] as const) signalProcess(target, each);
  return pollUntil(policies.localPoll, { timeoutMs }, () => !isAlive(target));
}

/** Controls a supervisor in the background. */
export class Daemon implements Runner {
  protected readonly files: HostFiles;

  constructor(files: HostFiles) {
    this.files = files;
  }

  isRunning(): boolean {
    return lockHolder(this.files.layout.lock) !== undefined;
  }

  async start(): Promise<void> {
    if (this.isRunning()) return;
    const { layout } = this.files;
    const record = requireRecord(layout);
    for (const role of processesOf(record)) rmSync(statePath(layout, role), { force: true });
    const path = logOf(layout, "host");
    const log = openSync(path, "a", 0o600);
    const args = [programFile("cli/main"), "host", "run", "--dir", layout.home];
    const child = spawn(process.execPath, args, {
      cwd: "/",
      env: { ...process.env, [tokenVariable]: undefined },
      detached: true,
      stdio: ["ignore", log, log],
    });
    closeSync(log);
    const hasEnded = () => (child.exitCode ?? child.signalCode) !== null;
    await pollUntil(policies.localPoll, {}, () => this.isRunning() || hasEnded());
    if (!this.isRunning()) {
      throw new WeirError("Unavailable", `Cannot start the host's supervisor. Log: ${path}`);
    }
  }

  async stop(): Promise<string[]> {
    const { layout, config } = this.files;
    const supervisor = lockHolder(layout.lock);
    if (supervisor !== undefined) await terminate(supervisor);
    await stopOrphans(layout, config);
    if (supervisor === undefined) return [];
    return existsSync(stopPath(layout))
      ? (JSON.parse(readFileSync(stopPath(layout), "utf8")) as string[])
      : [`The supervisor did not stop cleanly. Log: ${logOf(layout, "host")}`];
  }

  isReady(role: ProcessRole): boolean {
    const { layout } = this.files;
    const path = statePath(layout, role);
    const state = existsSync(path) ? readFileSync(path, "utf8") : undefined;
    if (!this.isRunning()) {
      const log = logOf(layout, "host");
      throw new WeirError("Unavailable", `Cannot start: the supervisor has ended. Log: ${log}`);
    }
    if (state !== undefined && state !== "ready") throw new WeirError("Unavailable", state);
    return state === "ready" && pidOf(layout, role) !== undefined;
  }

  logOf(role: ProcessRole): string {
    return logOf(this.files.layout, role);
  }
}

/** Supervises the host in this process. */
export class Foreground extends Daemon {
  readonly #stopping = new AbortController();
  readonly #onEvent: (line: string) => void;
  #ended: Promise<string[]> = Promise.resolve([]);

  constructor(files: HostFiles, onEvent: (line: string) => void) {
    super(files);
    this.#onEvent = onEvent;
  }

  override async start(): Promise<void> {
    this.#ended = supervise(this.files, this.#onEvent, this.#stopping.signal);
    // `stop` reports a failure, and `isReady` notices it.
    this.#ended.catch(() => undefined);
  }

  override stop(): Promise<string[]> {
    this.#stopping.abort();
    return this.#ended;
  }
}

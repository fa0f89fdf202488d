/**
 * Runs a worker's own nats-server: starts it, restarts it with backoff, and reloads it when the
 * worker's certificate or the accepted logins change.
 *
 * Invariants
 * 1. The kernel kills the server when this process ends, even by SIGKILL. No file remains either.
 * 2. The server keeps the port of its first start, because the worker has advertised it.
 */
import { type ChildProcess, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { closeSync, openSync, unlinkSync, writeFileSync, fstatSync, writeSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { findListener, type LoopbackListener } from "../../lib/os/loopback-listener.ts";
import { hasVersion, natsCommand } from "../../lib/os/nats-program.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";

export interface ChildServerOptions {
  /** 0 selects a free port. */
  readonly port: number;
  /** Returns the text of the configuration file. */
  readonly configOf: (port: number, hasLoopback: boolean) => Promise<string>;
  /** The oldest version that gets a loopback listener. Default: none does. */
  readonly loopbackSince?: string | undefined;
  /** Returns a value that changes whenever the server has to reload its files. */
  readonly revision: () => string | undefined;
  /** Whether the worker is connected to the server. */
  readonly responds: () => boolean;
  readonly logger: Logger;
  /** The interval of the checks of `revision` and `responds`. Default: 1 s. */
  readonly checkMs?: number | undefined;
}

const operation = "Cannot start nats-server";
/** A server that fails this many checks in a row is hung, and is replaced. */
const hungAfterChecks = 30;
/** A server that has run for this long is restarted without backoff. */
const stableMs = 10_000;
const startTimeoutMs = 60_000;
const environment = {
  // The heap is small compared with the data that passes through it, so by default Go collects
  // garbage too often. GODEBUG lets it reuse freed memory without page faults.
  GOGC: "400",
  GODEBUG: "madvdontneed=0",
};

export class ChildServer {
  readonly #options: ChildServerOptions;
  readonly #logger: Logger;
  readonly #stopping = new AbortController();
  #port: number;
  #configuredPort = 0;
  #hasLoopback = false;
  #loopback: Promise<LoopbackListener | undefined> | undefined;
  #child: ChildProcess | undefined;
  /** Resolves when the latest process has ended. */
  #ended: Promise<unknown> = Promise.resolve();
  /** False until the server handles SIGHUP, which would kill it before. */
  #isReady = false;
  #revision: string | undefined;
  /** The descriptor of the running server's configuration file. */
  #file: number | undefined;
  #failedChecks = 0;
  #supervising: Promise<void> | undefined;

  private constructor(options: ChildServerOptions) {
    this.#options = options;
    this.#logger = options.logger;
    this.#port = options.port;
  }

  /**
   * Resolves once the server accepts connections.
   * @throws WeirError `Unavailable` with a hint, if the program is missing or the port is taken
   */
  static async start(options: ChildServerOptions): Promise<ChildServer> {
    const server = new ChildServer(options);
    await server.#launch();
    server.#supervising = server.#supervise();
    return server;
  }

  get port(): number {
    return this.#port;
  }

  get pid(): number | undefined {
    return this.#child?.pid;
  }

  get hasLoopback(): boolean {
    return this.#hasLoopback;
  }

  /**
   * Returns the running server's loopback listener, or undefined if none can be verified.
   * @throws WeirError `Unavailable` while the server restarts
   */
  async loopback(): Promise<LoopbackListener | undefined> {
    if (!this.#isReady) throw new WeirError("Unavailable", "nats-server is restarting");
    return this.#loopback;
  }

  async stop(): Promise<void> {
    this.#stopping.abort();
    // The server stores nothing, and a hung one would ignore other signals.
    this.#child?.kill("SIGKILL");
    await this.#supervising;
  }

  async #supervise(): Promise<void> {
    const { signal } = this.#stopping;
    const timer = setInterval(() => this.#check(), this.#options.checkMs ?? 1000);
    for (const retry = new Retry(policies.restart, { signal }); ;) {
      const startMs = performance.now();
      await this.#ended;
      if (signal.aborted) break;
      const { exitCode, signalCode } = this.#child!;
      this.#logger.warn({ exitCode, signalCode }, "nats-server has ended; restarting it");
      if (performance.now() - startMs > stableMs) retry.reset();
      try {
        if (await retry.again()) await this.#launch();
      } catch (err) {
        if (!signal.aborted) this.#logger.error({ err }, "cannot restart nats-server");
      }
    }
    clearInterval(timer);
  }

  #check(): void {
    if (!this.#isReady) return;
    this.#failedChecks = this.#options.responds() ? 0 : this.#failedChecks + 1;
    const revision = this.#options.revision();
    if (this.#failedChecks >= hungAfterChecks) {
      this.#logger.warn({}, "nats-server does not respond; killing it");
      this.#child!.kill("SIGKILL");
    } else if (revision !== this.#revision) {
      this.#reload(revision).catch((err: unknown) =>
        this.#logger.error({ err }, "cannot reload nats-server"),
      );
    }
  }

  async #reload(revision: string | undefined): Promise<void> {
    // The server refuses a reload that changes the address, even to the port that it has chosen.
    const text = await this.#options.configOf(this.#configuredPort, this.#hasLoopback);
    if (!this.#isReady) return;
    // Replace the content in one write, without truncating. An earlier reload may still be
    // reading, and an empty configuration would turn authentication off.
    const padded = Buffer.from(text.padEnd(fstatSync(this.#file!).size));
    if (writeSync(this.#file!, padded, 0, padded.length, 0) < padded.length) {
      throw new WeirError("NoSpace", "Cannot write the configuration of nats-server");
    }
    this.#revision = revision;
    this.#child!.kill("SIGHUP");
  }

  /** Starts one process. If that fails, the process has ended when this rejects. */
  async #launch(): Promise<void> {
    const [program, ...args] = natsCommand();
    const since = this.#options.loopbackSince;
    this.#hasLoopback = since !== undefined && (await hasVersion(args.at(-1)!, since));
    this.#loopback = undefined;
    this.#revision = this.#options.revision();
    this.#configuredPort = this.#port;
    const text = await this.#options.configOf(this.#port, this.#hasLoopback);
    this.#stopping.signal.throwIfAborted();
    this.#failedChecks = 0;
    const file = unlinkedFile(text);
    let child: ChildProcess;
    try {
      child = spawn(program, [...args, "-c", "/proc/self/fd/3"], {
        stdio: ["ignore", "ignore", "pipe", file],
        // The worker's own environment may hold credentials.
        env: environment,
        // A signal for the worker's process group must not end the server before the worker.
        detached: true,
      });
    } catch (error) {
      closeSync(file);
      throw error;
    }
    this.#file = file;
    this.#child = child;
    let reason = "it has ended";
    this.#ended = once(child, "close")
      .catch((error: unknown) => (reason = String(error)))
      .finally(() => {
        this.#isReady = false;
        closeSync(file);
      });
    const timer = setTimeout(() => child.kill("SIGKILL"), startTimeoutMs);
    const isStarted = await new Promise<boolean>((resolve) => {
      void this.#ended.then(() => resolve(false));
      if (child.stderr == null) return;
      createInterface(child.stderr).on("line", (line) => {
        const [, level, message = line] = /\[(INF|WRN|ERR|FTL)\] (.*)/.exec(line) ?? [];
        const port = /^Listening for client connections on .*:(\d+)$/.exec(message)?.[1];
        if (port !== undefined) this.#port = Number(port);
        const local = /^Listening for websocket clients on .*:(\d+)$/.exec(message)?.[1];
        if (local !== undefined) this.#loopback ??= findListener(child.pid!, Number(local));
        if (message.startsWith("Websocket not configured with TLS")) return;
        if (message === "Server is ready") resolve((this.#isReady = true));
        if (level === "FTL" || level === undefined) reason = message;
        // Errors are mostly those of single clients, such as failed handshakes.
        if (level === "INF") this.#logger.debug({ message }, "nats-server");
        else this.#logger.warn({ message }, "nats-server");
      });
    });
    clearTimeout(timer);
    if (isStarted) return;
    const hint = reason.includes("Error listening on port")
      ? "Stop the program on that port, or change worker.nats.port or worker.host"
      : "Check that nats-server is version 2.9 or later";
    throw new WeirError("Unavailable", `${operation}: ${reason}. Hint: ${hint}`);
  }
}

/** Returns the descriptor of a private file without a name. Either directory may be full. */
function unlinkedFile(text: string): number {
  let failure: unknown;
  for (const directory of ["/dev/shm", tmpdir()]) {
    const path = join(directory, `weir-nats-${randomUUID()}`);
    let file: number | undefined;
    try {
      file = openSync(path, "wx", 0o600);
      unlinkSync(path);
      writeFileSync(file, text);
      return file;
    } catch (error) {
      if (file !== undefined) closeSync(file);
      failure = error;
    }
  }
  const { message } = toWeirError(failure, operation);
  throw new WeirError("Unavailable", `${message}. Hint: set TMPDIR to a writable directory`);
}

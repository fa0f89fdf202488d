/** The primary's handle on one child process. */
import { type ChildProcess, spawn } from "node:child_process";
import type { Socket } from "node:net";
import { createInterface } from "node:readline";
import { waitAtMost } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import { type Logger, processLog } from "../../lib/logger.ts";
import { programFile } from "../../lib/package.ts";
import type { MetricSamples } from "../../metrics/registry.ts";
import { type Member, noUsage } from "./member.ts";
import type { Orders, Port, SharedEntry, ToChild, ToPrimary } from "./messages.ts";
import { tickMs } from "./scaling.ts";

/** A silent child first gets no new connections, and is later killed. */
const silentTicks = { avoided: 2000 / tickMs, killed: 60_000 / tickMs };
/** After this time, a scrape uses the child's previous samples. */
const sampleTimeoutMs = 2000;

interface Primary {
  readonly logger: Logger;
  readonly onShared: (entry: SharedEntry) => void;
  readonly scrape: () => Promise<string | undefined>;
}

export class ChildMember implements Member {
  usage = noUsage;
  residentBytes = 0;
  samples: readonly MetricSamples[] = [];
  hasServed = false;
  isStopping = false;
  /** Resolves with the exit status or signal, after the child's last message and log line. */
  readonly ended: Promise<number | string>;
  readonly #process: ChildProcess;
  readonly #primary: Primary;
  /** Sockets on their way to the child. Node would leak those in its queue if the child died. */
  readonly #inTransit = new Map<number, Socket>();
  #reported = { isAccepting: false, open: 0, active: 0 };
  #lastId = 0;
  #silentTicks = 0;
  #onSamples: (() => void) | undefined;

  /** @throws if the system has no room for another process */
  constructor(primary: Primary) {
    const child = spawn(process.execPath, [programFile("gateway/main"), "--child"], {
      stdio: ["ignore", "pipe", "pipe", "ipc"],
      serialization: "advanced",
    });
    child.on("error", (err) => primary.logger.warn({ err }, "cannot control a child process"));
    if (child.pid === undefined) throw new WeirError("Unavailable", "Cannot start a process");
    this.#primary = primary;
    this.#process = child.on("message", (message: ToPrimary) => this.#receive(message));
    for (const input of [child.stdout!, child.stderr!]) {
      createInterface({ input }).on("line", (line) => this.#log(line));
    }
    this.ended = new Promise((resolve) => {
      child.once("close", (status, signal) => {
        this.#release(this.#lastId);
        this.#onSamples?.();
        resolve(signal ?? status!);
      });
    });
  }

  get pid(): number {
    return this.#process.pid!;
  }

  get isAccepting(): boolean {
    const responds = this.#process.connected && this.#silentTicks < silentTicks.avoided;
    return responds && this.#reported.isAccepting && !this.isStopping;
  }

  get open(): number {
    return this.#reported.open + this.#inTransit.size;
  }

  get active(): number {
    return this.#reported.active + this.#inTransit.size;
  }

  accept(port: Port, socket: Socket): void {
    const id = ++this.#lastId;
    this.#inTransit.set(id, socket);
    this.send({ kind: "connection", id, port }, socket);
  }

  tick(orders: Orders): void {
    if (++this.#silentTicks > silentTicks.killed) this.kill();
    else this.send({ kind: "tick", lastId: this.#lastId, logLevel: processLog.level, ...orders });
  }

  /** Updates `samples`. Calls must not overlap. */
  async sample(): Promise<void> {
    if (!this.hasServed) return;
    this.send({ kind: "sample" });
    await waitAtMost(sampleTimeoutMs, new Promise<void>((resolve) => (this.#onSamples = resolve)));
  }

  /** Lets the child finish its requests and exit. */
  stop(): void {
    if (this.hasServed) this.send({ kind: "stop" });
    else this.kill();
    this.isStopping = true;
  }

  kill(): void {
    this.#process.kill("SIGKILL");
  }

  /** Ignores failures, which mean that the child has ended. */
  send(message: ToChild, socket?: Socket): void {
    this.#process.send(message, socket, { keepOpen: true }, () => undefined);
  }

  #receive(message: ToPrimary): void {
    this.#silentTicks = 0;
    switch (message.kind) {
      case "connections":
        this.#reported = message;
        this.#release(message.lastId);
        if (this.hasServed || !message.isAccepting) break;
        this.hasServed = true;
        this.#primary.logger.info({ child: this.pid }, "child process is serving");
        break;
      case "usage":
        // The work of starting is not load.
        if (this.hasServed) this.usage = message;
        this.residentBytes = message.residentBytes;
        break;
      case "samples":
        this.samples = message.samples;
        this.#onSamples?.();
        break;
      case "scrape":
        void this.#primary.scrape().then((text) => this.send({ kind: "scraped", text }));
        break;
      case "shared":
        this.#primary.onShared(message);
    }
  }

  /** Closes the primary's descriptors. A connection stays open while the child has its own. */
  #release(lastId: number): void {
    for (const [id, socket] of this.#inTransit) {
      if (id > lastId) return;
      this.#inTransit.delete(id);
      socket.destroy();
    }
  }

  #log(line: string): void {
    if (isLogRecord(line)) processLog.append(`${line}\n`);
    else if (line !== "") this.#primary.logger.warn({ child: this.pid }, line);
  }
}

function isLogRecord(line: string): boolean {
  try {
    return "level" in JSON.parse(line);
  } catch {
    return false;
  }
}

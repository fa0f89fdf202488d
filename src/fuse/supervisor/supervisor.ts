/**
 * Keeps a mount alive across crashes and restarts of the process that serves it. The supervisor
 * holds /dev/fuse and the mount's saved state, and passes both to each new serving process.
 *
 * A successor resumes the same session, because a new one would release the locks. It skips ahead
 * in the sequence numbers, which fences the old process. Requests are not relayed through the
 * supervisor, since that would copy every byte.
 *
 * Invariants
 * 1. At most one process reads /dev/fuse. A new one starts serving only after the old one has
 *    exited and the supervisor has received all of its saved state.
 * 2. A failure never causes an unmount, because programs would then write to the local directory
 *    under the mount point.
 * 3. The supervisor never accesses the mount.
 */
import { type ChildProcess, spawn } from "node:child_process";
import type { Readable } from "node:stream";
import type { Remount, Settings } from "../../lib/config/mount-options.ts";
import { exitCodeOf } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { listenForRestarts, type RestartOutcome } from "../../lib/os/mount-control.ts";
import { isWeirMount, mountTable } from "../../lib/os/mount-table.ts";
import { programFile } from "../../lib/package.ts";
import { reportReady } from "../../lib/os/process.ts";
import { sendStartupReport } from "../../lib/os/startup-report.ts";
import { needsFusermount } from "../kernel/fusermount.ts";
import { emptyBacklog } from "../kernel/handover.ts";
import { removeDeadMounts } from "../mount-point.ts";
import { collectInto, SavedState } from "../saved-state.ts";
import { type DeviceSocket, HeldDevice, openDeviceSocket } from "./held-device.ts";
import {
  handoverVersion,
  inheritedDescriptor,
  type Serving,
  type ToServer,
  type ToSupervisor,
} from "./protocol.ts";
import { stopSignal } from "../../lib/os/stop-signals.ts";
import { Retry } from "../../lib/retry/retry.ts";

/**
 * How much saved state the supervisor aims to read at once. The socket buffers about four times
 * this much before the serving process would block.
 */
const wantedReadBytes = 10 * 1024;
const maxAccumulateMs = 40;
const neverNotified = new Int32Array(new SharedArrayBuffer(4));

/**
 * Delay before trying again when a replacement process fails to start. Until one succeeds, calls on
 * the mount fail with EIO. It grows, because some causes last until an operator mounts again.
 */
const restartPolicy = { firstMs: 1000, maxMs: 10_000 };
/**
 * This many crashes within this time count as a crash loop, probably caused by a request that the
 * kernel resends to each new process. The supervisor then fails the queued requests.
 */
const crashLoop = { count: 3, withinMs: 30_000 };
const refuseEveryMs = 10;
const watchEveryMs = 200;

export interface SupervisorOptions {
  /** Arguments of the serving process. */
  readonly args: readonly string[];
  readonly logger: Logger;
  readonly exit: (status: number) => void;
}

interface Server {
  readonly process: ChildProcess;
  readonly remounted: Settings;
  phase: "starting" | "prepared" | "restoring" | "serving" | "handedOver";
  failure?: string;
}

export class Supervisor {
  readonly #options: SupervisorOptions;
  readonly #entries = new Map<string, string>();
  #device: HeldDevice | undefined;
  /** Without root, this stands in for `#device` until the first process has mounted. */
  #socket: DeviceSocket | undefined;
  #backlog = emptyBacklog();
  /** The settings that remounts have changed. They count once a process has served with them. */
  #remounted: Settings = {};
  /** Set once the first process has mounted. */
  #mount: Serving | undefined;
  /** The child process that currently serves the mount, the only one allowed to read /dev/fuse. */
  #active: Server | undefined;
  #successor: Server | undefined;
  readonly #restartWaiters: ((outcome: RestartOutcome) => void)[] = [];
  #refusing: NodeJS.Timeout | undefined;
  readonly #retry = new Retry(restartPolicy);
  #failureTimesMs: number[] = [];
  #isStopping = false;

  constructor(options: SupervisorOptions) {
    this.#options = options;
  }

  async start(): Promise<void> {
    if (needsFusermount()) this.#socket = await openDeviceSocket();
    else this.#device = HeldDevice.open();
    this.#startSuccessor();
  }

  /** Asks the serving process to unmount, and exits with its status. */
  stop(): void {
    if (this.#isStopping) return;
    this.#beginStopping();
    if (this.#active === undefined) void this.#finish(0);
    else this.#active.process.kill(stopSignal());
  }

  async #restart(remount: Remount | undefined): Promise<RestartOutcome> {
    if (this.#isStopping) return { error: "the mount is stopping" };
    // A plain restart can share a process that is already starting, but new settings cannot.
    if (remount !== undefined && (this.#successor ?? this.#active)?.phase !== "serving")
      return { error: "the mount's process is being replaced; try again later" };
    return new Promise((resolve) => {
      this.#restartWaiters.push(resolve);
      if (this.#active?.phase !== "restoring") this.#startSuccessor(remount);
    });
  }

  #startSuccessor({ changed, fixed }: Remount = { changed: {}, fixed: {} }): void {
    if (this.#successor !== undefined || this.#isStopping) return;
    const device = (this.#device ?? this.#socket)?.descriptor;
    const remounted = { ...this.#remounted, ...changed };
    const isRemounted = Object.keys({ ...remounted, ...fixed }).length > 0;
    const remount = isRemounted ? ["--remount", JSON.stringify({ changed: remounted, fixed })] : [];
    const args = [programFile("fuse/serve"), ...this.#options.args, ...remount];
    const child = spawn(process.execPath, args, {
      stdio: ["ignore", "inherit", "inherit", "ipc", "pipe", device ?? "ignore"],
      // These threads read local disks, and copy large replies to the kernel.
      env: { UV_THREADPOOL_SIZE: "16", ...process.env },
    });
    const server: Server = { process: child, remounted, phase: "starting" };
    this.#successor = server;
    const state = child.stdio[inheritedDescriptor.state] as Readable;
    state.setEncoding("utf8").on("data", collectInto(this.#entries));
    state.on("data", letStateAccumulate());
    child.on("message", (message: ToSupervisor) => this.#onMessage(server, message));
    child.on("error", (error) => {
      server.failure ??= error.message;
    });
    // Wait for "close" rather than "exit": only "close" guarantees that all of the child's messages
    // and saved state have been received.
    child.on("close", (status, signal) => this.#onExit(server, status, signal));
  }

  #onMessage(server: Server, message: ToSupervisor): void {
    if (server !== this.#active && server !== this.#successor) return;
    switch (message.kind) {
      case "prepared":
        this.#onPrepared(server, message.versions);
        break;
      case "serving":
        server.phase = "serving";
        this.#remounted = server.remounted;
        this.#retry.reset();
        this.#backlog = emptyBacklog();
        if (this.#mount === undefined) void this.#onMounted(message.serving);
        this.#endRestart({ pid: message.serving.pid });
        break;
      case "handedOver":
        server.phase = "handedOver";
        this.#backlog.requests = message.requests;
        break;
      case "stopping":
        this.#beginStopping();
        break;
      case "failed":
        if (server.phase !== "serving") server.failure = message.message;
        else this.#cancelRestart(`the old process keeps serving. ${message.message}`);
    }
  }

  #onPrepared(server: Server, versions: readonly number[]): void {
    if (!versions.includes(handoverVersion)) {
      server.failure =
        "the installed release cannot take over this mount, because it has another handover format; unmount and mount again";
      server.process.kill("SIGKILL");
      return;
    }
    server.phase = "prepared";
    if (this.#active === undefined) this.#activate(server);
    else send(this.#active, { kind: "handOver" });
  }

  #activate(server: Server): void {
    this.#stopRefusing();
    [this.#active, this.#successor] = [server, undefined];
    server.phase = "restoring";
    const hasDevice = (this.#device ?? this.#socket) !== undefined;
    const inheritance = { hasDevice, entries: [...this.#entries], backlog: this.#backlog };
    send(server, { kind: "serve", version: handoverVersion, ...inheritance });
  }

  async #onMounted(mount: Serving): Promise<void> {
    this.#mount = mount;
    const { mountPoint, transport, device, pid, metricsUrl } = mount;
    this.#device ??= this.#socket?.receive();
    this.#socket = undefined;
    if (transport === "native") this.#closeDevice();
    else if (device !== undefined) {
      await listenForRestarts(device, (remount) => this.#restart(remount)).catch(
        (error: unknown) => {
          this.#options.logger.warn({ error: String(error) }, "`weir fuse restart` is unavailable");
        },
      );
    }
    reportReady({ mountPoint, transport, pid, supervisorPid: process.pid, metricsUrl });
  }

  #onExit(server: Server, status: number | null, signal: string | null): void {
    if (server === this.#active) this.#active = undefined;
    else if (server === this.#successor) this.#successor = undefined;
    else return;
    if (this.#isStopping || this.#mount === undefined) {
      if (server.failure !== undefined) sendStartupReport({ error: server.failure });
      void this.#finish(status ?? (signal === stopSignal() ? 0 : exitCodeOf.Internal));
      return;
    }
    const reason = server.failure ?? signal ?? `status ${String(status)}`;
    if (server.phase !== "handedOver") {
      const { process, phase } = server;
      this.#options.logger.error({ server: process.pid, phase, reason }, "a serving process died");
    }
    if (this.#active !== undefined) {
      this.#endRestart({ error: `the old process keeps serving; the new one failed: ${reason}` });
    } else if (this.#device === undefined) this.#awaitUnmount(this.#mount);
    else this.#replace(server, this.#device, reason);
  }

  #replace({ phase }: Server, device: HeldDevice, reason: string): void {
    if (phase !== "handedOver") {
      if (!device.resendUnanswered()) device.failUnanswered(new SavedState([...this.#entries]));
      this.#backlog.requests = [];
    }
    if (this.#successor?.phase === "prepared") this.#activate(this.#successor);
    // SIGKILL comes from outside, so it does not count towards a crash loop.
    else if (phase === "handedOver" || reason === "SIGKILL") this.#startSuccessor();
    else if (phase === "serving" && this.#countFailure() < crashLoop.count) this.#startSuccessor();
    else {
      this.#endRestart({ error: `the new process failed: ${reason}` });
      this.#refusing ??= setInterval(() => {
        if (!device.refuseQueued(this.#backlog)) this.stop();
      }, refuseEveryMs);
      setTimeout(() => {
        if (this.#active === undefined) this.#startSuccessor();
      }, this.#retry.nextPauseMs());
    }
  }

  /** Records a failure and returns the number of recent ones. */
  #countFailure(): number {
    const nowMs = performance.now();
    this.#failureTimesMs = this.#failureTimesMs.filter((ms) => nowMs - ms < crashLoop.withinMs);
    return this.#failureTimesMs.push(nowMs);
  }

  /**
   * Handles a crash under libfuse, whose mounts no other process can take over: waits until someone
   * unmounts, then exits. Exiting at once would make a service manager remount, briefly exposing
   * the directory under the mount point to running programs.
   */
  #awaitUnmount({ mountPoint, device }: Serving): void {
    const hint = "run `weir fuse unmount`, then mount again";
    this.#options.logger.error({ mountPoint, hint }, "the mount is dead; calls on it fail");
    setInterval(() => {
      const isMounted = mountTable().some((each) => isWeirMount(each) && each.device === device);
      if (!isMounted && !this.#isStopping) this.#options.exit(exitCodeOf.Internal);
    }, watchEveryMs);
  }

  #beginStopping(): void {
    this.#isStopping = true;
    this.#cancelRestart("the mount is stopping");
    this.#closeDevice();
  }

  #cancelRestart(error: string): void {
    this.#successor?.process.kill("SIGKILL");
    this.#successor = undefined;
    this.#endRestart({ error });
  }

  #endRestart(outcome: RestartOutcome): void {
    for (const resolve of this.#restartWaiters.splice(0)) resolve(outcome);
  }

  #stopRefusing(): void {
    clearInterval(this.#refusing);
    this.#refusing = undefined;
  }

  #closeDevice(): void {
    this.#stopRefusing();
    this.#device?.close();
    this.#device = undefined;
  }

  async #finish(status: number): Promise<void> {
    const { logger, exit } = this.#options;
    if (this.#mount !== undefined) {
      await removeDeadMounts(this.#mount.mountPoint).catch((error: unknown) => {
        logger.error({ error: String(error) }, "a dead mount is left");
      });
    }
    exit(status);
  }
}

function send({ process }: Server, message: ToServer): void {
  // Ignore send errors. They mean that the process has died, which its "close" event reports.
  process.send(message, () => undefined);
}

/**
 * Returns a listener that batches reads of saved state by sleeping after each one, and for longer
 * if it was small. Otherwise every open and close on the mount would wake the supervisor. The delay
 * is safe: unread lines stay in the socket even if the serving process crashes.
 */
function letStateAccumulate(): (text: string) => void {
  let waitMs = 1;
  return ({ length }) => {
    const factor = Math.min(2, wantedReadBytes / length);
    waitMs = Math.min(Math.max(1, waitMs * factor), maxAccumulateMs);
    Atomics.wait(neverNotified, 0, 0, waitMs);
  };
}

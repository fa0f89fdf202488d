/**
 * One mount, from its checks to its end: that comes when the kernel ends the connection. Until then the file system may be mounted
 * elsewhere, too (`mount --bind`, volumes of block files), whatever becomes of the place where it was mounted first.
 */
import { spawn } from "node:child_process";
import { closeSync } from "node:fs";
import { writeFile } from "node:fs/promises";
import { processCaller } from "../client/caller.ts";
import type { FileSystem } from "../client/file-system.ts";
import { sleep, systemClock } from "../lib/clock.ts";
import type { Config } from "../lib/config/config.ts";
import { hasCode, toWeirError, WeirError } from "../lib/errors.ts";
import type { Logger } from "../lib/logger.ts";
import { Activity } from "./activity.ts";
import { emptyBacklog } from "./kernel/handover.ts";
import {
  type KernelConnection,
  mountKernel,
  type Supervision,
  whyNoKernel,
} from "./kernel/mount.ts";
import {
  checkFusermount,
  checkMachine,
  mountedAt,
  prepareMountPoint,
  removeDeadMounts,
  unmount,
} from "./mount-point.ts";
import { viewOf } from "./mount-view.ts";
import { isConnected, mountNative } from "./native.ts";
import { PosixOperations } from "./operations.ts";
import { OwnFiles } from "./control-files.ts";
import { SavedState } from "./saved-state.ts";

/** How long the end of a mount waits for the kernel to let open files go. */
const drainMs = 2000;
const watchEveryMs = 1000;
/** Read-ahead of the kernel for the mount: some requests, which are of 1 MiB with the one and 128 KiB with the other. */
const readAheadKiB = { kernel: 4096, native: 1024 } as const;

type Transport = "kernel" | "native";

export interface StartOptions extends Supervision {
  /** Fail rather than unmount a dead mount that the transport cannot mount over. */
  readonly keepsDeadMount?: boolean | undefined;
}

export interface RunningMount {
  /** Undefined with the native transport, whose connection cannot be handed over. */
  readonly connection: KernelConnection | undefined;
  readonly mountPoint: string;
  readonly transport: Transport;
  /** `major:minor` in the kernel's table; undefined where it was unmounted at once. */
  readonly device: string | undefined;
  /** Settles when somebody else unmounted it, wherever it was mounted. */
  readonly gone: Promise<void>;
  /** Unmounts, lazily when it is in use, and closes what is open. */
  stop(): Promise<void>;
}

/**
 * Mounts `fileSystem` at `config.fuse.mountPoint`.
 * @throws WeirError one line with the hint: no /dev/fuse, no permission on it, fusermount or libfuse missing, mount point
 *   in use or not empty
 */
export async function startFuse(
  configured: Config,
  fileSystem: FileSystem,
  logger: Logger,
  start: StartOptions = { descriptor: undefined, state: new SavedState(), backlog: emptyBacklog() },
): Promise<RunningMount> {
  // Mount options last as long as the mount, even if the configuration file changes.
  const options = start.state.value<Config["fuse"]>("options");
  const config = { ...configured, fuse: { ...configured.fuse, ...options.inherited } };
  const { mountPoint, readOnly } = config.fuse;
  await checkMachine();
  const shown = await viewOf(fileSystem, config, processCaller(), start.state);
  if (options.inherited === undefined) await prepareMountPoint(mountPoint, logger, "cover");
  const activity = new Activity(systemClock);
  const operationsBy = (transport: Transport): PosixOperations => {
    const more = (): Readonly<Record<string, unknown>> => {
      const { local, remote } = fileSystem.readBytes;
      const reads = { localReadBytes: local, remoteReadBytes: remote };
      return { transport, openFiles: operations.openHandles, ...reads };
    };
    const files = new OwnFiles(shown, { activity, hasLog: transport === "kernel", more });
    const owner = { uid: process.getuid?.() ?? 0, gid: process.getgid?.() ?? 0 };
    const operations: PosixOperations = new PosixOperations(files, { readOnly, owner });
    return operations;
  };
  let stopping = false;
  let onGone: () => void = () => undefined;
  const gone = new Promise<void>((resolve) => {
    onGone = resolve;
  });
  const onLost = (): void => {
    if (stopping) return;
    void removeDeadMounts(mountPoint)
      .catch(() => undefined)
      .then(onGone);
  };
  const mounting = { operationsBy, activity, onLost, logger, start };
  const { transport, operations, connection } = await mount(config, mounting);
  options.set({ ...config.fuse, transport });
  const device = (connection ?? (await mountedAt(mountPoint)))?.device;
  if (device !== undefined) await widenReadAhead(device, readAheadKiB[transport], logger);

  // libfuse tells nobody that it has ended.
  const watch = setInterval(() => {
    if (transport === "native" && !isConnected()) onLost();
  }, watchEveryMs);
  watch.unref();

  return {
    mountPoint,
    transport,
    device,
    gone,
    connection,
    stop: async () => {
      if (stopping) return;
      stopping = true;
      clearInterval(watch);
      activity.close();
      // Another file system may be there by now.
      if (device !== undefined && (await mountedAt(mountPoint))?.device === device) {
        await unmount(mountPoint, { lazy: false }).catch(async (error: unknown) => {
          if (!hasCode(error, "Busy")) throw error;
          logger.warn({ mountPoint }, "the mount is in use, it is taken away from its users");
          await writeDirtyPages(mountPoint, config.client.operationTimeoutMs / 2);
          await unmount(mountPoint, { lazy: true });
        });
      }
      for (let waitedMs = 0; operations.openHandles > 0 && waitedMs < drainMs; waitedMs += 20) {
        await sleep(20);
      }
      connection?.disconnect();
      const failures = await operations.releaseAll();
      for (const failure of failures) {
        logger.error(
          { error: String(failure) },
          "a file could not be closed, its last writes are lost",
        );
      }
      await removeDeadMounts(mountPoint);
      if (failures.length > 0) throw toWeirError(failures[0], "Cannot publish an open file");
    },
  };
}

/** Has the kernel send the dirty pages of files that programs still have mapped (syncfs(2)). */
function writeDirtyPages(mountPoint: string, timeoutMs: number): Promise<unknown> {
  return new Promise((resolve) => {
    const child = spawn("sync", ["--file-system", mountPoint], { stdio: "ignore" });
    child.once("exit", resolve).once("error", resolve);
    setTimeout(resolve, timeoutMs).unref();
  });
}

/** Mounts by the transport that the configuration names, or by the first that can be used here. */
async function mount(
  config: Config,
  {
    operationsBy,
    activity,
    onLost,
    logger,
    start,
  }: {
    readonly start: StartOptions;
    readonly operationsBy: (transport: Transport) => PosixOperations;
    readonly activity: Activity;
    readonly onLost: () => void;
    readonly logger: Logger;
  },
): Promise<{ transport: Transport; operations: PosixOperations; connection?: KernelConnection }> {
  const { transport: wanted, ...options } = config.fuse;
  let why = wanted === "native" ? "the configuration says so" : whyNoKernel();
  if (why === undefined) {
    try {
      const operations = operationsBy("kernel");
      const connection = await mountKernel(operations, {
        ...{ ...options, ...start, activity, clock: systemClock, logger },
        onGone: onLost,
      });
      logger.info({ transport: "kernel" }, "mounted, speaking to the kernel directly");
      return { transport: "kernel", operations, connection };
    } catch (error) {
      if (wanted === "kernel") throw error;
      why = toWeirError(error, "Cannot mount").message;
    }
  } else if (wanted === "kernel") {
    throw new WeirError(
      "NotSupported",
      `Cannot mount with fuse.transport "kernel": ${why}; choose "auto" or "native"`,
    );
  } else if (start.descriptor !== undefined) closeSync(start.descriptor);
  await checkFusermount();
  const ifDead = start.keepsDeadMount === true ? "refuse" : "remove";
  await prepareMountPoint(options.mountPoint, logger, ifDead);
  // Who asks is not known there: it is this process, or whom that counts as.
  const operations = operationsBy("native");
  await mountNative(operations.as(processCaller()), options, { activity, logger });
  logger.info({ transport: "native", why }, "mounted through libfuse");
  return { transport: "native", operations };
}

/** As root the kernel's read-ahead of the mount can be set; else its default stays. */
async function widenReadAhead(device: string, kib: number, logger: Logger): Promise<void> {
  if (process.getuid?.() !== 0) return;
  const setting = `/sys/class/bdi/${device}/read_ahead_kb`;
  await writeFile(setting, String(kib)).catch((error: unknown) => {
    logger.debug({ setting, error: String(error) }, "the kernel's read-ahead stays as it is");
  });
}

/**
 * Starts and stops one FUSE mount. It is served until the kernel closes the connection, because
 * bind mounts and container volumes can outlive the original mount point.
 */
import { spawn } from "node:child_process";
import { closeSync } from "node:fs";
import { writeFile } from "node:fs/promises";
import { processCaller } from "../client/caller.ts";
import type { FileSystem } from "../client/file-system.ts";
import { systemClock } from "../lib/clock.ts";
import type { Config } from "../lib/config/config.ts";
import { kernelFlagsOf, settingOf } from "../lib/config/mount-options.ts";
import { hasCode, toWeirError, WeirError } from "../lib/errors.ts";
import type { Logger } from "../lib/logger.ts";
import type { Metrics } from "../metrics/registry.ts";
import type { PathSource } from "./access-log/tracer.ts";
import { Activity } from "./activity.ts";
import { needsFusermount } from "./kernel/fusermount.ts";
import { emptyBacklog } from "./kernel/handover.ts";
import {
  type KernelConnection,
  mountKernel,
  type Supervision,
  kernelUnavailableReason,
} from "./kernel/mount.ts";
import {
  findFusermount,
  checkMachine,
  mountedAt,
  prepareMountPoint,
  removeDeadMounts,
} from "./mount-point.ts";
import { unmount } from "../lib/os/unmount.ts";
import type { Credentials } from "../security/tls/credentials.ts";
import { MountView, viewOf } from "./mount-view.ts";
import { descriptorsOfDevice } from "../lib/os/mount-tool.ts";
import { mountNative } from "./libfuse/native.ts";
import { PosixOperations } from "./operations.ts";
import { optionsInForce, type Remounted } from "./options.ts";
import { ControlFiles } from "./control-files.ts";
import { SavedState } from "./saved-state.ts";
import { type InodeId, rootInodeId } from "../lib/ids.ts";
import { policies } from "../lib/retry/policies.ts";
import { pollUntil } from "../lib/retry/retry.ts";
import type { MountThreads } from "./threads/functions.ts";

/** How long a stopping mount waits for the kernel to release open files. */
const drainMs = 2000;
const watchEveryMs = 1000;
/**
 * Kernel read-ahead: several requests of up to 1 MiB (kernel transport) or 128 KiB (native). A page
 * fault in a mapped file reads this much too, so more would make random access expensive. A mount
 * cannot tell these requests from a program's.
 */
const readAheadKiB = { kernel: 2048, native: 1024 } as const;

type Transport = "kernel" | "native";

export interface StartOptions extends Supervision {
  /** The credentials of the client that the mount uses. */
  readonly credentials?: Pick<Credentials, "user"> | undefined;
  /**
   * Neither libfuse nor an ordinary user can mount over a mount left by a killed process. If this is
   * set, fail in that case instead of unmounting the old mount.
   */
  readonly keepsDeadMount?: boolean | undefined;
  /** The data threads of that client. */
  readonly threads?: MountThreads | undefined;
  readonly remounted?: Remounted | undefined;
  readonly clusterId?: string | undefined;
  readonly metrics?: Metrics | undefined;
  readonly paths?: Omit<PathSource, "root">;
}

export interface RunningMount {
  /** The /dev/fuse connection. Undefined with libfuse, which cannot pass it to another process. */
  readonly connection: KernelConnection | undefined;
  readonly mountPoint: string;
  /** The mounted directory of the namespace. */
  readonly rootInode: InodeId;
  readonly transport: Transport;
  /** Whether libfuse is used although the configuration prefers the kernel transport. */
  readonly isFallback: boolean;
  /**
   * The mount's `major:minor` device number. Undefined if it was unmounted right after mounting.
   */
  readonly device: string | undefined;
  /** Resolves when another process has unmounted the file system everywhere. */
  readonly gone: Promise<void>;
  /** Unmounts, lazily if the mount is busy, and closes all open files. */
  stop(): Promise<void>;
}

/**
 * Mounts `fileSystem` at `config.fuse.mountPoint`.
 * @throws WeirError with a hint if /dev/fuse, fusermount or libfuse is unavailable, or if the mount
 *   point is in use or not empty
 */
export async function startFuse(
  configured: Config,
  fileSystem: FileSystem,
  logger: Logger,
  start: StartOptions = { descriptor: undefined, state: new SavedState(), backlog: emptyBacklog() },
): Promise<RunningMount> {
  const options = start.state.value<Config["fuse"]>("options");
  const config = { ...configured, fuse: optionsInForce(configured, start) };
  const { mountPoint, readOnly } = config.fuse;
  await checkMachine();
  const shown = await viewOf(fileSystem, config, processCaller(), start.state, start.credentials);
  if (options.inherited === undefined) {
    await prepareMountPoint(mountPoint, logger, needsFusermount() ? uncovering(start) : "cover");
  }
  const root = shown instanceof MountView ? shown.root : rootInodeId;
  const { metrics, paths } = start;
  const activity = new Activity(systemClock, metrics, paths && { root, ...paths });
  const operationsBy = (transport: Transport): PosixOperations => {
    const more = (): Readonly<Record<string, unknown>> => {
      const { local, remote } = fileSystem.readBytes;
      const reads = { localReadBytes: local, remoteReadBytes: remote };
      return { transport, openFiles: operations.openHandles, ...reads };
    };
    const files = new ControlFiles(shown, {
      activity,
      hasLog: transport === "kernel",
      hidesCallers: config.fuse.idmap,
      more,
    });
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
  const squashed = config.fuse.allSquash && shown instanceof MountView ? shown : undefined;
  const mounting = { operationsBy, activity, onLost, logger, start, squashed, root };
  const { transport, operations, connection } = await mount(config, mounting);
  start.metrics?.collect("weir_fuse_open_files", () => operations.openHandles);
  if (options.inherited === undefined) options.set({ ...config.fuse, transport });
  const device = (connection ?? (await mountedAt(mountPoint)))?.device;
  if (device !== undefined) await widenReadAhead(device, readAheadKiB[transport], logger);

  // libfuse does not report an unmount, but closes /dev/fuse after it.
  const watch = setInterval(() => {
    if (transport === "native" && descriptorsOfDevice().length === 0) onLost();
  }, watchEveryMs);
  watch.unref();

  return {
    mountPoint,
    rootInode: root,
    transport,
    isFallback: transport === "native" && config.fuse.transport === "auto",
    device,
    gone,
    connection,
    stop: async () => {
      if (stopping) return;
      stopping = true;
      clearInterval(watch);
      activity.close();
      // Unmount only if the mount point still holds this mount and not another file system.
      if (device !== undefined && (await mountedAt(mountPoint))?.device === device) {
        await unmount(mountPoint, { lazy: false }).catch(async (error: unknown) => {
          if (!hasCode(error, "Busy")) throw error;
          logger.warn({ mountPoint }, "the mount is in use; unmounting lazily");
          await writeDirtyPages(mountPoint, config.client.operationTimeoutMs / 2);
          await unmount(mountPoint, { lazy: true });
        });
      }
      const isIdle = () => operations.openHandles === 0;
      await pollUntil(policies.localPoll, { timeoutMs: drainMs }, isIdle);
      connection?.disconnect();
      const failures = await operations.releaseAll();
      for (const failure of failures) {
        logger.error(
          { error: String(failure) },
          "a file could not be closed, its last writes are lost",
        );
      }
      await removeDeadMounts(mountPoint);
      if (failures.length > 0)
        throw toWeirError(failures[0], "Cannot commit the writes to an open file");
    },
  };
}

/** Flushes the dirty pages of files that programs still have mapped (syncfs(2)). */
function writeDirtyPages(mountPoint: string, timeoutMs: number): Promise<unknown> {
  return new Promise((resolve) => {
    const child = spawn("sync", ["--file-system", mountPoint], { stdio: "ignore" });
    child.once("exit", resolve).once("error", resolve);
    setTimeout(resolve, timeoutMs).unref();
  });
}

/**
 * Mounts with the configured transport. `auto` is the kernel transport, and falls back to libfuse only
 * with `locks=mount`. Otherwise two hosts could each get the lock on a database, and corrupt it.
 */
async function mount(
  config: Config,
  parts: {
    readonly start: StartOptions;
    readonly squashed: MountView | undefined;
    readonly root: InodeId;
    readonly operationsBy: (transport: Transport) => PosixOperations;
    readonly activity: Activity;
    readonly onLost: () => void;
    readonly logger: Logger;
  },
): Promise<{ transport: Transport; operations: PosixOperations; connection?: KernelConnection }> {
  const { operationsBy, activity, onLost, logger, start, squashed, root } = parts;
  const { transport: configured, ...settings } = config.fuse;
  // Older versions of fusermount refuse `nodiratime`, which the kernel only shows.
  const flags = kernelFlagsOf((key) => settingOf(config, key)).filter(
    (flag) => flag !== "nodiratime" || (configured !== "native" && !needsFusermount()),
  );
  const options = { ...settings, flags };
  if (options.passthrough === "always" && needsFusermount()) {
    throw new WeirError(
      "NotPermitted",
      "Cannot mount with passthrough=always: it requires root. Hint: use -o passthrough=auto",
    );
  }
  const mayFallBack = configured === "auto" && options.locks === "mount";
  let reason = configured === "native" ? "selected by fuse.transport" : kernelUnavailableReason();
  if (reason === undefined) {
    try {
      const operations = operationsBy("kernel");
      const connection = await mountKernel(operations, {
        ...options,
        ...start,
        squashed,
        root,
        client: config.client,
        activity,
        clock: systemClock,
        logger,
        onGone: onLost,
      });
      logger.info({ transport: "kernel" }, "mounted through the kernel transport");
      return { transport: "kernel", operations, connection };
    } catch (error) {
      if (!mayFallBack) throw error;
      reason = toWeirError(error, "Cannot mount").message;
    }
  } else if (configured !== "native" && !mayFallBack) {
    throw new WeirError(
      "NotSupported",
      `Cannot mount with the kernel transport: ${reason}. Hint: -o transport=native uses libfuse, whose locks do not exclude other mounts`,
    );
  } else if (start.descriptor !== undefined) closeSync(start.descriptor);
  if (options.allSquash) {
    throw new WeirError(
      "NotSupported",
      `Cannot mount with all_squash through libfuse (${reason}). Hint: use transport=kernel, as root or with user_allow_other in /etc/fuse.conf`,
    );
  }
  await findFusermount();
  await prepareMountPoint(options.mountPoint, logger, uncovering(start));
  // The binding does not identify callers, so all calls run as this process's user.
  const operations = operationsBy("native");
  await mountNative(operations.as(processCaller()), options, { activity, logger }).catch(
    (cause: unknown) => {
      if (configured === "native") throw cause;
      // libfuse gives no reason, and the first failure often has the same one.
      const { code, message } = toWeirError(cause, "Cannot mount");
      throw new WeirError(code, `${message}. The kernel transport failed too: ${reason}`, {
        cause,
      });
    },
  );
  logger.info({ transport: "native", reason }, "mounted through libfuse");
  return { transport: "native", operations };
}

/** Returns what to do with a dead mount that cannot be covered. */
function uncovering({ keepsDeadMount }: StartOptions): "refuse" | "remove" {
  return keepsDeadMount === true ? "refuse" : "remove";
}

/** Raises the kernel's read-ahead for the mount. Does nothing unless run as root. */
async function widenReadAhead(device: string, kib: number, logger: Logger): Promise<void> {
  if (process.getuid?.() !== 0) return;
  const setting = `/sys/class/bdi/${device}/read_ahead_kb`;
  await writeFile(setting, String(kib)).catch((error: unknown) => {
    logger.debug({ setting, error: String(error) }, "cannot raise the kernel's read-ahead");
  });
}

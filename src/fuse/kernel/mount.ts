/** The kernel transport: passes /dev/fuse to mount(8) and serves the FUSE protocol directly. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import type { Clock } from "../../lib/clock.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import type { Activity } from "../activity.ts";
import { mountedAt } from "../mount-point.ts";
import { unmount } from "../../lib/os/unmount.ts";
import type { PosixOperations } from "../operations.ts";
import type { SavedState } from "../saved-state.ts";
import { backingCallsOf } from "./backing-calls.ts";
import { Buffers } from "./buffers.ts";
import { type CLibrary, loadCLibrary } from "./libc.ts";
import { Device, streamBinding } from "./device.ts";
import type { Backlog } from "./handover.ts";
import { PageDropper } from "./caching/page-dropper.ts";
import { KernelServer, type KernelServerOptions } from "./server.ts";
import { Service, type ServiceOptions } from "./service.ts";
import { Splicer } from "./splicer.ts";
import type { Config } from "../../lib/config/config.ts";

const mountTimeoutMs = 10_000;
/**
 * How often the state of open handles is saved for a restart. A timer is needed because background
 * commits change that state between requests.
 */
const saveEveryMs = 500;

/** State that a serving process receives from its supervisor. */
export interface Supervision {
  /** The inherited descriptor of /dev/fuse. If undefined, this process opens the device itself. */
  readonly descriptor: number | undefined;
  readonly state: SavedState;
  readonly backlog: Backlog;
}

/** Connection properties that are fixed at mount time and saved for later serving processes. */
interface SavedConnection {
  readonly device: string | undefined;
  readonly areLocksShared: boolean;
  readonly allowsDirect: boolean;
  readonly cachesListings: boolean;
}

export interface KernelConnection {
  /** `major:minor` in the kernel's mount table. */
  readonly device: string | undefined;
  /** Stops reading requests and finishes those in flight. See `KernelServer.drain`. */
  drain(whenIdle: () => Promise<void>): Promise<string[]>;
  /** Brings the saved state of all handles up to date. */
  save(): void;
  /** Closes the device: programs that still use the mount get errors. */
  disconnect(): void;
}

export interface KernelMountOptions extends Supervision, Omit<Config["fuse"], "transport"> {
  readonly squashed?: ServiceOptions["squashed"];
  readonly activity: Activity;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Called when the kernel closes the connection. The mount may still be listed. */
  readonly onGone: () => void;
}

/** Returns the reason why this transport is unavailable, or undefined if it is usable. */
export function kernelUnavailableReason(): string | undefined {
  if (process.platform !== "linux") return "it requires Linux";
  if (process.geteuid?.() !== 0) return "it requires root";
  try {
    streamBinding();
    return undefined;
  } catch (error) {
    return toWeirError(error, "").message;
  }
}

/**
 * Mounts and resolves after FUSE_INIT, or takes over the connection in the saved state.
 * @throws WeirError `NotSupported`, `Unavailable`, or an error from opening the device
 */
export async function mountKernel(
  operations: PosixOperations,
  options: KernelMountOptions,
): Promise<KernelConnection> {
  const { mountPoint, kernelCacheMs, activity, clock, logger, state, backlog } = options;
  const saved = state.value<SavedConnection>("connection");
  const { inherited } = saved;
  const areLocksShared = inherited?.areLocksShared ?? options.locks === "cluster";
  const buffers = new Buffers();
  const library = await cLibrary(logger);
  const device = new Device(buffers, library && new Splicer(library, logger), options.descriptor);
  try {
    if (inherited === undefined) await mount(device, options);
  } catch (error) {
    device.close();
    throw error;
  }
  // The kernel does not check a squashed user's permission to search a directory, so a cached name
  // would bypass that check. With `all_squash`, all callers have the same rights, which leases cover.
  const nameMs = options.rootSquash || options.allSquash ? 0 : kernelCacheMs;
  const leasedNameMs = options.rootSquash ? 0 : kernelCacheMs;
  const lifetimes = { nameMs, attributesMs: kernelCacheMs };
  const deviceNumber = (inherited ?? (await mountedAt(mountPoint)))?.device;
  const dropper = new PageDropper(deviceNumber);
  const calls = options.passthrough === "off" ? undefined : library && backingCallsOf(library);
  const includesMutable = options.passthrough === "always";
  const passing = calls && { calls, includesMutable, device: device.descriptor, logger };
  const onPassed = () => {
    activity.passedFiles++;
  };
  const parts = { operations, buffers, clock, lifetimes, dropper, passing, onPassed, state };
  const service = new Service({ ...parts, squashed: options.squashed, device, leasedNameMs });
  let onReady: KernelServerOptions["onReady"] = () => undefined;
  let onGone = () =>
    onReady(new WeirError("Unavailable", "Cannot mount: the kernel closed the connection"));
  const server = new KernelServer({
    device,
    service,
    activity,
    clock,
    logger,
    state,
    areLocksShared,
    skipsPermissions: options.allSquash,
    usesPassthrough: passing !== undefined,
    onReady: (error, agreed) => onReady(error, agreed),
    onGone: () => onGone(),
  });
  if (inherited === undefined) {
    try {
      const agreed = await new Promise<Parameters<typeof onReady>[1]>((resolve, reject) => {
        onReady = (error, result) => (error === undefined ? resolve(result) : reject(error));
        device.listen(server);
      });
      const { usesPassthrough: passthrough, allowsDirect, cachesListings } = agreed!;
      if (cachesListings) service.allowCachedListings();
      logger.info({ passthrough }, "negotiated the FUSE protocol");
      saved.set({ device: deviceNumber, areLocksShared, allowsDirect, cachesListings });
    } catch (error) {
      device.close();
      await unmount(mountPoint, { lazy: true });
      throw error;
    }
  } else {
    if (inherited.allowsDirect) service.allowDirectFiles();
    if (inherited.cachesListings) service.allowCachedListings();
    await service.restore(backlog.failedHandles);
    server.replay([...backlog.closes, ...backlog.requests]);
    device.listen(server);
    logger.info({ openFiles: operations.openHandles }, "took over the mount");
  }
  // Install the caller's `onGone` only now that mounting has succeeded. A failed attempt also
  // closes the connection, and the caller must not mistake that for an unmount.
  onGone = options.onGone;
  const save = () => service.saved.refreshAll();
  const saving = setInterval(save, saveEveryMs).unref();
  return {
    device: deviceNumber,
    drain: (whenIdle) => server.drain(device, whenIdle),
    save,
    disconnect: () => {
      clearInterval(saving);
      dropper.close();
      device.close();
    },
  };
}

async function cLibrary(logger: Logger): Promise<CLibrary | undefined> {
  try {
    return await loadCLibrary();
  } catch (error) {
    const { message: reason } = toWeirError(error, "");
    logger.info({ reason }, "passthrough and splice are unavailable");
    return undefined;
  }
}

async function mount(device: Device, options: KernelMountOptions): Promise<void> {
  const { mountPoint, allowOther, allSquash, readOnly, noExec, source } = options;
  const settings = [
    // /dev/fuse is passed to mount(8) as descriptor 3.
    "fd=3",
    "rootmode=40000",
    "user_id=0",
    "group_id=0",
    // With `all_squash`, turn off the kernel's permission checks. They would use the caller's own
    // uid, but every call runs as the token's user.
    ...(allSquash ? [] : ["default_permissions"]),
    `max_read=${device.maxReadBytes()}`,
    "subtype=weir",
    "nosuid",
    "nodev",
    ...(allowOther || allSquash ? ["allow_other"] : []),
    ...(readOnly ? ["ro"] : []),
    ...(noExec ? ["noexec"] : []),
  ];
  // Without -c, mount(8) examines the mount point, which fails if a dead mount is there.
  const child = spawn("mount", ["-ic", "-t", "fuse", "-o", settings.join(), source, mountPoint], {
    stdio: ["ignore", "ignore", "pipe", device.descriptor],
    timeout: mountTimeoutMs,
    killSignal: "SIGKILL",
  });
  let stderr = "";
  child.stderr!.on("data", (chunk: Buffer) => {
    stderr += chunk.toString();
  });
  const operation = `Cannot mount at "${mountPoint}"`;
  let status: unknown;
  try {
    [status] = (await once(child, "close")) as unknown[];
  } catch (cause) {
    throw toWeirError(cause, `${operation} with mount(8)`);
  }
  if (status !== 0) throw new WeirError("Unavailable", `${operation}: ${stderr.trim()}`);
}

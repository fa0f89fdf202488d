/** The kernel transport: mounts /dev/fuse and serves the FUSE protocol directly. */
import { createHash } from "node:crypto";
import type { Clock } from "../../lib/clock.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { defaultDataThreads } from "../../lib/os/cpu-limit.ts";
import type { Activity } from "../activity.ts";
import type { PosixOperations } from "../operations.ts";
import type { SavedState } from "../saved-state.ts";
import type { MountThreads } from "../threads/functions.ts";
import { attach, type Attachment } from "./attach.ts";
import { backingCallsOf } from "./backing-calls.ts";
import type { ServiceOptions } from "./calls/served-mount.ts";
import { isKernelThread } from "./callers.ts";
import { type CLibrary, loadCLibrary } from "../../lib/os/libc.ts";
import { Device, streamBinding } from "./device.ts";
import { isDeviceSocket, needsFusermount } from "./fusermount.ts";
import type { Backlog } from "./handover.ts";
import { Readers } from "./intake/readers.ts";
import { PageDropper } from "./caching/page-dropper.ts";
import { KernelServer, type KernelServerOptions } from "./server.ts";
import { Service } from "./service.ts";
import { Splicer } from "./splicer.ts";
import type { Config } from "../../lib/config/config.ts";

/**
 * How often the state of open handles is saved for a restart. A timer is needed because background
 * commits change that state between requests.
 */
const saveEveryMs = 500;

/** State that a serving process receives from its supervisor. */
export interface Supervision {
  /**
   * The inherited descriptor of /dev/fuse, or of the socket that stands in for it (fusermount.ts).
   * If undefined, this process opens the device itself.
   */
  readonly descriptor: number | undefined;
  readonly state: SavedState;
  readonly backlog: Backlog;
}

/** Connection properties that are fixed at mount time and saved for later serving processes. */
interface SavedConnection {
  readonly device: string | undefined;
  readonly hasRootAlias: boolean;
  readonly clusterTag: number;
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
  /** See `kernelFlagsOf`. */
  readonly flags: readonly string[];
  readonly squashed?: ServiceOptions["squashed"];
  /** Tells this cluster's file handles from those of another, which has the same inode ids. */
  readonly clusterId?: string | undefined;
  readonly client: Pick<Config["client"], "dataThreads" | "shortCircuit">;
  /** The mounted directory. */
  readonly root: InodeId;
  readonly threads?: MountThreads | undefined;
  readonly activity: Activity;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Called when the kernel closes the connection. The mount may still be listed. */
  readonly onGone: () => void;
}

/** Returns the reason why this transport is unavailable, or undefined if it is usable. */
export function kernelUnavailableReason(): string | undefined {
  if (process.platform !== "linux") return "it requires Linux";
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
  const { kernelCacheMs, activity, clock, logger, state, backlog } = options;
  const saved = state.value<SavedConnection>("connection");
  const { inherited } = saved;
  const areLocksShared = inherited?.areLocksShared ?? options.locks === "cluster";
  const library = await cLibrary(logger);
  const { dataThreads = defaultDataThreads(), shortCircuit } = options.client;
  const splicer = library && shortCircuit ? new Splicer(library, logger) : undefined;
  const { descriptor } = options;
  const device = new Device(splicer, isDeviceSocket(descriptor) ? undefined : descriptor);
  device.usesThreads = options.threads !== undefined;
  let attachment: Attachment | undefined;
  try {
    if (inherited === undefined) attachment = await attach(device, options);
  } catch (error) {
    device.close();
    throw error;
  }
  // The kernel does not check a squashed user's permission to search a directory; only the LOOKUP
  // does. If user A's lookup left the name cached, a squashed root could follow it into a directory
  // that is closed to it. With `all_squash`, all callers have the same rights, so names may be
  // cached under a lease, which another client's change of those rights recalls.
  const nameMs = options.rootSquash || options.allSquash ? 0 : kernelCacheMs;
  const leasedNameMs = options.rootSquash ? 0 : kernelCacheMs;
  const clusterTag = inherited?.clusterTag ?? tagOf(options.clusterId ?? "");
  const lifetimes = { nameMs, attributesMs: kernelCacheMs, clusterTag };
  const { device: deviceNumber, hasRootAlias } = inherited ?? attachment!;
  const dropper = new PageDropper(deviceNumber);
  // The kernel accepts backing files only from root.
  const mayPass = options.passthrough !== "off" && !needsFusermount();
  const calls = mayPass ? library && backingCallsOf(library) : undefined;
  const includesMutable = options.passthrough === "always";
  const passing = calls && { calls, includesMutable, device: device.descriptor, logger };
  const parts = { operations, clock, lifetimes, dropper, passing, activity, state };
  const { squashed } = options;
  const view = {
    squashed,
    hidesCallers: options.idmap,
    hasRootAlias,
    root: options.root,
    isSubdirectory: options.subdirectory !== "/",
  };
  const service = new Service({ ...parts, ...view, device, leasedNameMs, isKernelThread });
  let onReady: KernelServerOptions["onReady"] = () => undefined;
  let isGone = false;
  let onGone = () => {
    isGone = true;
    onReady(new WeirError("Unavailable", "Cannot mount: the kernel closed the connection"));
  };
  const server = new KernelServer({
    device,
    service,
    activity,
    clock,
    logger,
    state,
    areLocksShared,
    skipsPermissions: options.allSquash,
    allowsIdmap: options.idmap,
    usesPassthrough: passing !== undefined,
    onReady: (error, agreed) => onReady(error, agreed),
    onGone: () => onGone(),
  });
  const { fastPath } = service;
  const readers = new Readers({
    device,
    server,
    fastPath,
    library,
    maxThreads: dataThreads,
    logger,
  });
  if (inherited === undefined) {
    try {
      const agreed = await new Promise<Parameters<typeof onReady>[1]>((resolve, reject) => {
        onReady = (error, result) => (error === undefined ? resolve(result) : reject(error));
        device.listen(readers);
      });
      const { usesPassthrough: passthrough, allowsDirect, cachesListings } = agreed!;
      if (cachesListings) service.allowCachedListings();
      logger.info({ passthrough }, "negotiated the FUSE protocol");
      saved.set({
        device: deviceNumber,
        hasRootAlias,
        clusterTag,
        areLocksShared,
        allowsDirect,
        cachesListings,
      });
      await attachment!.finish();
    } catch (error) {
      device.close();
      await attachment!.undo();
      throw error;
    }
  } else {
    if (inherited.allowsDirect) service.allowDirectFiles();
    if (inherited.cachesListings) service.allowCachedListings();
    await service.restore(backlog.failedHandles);
    server.replay([...backlog.closes, ...backlog.requests]);
    device.listen(readers);
    logger.info({ openFiles: operations.openHandles }, "took over the mount");
  }
  // Install the caller's `onGone` only now that mounting has succeeded. A failed attempt also
  // closes the connection, and the caller must not mistake that for an unmount.
  onGone = options.onGone;
  if (isGone) onGone();
  const save = () => service.save();
  const saving = setInterval(save, saveEveryMs).unref();
  return {
    device: deviceNumber,
    drain: (whenIdle) => server.drain(readers, whenIdle),
    save,
    disconnect: () => {
      clearInterval(saving);
      dropper.close();
      device.close();
    },
  };
}

function tagOf(clusterId: string): number {
  return createHash("sha256").update(clusterId).digest().readUInt32LE();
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

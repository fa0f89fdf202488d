/** The kernel transport: mounts by mount(8), to which it hands /dev/fuse, and serves the kernel's requests itself. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import type { Clock } from "../../lib/clock.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import type { Activity } from "../activity.ts";
import { mountedAt, unmount } from "../mount-point.ts";
import type { PosixOperations } from "../operations.ts";
import { backingCallsOf } from "./backing-calls.ts";
import { Buffers } from "./buffers.ts";
import { type CLibrary, loadCLibrary } from "./c-library.ts";
import { Device, streamBinding } from "./device.ts";
import { PageDropper } from "./page-dropper.ts";
import { whetherLocksAreShared } from "./lock-scope.ts";
import { KernelServer } from "./server.ts";
import { Service } from "./service.ts";
import { Splicer } from "./splicer.ts";

const mountTimeoutMs = 10_000;

export interface KernelMountOptions {
  readonly mountPoint: string;
  readonly allowOther: boolean;
  readonly readOnly: boolean;
  readonly noExec: boolean;
  readonly source: string;
  /** Lifetime of attributes and names in the kernel, in milliseconds. */
  readonly kernelCacheMs: number;
  readonly rootSquash: boolean;
  /** `cluster`: they hold for the programs of all mounts. */
  readonly locks: "cluster" | "mount";
  /** `auto`: the kernel reads files by itself that lie on this machine as they are, where it can. */
  readonly passthrough: "auto" | "off";
  readonly activity: Activity;
  readonly clock: Clock;
  readonly logger: Logger;
  /** The kernel has ended the connection, whether or not it is mounted yet. */
  readonly onGone: () => void;
}

/** Why this transport cannot be used here; undefined when it can. */
export function whyNoKernel(): string | undefined {
  if (process.platform !== "linux") return "it is for Linux";
  if (process.geteuid?.() !== 0) return "it takes root to mount so";
  try {
    streamBinding();
    return undefined;
  } catch (error) {
    return toWeirError(error, "").message;
  }
}

/**
 * Mounts; resolves when the kernel and this process have agreed on how they speak. The returned function ends the
 * connection: programs that still use the mount get errors.
 * @throws WeirError `NotSupported`, `Unavailable`, and others that opening the device ends in
 */
export async function mountKernel(
  operations: PosixOperations,
  options: KernelMountOptions,
): Promise<() => void> {
  const { mountPoint, kernelCacheMs, activity, clock, logger } = options;
  const areLocksShared = await whetherLocksAreShared(operations, options);
  const buffers = new Buffers();
  const library = await cLibrary(logger);
  const device = new Device(buffers, library && new Splicer(library, logger));
  try {
    await mount(device, options);
  } catch (error) {
    device.close();
    throw error;
  }
  // The kernel lets root pass every directory: whoever he counts as is judged when a name is asked for.
  const nameMs = options.rootSquash ? 0 : kernelCacheMs;
  const lifetimes = { nameMs, attributesMs: kernelCacheMs };
  const dropper = new PageDropper((await mountedAt(mountPoint))?.device);
  const calls = options.passthrough === "off" ? undefined : library && backingCallsOf(library);
  const passing = calls && { calls, device: device.descriptor, logger };
  const onPassed = () => {
    activity.passedFiles++;
  };
  const parts = { operations, buffers, clock, lifetimes, dropper, passing, onPassed };
  const service = new Service(parts);
  let onLost = (): void => undefined;
  try {
    await new Promise<void>((resolve, reject) => {
      const onReady = (error?: WeirError, agreed?: { readonly isPassing: boolean }) => {
        if (error !== undefined) {
          reject(error);
          return;
        }
        const passthrough = agreed?.isPassing === true;
        logger.info({ passthrough }, "the kernel and the mount have agreed on how they speak");
        resolve();
      };
      const onGone = () => {
        onReady(new WeirError("Unavailable", `Cannot mount: it was ended`));
        onLost();
      };
      const serving = { device, service, activity, clock, logger, onReady, onGone };
      const isPassing = passing !== undefined;
      device.listen(new KernelServer({ ...serving, areLocksShared, isPassing }));
    });
  } catch (error) {
    device.close();
    await unmount(mountPoint, { lazy: true });
    throw error;
  }
  // Not before: after a failed start another transport may serve.
  onLost = options.onGone;
  return () => {
    dropper.close();
    device.close();
  };
}

async function cLibrary(logger: Logger): Promise<CLibrary | undefined> {
  try {
    return await loadCLibrary();
  } catch (error) {
    const { message: why } = toWeirError(error, "");
    logger.info({ why }, "the kernel does not read local files by itself, and answers are copied");
    return undefined;
  }
}

async function mount(device: Device, options: KernelMountOptions): Promise<void> {
  const { mountPoint, allowOther, readOnly, noExec, source } = options;
  const settings = [
    // As the child sees it.
    "fd=3",
    "rootmode=40000",
    "user_id=0",
    "group_id=0",
    "default_permissions",
    `max_read=${String(device.mostReadBytes())}`,
    "subtype=weir",
    "nosuid",
    "nodev",
    ...(allowOther ? ["allow_other"] : []),
    ...(readOnly ? ["ro"] : []),
    ...(noExec ? ["noexec"] : []),
  ];
  const child = spawn("mount", ["-i", "-t", "fuse", "-o", settings.join(), source, mountPoint], {
    stdio: ["ignore", "ignore", "pipe", device.descriptor],
    timeout: mountTimeoutMs,
    killSignal: "SIGKILL",
  });
  let complaint = "";
  child.stderr!.on("data", (chunk: Buffer) => {
    complaint += chunk.toString();
  });
  const doing = `Cannot mount at "${mountPoint}"`;
  let status: unknown;
  try {
    [status] = (await once(child, "close")) as unknown[];
  } catch (cause) {
    throw toWeirError(cause, `${doing} with mount(8)`);
  }
  if (status !== 0) throw new WeirError("Unavailable", `${doing}: ${complaint.trim()}`);
}

/**
 * Finds a host's GPUs, and assigns them to the jobs that a worker runs itself.
 *
 * Invariant: a GPU belongs to at most one job, even among several workers on one host. Each GPU has
 * a lock, which is a socket in the abstract namespace. The kernel releases it if the worker dies.
 */
import { hash } from "node:crypto";
import { readFileSync, readlinkSync } from "node:fs";
import { open, readdir, readFile } from "node:fs/promises";
import { createServer, type Server } from "node:net";
import { join } from "node:path";
import { Retry } from "../lib/retry/retry.ts";
import type { RetryPolicy } from "../lib/retry/policies.ts";

export interface Gpu {
  /** The GPU's name in CUDA_VISIBLE_DEVICES. */
  readonly id: string;
  /** Absolute path of its device node. */
  readonly device: string;
}

/** The GPUs of one job. The caller must release them. */
export interface GpuLease {
  readonly variables: Readonly<Record<string, string>>;
  /** The device nodes that the job needs, including the driver's control nodes. */
  readonly devices: readonly string[];
  release(): void;
}

/** Like `policies.slow`, with jitter: two workers may each hold a part of what both need. */
const busyGpus: RetryPolicy = { firstMs: 50, maxMs: 500, hasJitter: true };

/**
 * Returns the NVIDIA GPUs that this process can open, in the order of their PCI addresses. The
 * driver also lists those that a container or a Slurm allocation does not include.
 * @param visible The worker's own CUDA_VISIBLE_DEVICES, which narrows the result.
 * @param root The directory that has `proc` and `dev`.
 */
export async function detectGpus(
  visible: string | undefined,
  root = "/",
  openDevice = (path: string): Promise<AsyncDisposable> => open(path, "r+"),
): Promise<Gpu[]> {
  const driver = join(root, "proc/driver/nvidia/gpus");
  const found: Gpu[] = [];
  for (const address of (await readdir(driver).catch(() => [])).sort()) {
    const information = () =>
      readFile(join(driver, address, "information"), "utf8").catch(() => "");
    const minor = /^Device Minor:\s*(\d+)/m.exec(await information())?.[1];
    if (minor === undefined) continue;
    const device = join(root, `dev/nvidia${minor}`);
    await using file = await openDevice(device).catch(() => undefined);
    if (file === undefined) continue;
    // Without persistence mode, the driver initializes a GPU only while its device is open. Until
    // then it may omit the UUID, or show question marks.
    const id = /^GPU UUID:\s*(GPU-[\da-f-]+)$/m.exec(await information())?.[1];
    if (id !== undefined) found.push({ id, device });
  }
  if (visible === undefined) return found;
  const names = visible.split(",").map((each) => each.trim());
  return found.filter(({ id }, index) =>
    names.some((name) => name === String(index) || (name.length > 4 && id.startsWith(name))),
  );
}

export class GpuPool {
  readonly #gpus: readonly Gpu[];
  readonly #controlDevices: readonly string[];

  constructor(gpus: readonly Gpu[] = [], controlDevices: readonly string[] = []) {
    this.#gpus = gpus;
    this.#controlDevices = controlDevices;
  }

  get size(): number {
    return this.#gpus.length;
  }

  /** Returns a key for each GPU. Two workers have the same key exactly if they use the same lock. */
  keys(): string[] {
    if (this.size === 0) return [];
    const boot = readFileSync("/proc/sys/kernel/random/boot_id", "utf8");
    const scope = boot + readlinkSync("/proc/self/ns/net");
    return this.#gpus.map((gpu) => hash("sha256", scope + lockOf(gpu), "base64url").slice(0, 16));
  }

  /**
   * Assigns `count` GPUs, at most `size`. The leader sends a job only when enough are free, but a
   * cancelled job may still be ending, or a job of another cluster may have them. This then waits.
   * Returns undefined if `signal` aborts first.
   */
  async take(
    count: number,
    { signal, onWait }: { readonly signal: AbortSignal; readonly onWait?: () => void },
  ): Promise<GpuLease | undefined> {
    let lease = await this.#tryTake(count);
    if (lease === undefined) onWait?.();
    const retry = new Retry(busyGpus, { signal });
    while (lease === undefined && (await retry.again())) lease = await this.#tryTake(count);
    return lease;
  }

  async #tryTake(count: number): Promise<GpuLease | undefined> {
    const locks = new Map<Gpu, Server>();
    const release = () => {
      for (const lock of locks.values()) lock.close();
    };
    try {
      for (const gpu of this.#gpus) {
        const lock = locks.size < count ? await tryLock(gpu) : undefined;
        if (lock !== undefined) locks.set(gpu, lock);
      }
    } finally {
      if (locks.size < count) release();
    }
    if (locks.size < count) return undefined;
    const gpus = [...locks.keys()];
    const ids = gpus.map(({ id }) => id).join(",");
    // Empty values hide all GPUs from a job that has none, even outside the sandbox.
    const variables = { CUDA_VISIBLE_DEVICES: ids, NVIDIA_VISIBLE_DEVICES: ids };
    return {
      variables: this.size === 0 ? {} : variables,
      devices: count === 0 ? [] : [...gpus.map(({ device }) => device), ...this.#controlDevices],
      release,
    };
  }
}

function lockOf({ id, device }: Gpu): string {
  return `\0weir-gpu-${hash("sha256", `${id}\0${device}`)}`;
}

/** Returns undefined if the GPU is in use. */
function tryLock(gpu: Gpu): Promise<Server | undefined> {
  return new Promise((resolve, reject) => {
    const server = createServer((socket) => socket.destroy()).unref();
    server.on("error", (error: NodeJS.ErrnoException) =>
      error.code === "EADDRINUSE" ? resolve(undefined) : reject(error),
    );
    server.listen(lockOf(gpu), () => resolve(server));
  });
}

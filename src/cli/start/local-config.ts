/** Generates a local cluster's shared weir.yaml and its per-process environment overrides. */
import { dirname, join } from "node:path";
import { stringify } from "yaml";
import { type Config, isConfigVariable, loadConfig } from "../../lib/config/config.ts";
import type { TierConfig } from "../../lib/config/worker-config.ts";
import { fileUri, type Layout } from "../../lib/config/local-layout.ts";
import { idOf } from "../../lib/default-rights.ts";
import type { ClusterPorts } from "./ports.ts";
import type { Settings, TierSetting } from "./settings.ts";

/** Space that the tiers may use, in bytes. */
export interface Space {
  /** Free space on the memory tiers' tmpfs; 0 if there is no tmpfs. */
  readonly memoryBytes: number;
  /** Free space on the state directory's file system. */
  readonly diskBytes: number;
}

/** Block and tier sizes, in bytes, used unless the user sets them. */
export interface Sizes {
  /** A power of two. */
  readonly blockSizeBytes: number;
  /** Capacity of each worker's memory tier; 0 for no memory tier. */
  readonly memoryQuotaBytes: number;
  /** Capacity of each worker's disk tier. */
  readonly diskQuotaBytes: number;
}

export const workerNames = ["worker-1", "worker-2"] as const;

/** The environment variables that every worker should have. */
export const workerTuning = {
  // Enlarge the thread pool, because each hung UFS call occupies a thread.
  UV_THREADPOOL_SIZE: "32",
  // Make glibc return large buffers to the system as soon as they are freed, but reuse those
  // of single messages: faulting in new pages costs more than encrypting them.
  MALLOC_MMAP_THRESHOLD_: "4194304",
  MALLOC_TRIM_THRESHOLD_: "16777216",
};

const mebibyte = 1024 ** 2;
const gibibyte = 1024 ** 3;
const smallestBlockBytes = 64 * 1024;
const largestBlockBytes = 64 * mebibyte;
/** A memory tier smaller than this is omitted. */
const minMemoryTierBytes = 16 * mebibyte;

/**
 * Chooses default block and tier sizes. The memory tiers together use at most half of the free
 * tmpfs space, and each disk tier at most a quarter of the free disk space.
 */
export function sizesFor(space: Space, tiers?: readonly TierSetting[]): Sizes {
  const share = Math.min(gibibyte, Math.floor(space.memoryBytes / 2 / workerNames.length));
  const memoryQuotaBytes = share < minMemoryTierBytes ? 0 : share;
  const quotas = tiers?.map((tier) => tier.quotaBytes) ?? [memoryQuotaBytes || Infinity];
  const eighth = Math.max(smallestBlockBytes, Math.min(...quotas) / 8);
  return {
    blockSizeBytes: 2 ** Math.floor(Math.log2(Math.min(largestBlockBytes, eighth))),
    memoryQuotaBytes,
    diskQuotaBytes: Math.max(
      64 * mebibyte,
      Math.min(10 * gibibyte, Math.floor(space.diskBytes / 4)),
    ),
  };
}

/**
 * Generates the shared weir.yaml. It lists worker 1's tiers as defaults; each worker gets its own
 * through environment variables.
 */
export function localConfigText(
  layout: Layout,
  ports: ClusterPorts,
  sizes: Sizes,
  settings: Settings = {},
): string {
  const tiers = firstWorkerTiers(layout, settings.worker?.tiers ?? defaultTiers(sizes));
  const values = {
    ...settings,
    masters: ports.masters.map((master, index) => ({
      name: `master-${index + 1}`,
      host: "127.0.0.1",
      rpcPort: master.rpc,
      raftPort: master.raft,
    })),
    master: {
      rootUri: fileUri(layout.root),
      defaultOwner: startingUser(),
      // This process restarts a worker at once, so one that stays away has been stopped.
      workerRestartMs: 5000,
      // Use small journal segments, because three masters share this disk.
      segmentBytes: 16 * mebibyte,
      ...settings.master,
    },
    worker: {
      blockSizeBytes: sizes.blockSizeBytes,
      ...settings.worker,
      tiers,
      localRoots: settings.worker?.localRoots ?? ["/"],
      // All processes of this cluster share one machine, so each worker must deny users access to
      // the state, configuration and cache directories of the others too.
      hiddenPaths: [
        ...(settings.worker?.hiddenPaths ?? []),
        ...[".weir", "weir.yaml"].map((name) => join(layout.home, name)),
        ...tiers
          .flatMap((tier) => tier.directories)
          .flatMap((first) => workerNames.map((name) => join(dirname(first), name))),
      ],
    },
    gateway: gatewaySettings(ports.gateway, settings.gateway),
    security: { ...settings.security, certsDir: layout.certs },
    fuse: { ...settings.fuse, mountPoint: layout.mountPoint },
  };
  return `# Overwritten by each "weir start". Put your settings in weir.yaml beside .weir.\n${stringify(values)}`;
}

/** Returns `UID:GID` of the user who runs this process, or has run sudo for it, unless that is root. */
export function startingUser(
  ids = { uid: process.getuid?.() ?? 0, gid: process.getgid?.() ?? 0 },
  { SUDO_UID, SUDO_GID }: NodeJS.ProcessEnv = process.env,
): string | undefined {
  const { uid, gid } = ids.uid === 0 ? { uid: idOf(SUDO_UID) ?? 0, gid: idOf(SUDO_GID) ?? 0 } : ids;
  return uid === 0 ? undefined : `${uid}:${gid}`;
}

function gatewaySettings(
  ports: ClusterPorts["gateway"],
  own: Settings["gateway"],
): Settings["gateway"] {
  if (ports === undefined) return own;
  // Set `publicUrl` for a plain HTTP gateway on loopback. CLI commands can then find the gateway
  // without asking the masters, which may be down.
  const isPlain = (own?.host ?? "127.0.0.1") === "127.0.0.1" && own?.certFile === undefined;
  const urlOf = (port: number) => (isPlain ? `http://127.0.0.1:${port}` : undefined);
  return { publicUrl: urlOf(ports.port), s3PublicUrl: urlOf(ports.s3Port), ...own, ...ports };
}

/** Parses the generated configuration for use by the `weir start` process itself. */
export function localConfig(layout: Layout, text: string): Config {
  return loadConfig({ file: { path: layout.config, text } });
}

/** Removes the variables that the generated file has absorbed, so that they cannot override it. */
export function absorbedEnvironment(environment = process.env): Record<string, undefined> {
  const names = Object.keys(environment).filter(isConfigVariable);
  return Object.fromEntries(names.map((name) => [name, undefined]));
}

export function masterEnvironment(layout: Layout, name: string): Record<string, string> {
  return { WEIR_MASTER_DATA_DIR: join(layout.state, name) };
}

/** Returns the environment variables that give a worker its own directories. */
export function workerEnvironment(
  layout: Layout,
  name: string,
  config: Config,
  settings: Settings = {},
): Record<string, string> {
  return {
    WEIR_WORKER_TIERS: JSON.stringify(workerTiers(config, name)),
    WEIR_WORKER_DATA_DIR: workerDataDir(layout, name),
    // Workers can share this directory, because each uses a subdirectory of its own.
    WEIR_WORKER_SCRATCH_DIR: settings.worker?.scratchDir ?? join(layout.state, name, "jobs"),
  };
}

export function workerDataDir(layout: Layout, name: string): string {
  return join(layout.state, name, "data");
}

/** The tiers of one worker. The last component of each directory is the worker's name. */
export function workerTiers(config: Config, name: string): TierConfig[] {
  return config.worker.tiers.map((tier) => ({
    ...tier,
    directories: tier.directories.map((directory) => join(dirname(directory), name)),
  }));
}

function firstWorkerTiers(layout: Layout, tiers: readonly TierSetting[]): TierConfig[] {
  return tiers.map(({ medium, quotaBytes, directories }) => {
    const defaultDir = medium === "MEM" ? layout.memory : join(layout.state, medium.toLowerCase());
    const own = (directories ?? [defaultDir]).map((parent) => join(parent, workerNames[0]));
    return { medium, directories: own, quotaBytes };
  });
}

function defaultTiers(sizes: Sizes): TierSetting[] {
  const memory = { medium: "MEM", quotaBytes: sizes.memoryQuotaBytes } as const;
  const disk = { medium: "SSD", quotaBytes: sizes.diskQuotaBytes } as const;
  return memory.quotaBytes < sizes.blockSizeBytes ? [disk] : [memory, disk];
}

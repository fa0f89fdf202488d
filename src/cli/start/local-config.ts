/**
 * The configuration of a local cluster: one weir.yaml for all its processes and clients, and the few values in which
 * one process differs from the next, as environment variables.
 */
import { dirname, join } from "node:path";
import { stringify } from "yaml";
import { type Config, loadConfig, type TierConfig } from "../../lib/config/config.ts";
import { fileUri, type Layout } from "./layout.ts";
import type { ClusterPorts } from "./ports.ts";
import type { Settings, TierSetting } from "./settings.ts";

/** Space that the tiers may use, in bytes. */
export interface Space {
  /** Free on the tmpfs of the memory tiers; 0: there is none. */
  readonly memoryBytes: number;
  /** Free on the file system of the state directory. */
  readonly diskBytes: number;
}

/** Default sizes of blocks and tiers, in bytes, for those that the user does not set. */
export interface Sizes {
  /** A power of two. */
  readonly blockSizeBytes: number;
  /** Of one worker's memory tier; 0: it has none. */
  readonly memoryQuotaBytes: number;
  /** Of one worker's disk tier. */
  readonly diskQuotaBytes: number;
}

export const workerNames = ["worker-1", "worker-2"] as const;

const mebibyte = 1024 ** 2;
const gibibyte = 1024 ** 3;
const smallestBlockBytes = 64 * 1024;
const largestBlockBytes = 64 * mebibyte;
/** A smaller memory tier is not worth its directory. */
const minMemoryTierBytes = 16 * mebibyte;

/** Default sizes: half of the memory that is free, shared by the workers; a quarter of the disk each. */
export function sizesFor(space: Space, tiers?: readonly TierSetting[]): Sizes {
  const wanted = Math.min(gibibyte, Math.floor(space.memoryBytes / 2 / workerNames.length));
  const memoryQuotaBytes = wanted < minMemoryTierBytes ? 0 : wanted;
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

/** The text of weir.yaml. Its tiers are those of the first worker; each worker's own come by its environment. */
export function localConfigText(
  layout: Layout,
  ports: ClusterPorts,
  sizes: Sizes,
  settings: Settings = {},
): string {
  const values = {
    ...settings,
    masters: ports.masters.map((master, index) => ({
      name: `master-${String(index + 1)}`,
      host: "127.0.0.1",
      rpcPort: master.rpc,
      raftPort: master.raft,
    })),
    nats: { urls: [`nats://127.0.0.1:${String(ports.nats)}`] },
    master: {
      rootUri: fileUri(layout.root),
      // One machine, no network between: a silent worker is known to be gone sooner than the default.
      workerTimeoutMs: Math.max(5000, 2 * (settings.worker?.heartbeatMs ?? 0)),
      // Three masters share this disk; each fills a quarter of this before it opens the next segment.
      segmentBytes: 16 * mebibyte,
      ...settings.master,
    },
    worker: {
      heartbeatMs: 500,
      blockSizeBytes: sizes.blockSizeBytes,
      ...settings.worker,
      tiers: firstWorkerTiers(layout, settings.worker?.tiers ?? defaultTiers(sizes)),
    },
    security: { ...settings.security, secretFile: layout.secret },
    fuse: { ...settings.fuse, mountPoint: layout.mountPoint },
  };
  return `# Overwritten by each "weir start". Put your settings in weir.yaml beside .weir.\n${stringify(values)}`;
}

/** The configuration that this text means, for the supervisor itself. */
export function localConfig(layout: Layout, text: string): Config {
  return loadConfig({ file: { path: layout.config, text } });
}

/** Variables of one master's process. */
export function masterEnvironment(layout: Layout, name: string): Record<string, string> {
  return { WEIR_MASTER_DATA_DIR: join(layout.state, name) };
}

/** Variables of one worker's process: its own tiers and scratch directory. */
export function workerEnvironment(
  layout: Layout,
  name: string,
  config: Config,
): Record<string, string> {
  return {
    WEIR_WORKER_TIERS: JSON.stringify(workerTiers(config, name)),
    WEIR_WORKER_SCRATCH_DIR: scratchDirOf(layout, name),
  };
}

export function scratchDirOf(layout: Layout, name: string): string {
  return join(layout.state, name, "jobs");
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
    const usual = medium === "MEM" ? layout.memory : join(layout.state, medium.toLowerCase());
    const own = (directories ?? [usual]).map((parent) => join(parent, workerNames[0]));
    return { medium, directories: own, quotaBytes };
  });
}

function defaultTiers(sizes: Sizes): TierSetting[] {
  const memory = { medium: "MEM", quotaBytes: sizes.memoryQuotaBytes } as const;
  const disk = { medium: "SSD", quotaBytes: sizes.diskQuotaBytes } as const;
  return memory.quotaBytes < sizes.blockSizeBytes ? [disk] : [memory, disk];
}

/**
 * Starts, supervises and stops a local cluster: three masters, two workers, a gateway and a mount,
 * each in its own process.
 *
 * Invariants
 * 1. This process holds the state directory's lock while the cluster runs.
 * 2. After `stop`, no process or mount remains. An ephemeral cluster also leaves no files.
 */
import { existsSync, mkdirSync } from "node:fs";
import { dirname } from "node:path";
import { systemClock } from "../../lib/clock.ts";
import type { Config } from "../../lib/config/config.ts";
import { WeirError } from "../../lib/errors.ts";
import { natsCommand } from "../../lib/os/nats-program.ts";
import { mountAt } from "../../lib/os/mount-table.ts";
import {
  type ClusterView,
  connectMasters,
  viewThrough,
} from "../../client/monitoring/cluster-view.ts";
import { makePrivateDirectory, replaceFile } from "../../lib/os/private-files.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { ensureLocalCredentials, keepRenewing } from "./certificates.ts";
import { SupervisedChild } from "./child.ts";
import { type Layout, layoutOf } from "../../lib/config/local-layout.ts";
import { clearLeftovers, removeIfEmpty, wipeState } from "./leftovers.ts";
import {
  absorbedEnvironment,
  localConfig,
  localConfigText,
  masterEnvironment,
  sizesFor,
  workerEnvironment,
  workerNames,
  workerTuning,
} from "./local-config.ts";
import { type Lock, takeLock } from "../../lib/os/pid-lock.ts";
import {
  autoPorts,
  type ClusterPorts,
  gatewayPorts,
  metricsEnvironments,
  requireFree,
  defaultClusterPorts,
} from "./ports.ts";
import { requireFuse, requireRoot, requireSpace } from "./preflight.ts";
import { assembleMasters, mastersWithData, requireMasterData } from "./restored.ts";
import {
  changeTiers,
  convertState,
  recordStop,
  requireCompatible,
  requireReadable,
  savedConfig,
} from "./saved-state.ts";
import { readSettings, type Settings, withSecurity } from "./settings.ts";
import { type ShutdownOptions, type ShutdownReport, stopDataPath } from "./shutdown.ts";
import { StopChannel } from "./stop-channel.ts";
import { programFile } from "../../lib/package.ts";
import { durationText } from "../../lib/units.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";

export interface LocalClusterOptions {
  readonly home: string;
  readonly ports: "default" | "auto";
  readonly fuse: boolean;
  readonly gateway?: boolean;
  /** Run without TLS and authentication. The setting is not saved for the next start. */
  readonly insecure?: boolean;
  /** Keep the cluster's state in a temporary directory, which is deleted when it stops. */
  readonly ephemeral: boolean;
  /**
   * Receives status lines for the user, for example when a child process exits or the remains of an
   * earlier run are cleaned up.
   */
  readonly onEvent: (line: string) => void;
}

/** Long enough for a crowded shared machine. A process that keeps exiting is reported sooner. */
const readyTimeoutMs = 120_000;
/**
 * Free disk space required to restart an existing cluster. It is lower than for a new cluster, so
 * that users can still reach their data when the disk is nearly full.
 */
const restartDiskBytes = 64 * 1024 ** 2;
const graceMs = 4000;

export class LocalCluster {
  readonly layout: Layout;
  readonly config: Config;
  readonly fuse: boolean;
  readonly masters: readonly SupervisedChild[];
  readonly workers: readonly SupervisedChild[];
  readonly mount: SupervisedChild | undefined;
  /** The base URL of the REST API and the dashboard, if there is a gateway. */
  readonly url: string | undefined;
  readonly s3Url: string | undefined;
  /** Time from starting the first process until the leader, workers and mount were ready. */
  readonly upAfterMs: number;
  /** True if the cluster was just created, false if an existing one was restarted. */
  readonly isNew: boolean;
  readonly #parts: Parts;
  readonly #stopRenewing: () => void;

  private constructor(parts: Parts, upAfterMs: number, onEvent: (line: string) => void) {
    this.layout = parts.layout;
    this.config = parts.config;
    this.fuse = parts.mount !== undefined;
    this.masters = parts.masters;
    this.workers = parts.workers;
    this.mount = parts.mount;
    this.url = parts.gateway && (parts.config.gateway.publicUrl ?? parts.gateway.readiness()?.url);
    this.s3Url = parts.config.gateway.s3PublicUrl ?? parts.gateway?.readiness()?.s3Url;
    this.isNew = parts.isNew;
    this.#parts = parts;
    this.upAfterMs = upAfterMs;
    this.#stopRenewing = keepRenewing({
      config: parts.config,
      clock: systemClock,
      onError: onEvent,
    });
  }

  /**
   * Runs the preflight checks, starts all processes and waits until they are ready.
   * @throws WeirError with a hint if start-up fails; no process is left running
   */
  static async start(options: LocalClusterOptions, signal: AbortSignal): Promise<LocalCluster> {
    const layout = layoutOf(options.home, options);
    if (!layout.ephemeral) await requireReadable(layout);
    makePrivateDirectory(dirname(layout.run));
    mkdirSync(layout.run, { recursive: true });
    const lock = takeLock(layout.lock);
    StopChannel.remove(layout);
    let parts: Parts | undefined;
    try {
      for (const line of await clearLeftovers(layout))
        options.onEvent(`left by an earlier start: ${line}`);
      // The workers would fail in the same way, but only after the masters have started.
      natsCommand();
      if (options.fuse) requireFuse(layout);
      const settings = withSecurity(
        readSettings(layout, options.onEvent),
        options.insecure === true,
      );
      const ports = await choosePorts(settings, options);
      await requireFree(ports);
      parts = await prepare({ layout, lock, ports, settings, options });
      const startedMs = performance.now();
      // Workers get their ids in the order of their first registration. Starting them in turn
      // makes those ids match the names of their logs and directories.
      const later = parts.isNew ? parts.workers.slice(1) : [];
      const first = parts.workers.filter((worker) => !later.includes(worker));
      const all = [...parts.masters, ...first];
      if (parts.mount !== undefined) all.push(parts.mount);
      if (parts.gateway !== undefined) all.push(parts.gateway);
      await Promise.all(all.map((child) => child.start()));
      await Promise.all([
        assembleMasters(layout, parts.config, signal),
        ...all.map((child) => child.ready(readyTimeoutMs, signal)),
      ]);
      for (const worker of later) {
        await worker.start();
        await worker.ready(readyTimeoutMs, signal);
      }
      await untilServing(parts, signal);
      return new LocalCluster(parts, performance.now() - startedMs, options.onEvent);
    } catch (error) {
      if (parts === undefined) {
        // No process was started, so remove only empty directories.
        lock.release();
        removeIfEmpty(layout.run, layout.state, dirname(layout.run));
      } else {
        await takeDown(parts, { keepLogs: true });
      }
      throw error;
    }
  }

  /** Fetches the cluster's current state from the masters. */
  async view(): Promise<ClusterView> {
    const connection = connectMasters(this.config);
    try {
      return await viewThrough(connection, this.config, 1000);
    } finally {
      connection.close();
    }
  }

  /** Returns whether this release has a newer format than the saved state. False if unknown. */
  async canBeFinalized(): Promise<boolean> {
    if (this.isNew) return false;
    const connection = connectMasters(this.config);
    return await connection
      .call(masterApi.upgradeStatus, {}, { deadlineMs: 1000, idempotent: true })
      .then(
        ({ clusterVersion, targetVersion }) => targetVersion > clusterVersion,
        () => false,
      )
      .finally(() => connection.close());
  }

  /** Saves dirty data and stops all processes. `keepLogs` keeps an ephemeral cluster's logs. */
  async stop(options: { keepLogs: boolean; shutdown: ShutdownOptions }): Promise<ShutdownReport> {
    this.#stopRenewing();
    return await takeDown(this.#parts, options);
  }
}

interface Parts {
  readonly gateway: SupervisedChild | undefined;
  readonly layout: Layout;
  readonly config: Config;
  readonly masters: readonly SupervisedChild[];
  readonly workers: readonly SupervisedChild[];
  readonly mount: SupervisedChild | undefined;
  readonly isNew: boolean;
  readonly lock: Lock;
}

/** Returns the settings whose ports apply. With `auto`, those of another cluster do not. */
function portSettings(settings: Settings, { ports }: LocalClusterOptions): Settings {
  return ports === "auto" && settings.masters !== undefined ? {} : settings;
}

async function choosePorts(
  settings: Settings,
  options: LocalClusterOptions,
): Promise<ClusterPorts> {
  const ports = options.ports === "auto" ? await autoPorts(3) : defaultClusterPorts;
  if (options.gateway !== true) return ports;
  return {
    ...ports,
    gateway: await gatewayPorts(options.ports, portSettings(settings, options).gateway),
  };
}

async function prepare(from: {
  layout: Layout;
  lock: Lock;
  ports: ClusterPorts;
  settings: Settings;
  options: LocalClusterOptions;
}): Promise<Parts> {
  const { layout, lock, ports, settings, options } = from;
  const isNew = !existsSync(layout.root) && !existsSync(layout.config);
  const saved = savedConfig(layout);
  const space = requireSpace(layout, isNew ? undefined : restartDiskBytes);
  const sizes = sizesFor(space, settings.worker?.tiers);
  const { blockSizeBytes } = saved?.worker ?? sizes;
  const text = localConfigText(layout, ports, { ...sizes, blockSizeBytes }, settings);
  const config = localConfig(layout, text);
  if (saved !== undefined) requireCompatible(saved, config);
  if (settings.master?.rootUri !== undefined) await requireRoot(config.master, { isNew });
  await convertState(layout, config, options.onEvent);
  requireMasterData(layout, config);
  if (saved !== undefined) changeTiers(layout, saved, config);
  recordStop(layout, undefined);
  for (const directory of [layout.logs, layout.root]) mkdirSync(directory, { recursive: true });
  const tierDirs = config.worker.tiers.flatMap((tier) => tier.directories);
  if (tierDirs.some((each) => dirname(each) === layout.memory)) makePrivateDirectory(layout.memory);
  await ensureLocalCredentials(config);
  replaceFile(layout.config, text);
  const metricsPorts = await metricsEnvironments(
    config,
    { master: config.masters.map(({ name }) => name), worker: workerNames, mount: ["fuse"] },
    options.ports,
    portSettings(settings, options).metrics,
  );
  const child = (
    part: "master" | "worker" | "fuse" | "gateway",
    name: string,
    more: readonly string[],
    environment: Record<string, string>,
    beforeStart?: () => Promise<void>,
  ) =>
    new SupervisedChild(
      {
        name,
        program: process.execPath,
        args: [programFile(`${part}/main`), "--config", layout.config, ...more],
        environment: {
          ...absorbedEnvironment(),
          ...metricsPorts.get(name),
          ...environment,
        },
        logs: config.logs,
        beforeStart,
      },
      layout,
      options.onEvent,
    );
  return {
    layout,
    config,
    lock,
    isNew,
    masters: config.masters.map(({ name }) =>
      child("master", name, ["--name", name], masterEnvironment(layout, name)),
    ),
    workers: workerNames.map((name) =>
      child("worker", name, [], {
        ...workerTuning,
        ...workerEnvironment(layout, name, config, settings),
      }),
    ),
    gateway: options.gateway === true ? child("gateway", "gateway", [], {}) : undefined,
    mount: options.fuse
      ? child("fuse", "fuse", ["--mount", layout.mountPoint, "--keep-dead-mount"], {}, () =>
          prepareMountPoint(layout),
        )
      : undefined,
  };
}

/**
 * Creates the mount point if needed. A mount whose process has died is not unmounted first but
 * mounted over, so that programs can never write to the local directory under it.
 */
async function prepareMountPoint(layout: Layout): Promise<void> {
  if (mountAt(layout.mountPoint) === undefined) mkdirSync(layout.mountPoint, { recursive: true });
}

/** Waits until there is a leader, all workers are live and the file system is mounted. */
async function untilServing(parts: Parts, signal: AbortSignal): Promise<void> {
  const retry = new Retry(policies.localPoll, { signal, timeoutMs: readyTimeoutMs });
  const connection = connectMasters(parts.config);
  try {
    for (;;) {
      const view = await viewThrough(connection, parts.config, 1000);
      const live = view.workers.filter((worker) => worker.state === "live").length;
      const mounted = parts.mount === undefined || mountAt(parts.layout.mountPoint) !== undefined;
      if (view.leader !== undefined && live >= parts.workers.length && mounted) return;
      if (!(await retry.again())) {
        signal.throwIfAborted();
        const seen = `leader ${view.leader ?? "none"}, ${live} workers, ${mounted ? "mounted" : "not mounted"}`;
        throw new WeirError(
          "Unavailable",
          `Cannot bring the cluster up: after ${durationText(readyTimeoutMs)} it has ${seen}. Logs: ${parts.layout.logs}`,
        );
      }
    }
  } finally {
    connection.close();
  }
}

/** Stops all processes and releases the lock. `shutdown` is absent after a failed start. */
async function takeDown(
  parts: Parts,
  options: { keepLogs: boolean; shutdown?: ShutdownOptions },
): Promise<ShutdownReport> {
  const { layout } = parts;
  const { shutdown } = options;
  const channel = new StopChannel(layout);
  const { timeoutMs } = channel.receive()[0] ?? {};
  const onProgress: ShutdownOptions["onProgress"] = (progress) => {
    channel.send({ progress });
    shutdown?.onProgress(progress);
  };
  // The gateway stops first, so that write-back includes the uploads that it completes.
  await parts.gateway?.stop(parts.config.gateway.shutdownTimeoutMs + graceMs);
  const report = await stopDataPath(parts, shutdown && { ...shutdown, timeoutMs, onProgress });
  await Promise.all(parts.masters.map((child) => child.stop(graceMs)));
  recordStop(layout, report);
  // If the very first start failed before the masters formed a cluster, delete its state. It holds
  // no user data, and the next start could not use it.
  const neverBootstrapped =
    parts.isNew && mastersWithData(layout, parts.config).length <= 1 && shutdown === undefined;
  if (layout.ephemeral || neverBootstrapped) {
    wipeState(layout, options.keepLogs ? ["logs"] : []);
  }
  channel.send({ report });
  channel.close();
  StopChannel.remove(layout);
  parts.lock.release();
  removeIfEmpty(layout.run, layout.state, dirname(layout.run));
  removeIfEmpty(layout.mountPoint);
  return report;
}

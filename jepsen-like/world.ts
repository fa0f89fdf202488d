/**
 * A run's environment: a real cluster with one host per process and client, plus fault injection.
 * Without network namespaces everything runs on loopback, with fewer fault kinds.
 */
import { join } from "node:path";
import { sleep, systemClock } from "../src/lib/clock.ts";
import type { Config } from "../src/lib/config/config.ts";
import { silentLogger } from "../src/lib/logger.ts";
import { MasterConnection } from "../src/rpc/leader-discovery/master-connection.ts";
import { freePorts } from "../test/support/free-ports.ts";
import { s3Dialect } from "../test/support/hostile/dialects.ts";
import { HostileStore } from "../test/support/hostile/hostile-store.ts";
import { LocalCluster, type LocalClusterOptions } from "../test/support/local-cluster.ts";
import { runClient } from "./clients.ts";
import type { Names } from "./cluster/network.ts";
import { Proxies } from "./cluster/proxies.ts";
import { hostIn, surround, type Surroundings } from "./cluster/surroundings.ts";
import { damageStrikes } from "./faults/damage.ts";
import { copyFaults, diskStrikes } from "./faults/disks.ts";
import {
  type FaultKind,
  inLanes,
  longestMs,
  mastersFor,
  type MistakeKind,
  needing,
} from "./faults/kinds.ts";
import { machineStrikes } from "./faults/machines.ts";
import { memberStrikes } from "./faults/members.ts";
import { type ClientMount, holderStrikes, mountStrikes } from "./faults/mounts.ts";
import { cutStrikes, packetStrikes } from "./faults/network.ts";
import { longestStartMs, processStrikes, startAgain } from "./faults/processes.ts";
import { rebootStrikes } from "./faults/reboots.ts";
import { starvationStrikes } from "./faults/starvation.ts";
import { storeStrikes } from "./faults/store.ts";
import { crashableEnvironment, threadStrikes } from "./faults/threads.ts";
import type { Victims } from "./faults/victims.ts";
import { type Timed, writeLines } from "./history.ts";
import { inflict, type InflictedFault, randomOf, schedule, type Strikes } from "./nemesis.ts";
import { maxExtensionMs, type RunOptions } from "./workload.ts";

/** A workload's cluster requirements. */
export interface Setup {
  /** Configuration overrides. */
  readonly settings?: LocalClusterOptions["overrides"];
  /** Default: as few as its faults allow. */
  readonly workers?: number;
  /** Quotas of each worker's two tiers. Default: more than a run needs. */
  readonly quotaBytes?: LocalClusterOptions["quotaBytes"];
  /**
   * Whether the workload mounts a bucket itself. Otherwise a bucket exists only in runs with UFS
   * faults, as the root UFS.
   */
  readonly mountsBucket?: boolean;
  /** The bucket answers in every way that S3's documentation allows, chosen by the run's seed. */
  readonly isBucketHostile?: boolean;
  /** Number of gateways, which run on the hosts of the first clients. Default: 0. */
  readonly gateways?: number;
  /** Whether the host of a client has a FUSE mount. */
  readonly mounted?: (client: number) => boolean;
  /** Returns extra environment variables for a client's FUSE mount. */
  readonly mountEnvironment?: (client: number) => Readonly<Record<string, string>>;
  /** Returns the directory of the package that a host has installed. Default: this tree. */
  readonly packageOf?: LocalClusterOptions["packageOf"];
  /** Whether clock faults also strike the FUSE mounts. */
  readonly skewsMounts?: boolean;
  /** Whether each process has a session, and so a share of the processors, as under `weir start`. */
  readonly ownSessions?: boolean;
  /** Names of further hosts, on which the workload starts processes itself. */
  readonly spareHosts?: readonly string[];
}

export interface World extends Victims {
  readonly options: RunOptions;
  /** FUSE mount points by client number. */
  readonly mountPoints: ReadonlyMap<number, string>;
  readonly clientMounts: readonly ClientMount[];
}

/** The clients' history and the injected faults. */
export interface Worked<Of> {
  readonly history: Of[];
  readonly faults: readonly InflictedFault[];
}

/** Faults stop this long before the clients do, so that every run also sees recovery. */
const calmEndMs = 4000;
/** The most schedules of faults in a run. Each waits for its share of the operations. */
const maxRounds = 10;
const mebibyte = 2 ** 20;
/** Journal settings that fit on a small disk. */
const smallJournal = {
  segmentBytes: 16 * mebibyte,
  reservedDiskBytes: 32 * mebibyte,
  retainedBytes: 64 * mebibyte,
};

/** Runs `use` on a new world in the run's directory, and always shuts the world down. */
export async function withWorld<T>(
  options: RunOptions,
  setup: Setup,
  use: (world: World) => Promise<T>,
): Promise<T> {
  const closing: (() => unknown)[] = [];
  try {
    return await use(await makeWorld(options, setup, (close) => closing.unshift(close)));
  } finally {
    await closeAll(closing);
  }
}

/**
 * Has each client run `program` (see client-start.ts) while faults strike. Resolves when all have
 * ended and the last fault is healed.
 * @throws Error when a client fails, or a fault cannot be inflicted
 */
export async function workUnderFaults<Of extends Timed & { result: { kind: string } }>(
  world: World,
  program: string,
): Promise<Worked<Of>> {
  const { options, names, cluster, mountPoints } = world;
  let begin = () => {};
  const begun = new Promise<void>((resolve) => (begin = resolve));
  const idle = new Set(names.clients);
  const extension = new AbortController();
  const limitMs = performance.now() + maxExtensionMs(options);
  let succeeded = 0;
  const needsMore = (share: number) =>
    succeeded < share * options.operations &&
    performance.now() < limitMs &&
    !extension.signal.aborted;
  const working = Promise.all(
    names.clients.map((name, client) =>
      runClient<Of>(
        program,
        { ...options, client, configPath: cluster.configPath, mountPoint: mountPoints.get(client) },
        {
          // The history needs true times, so clients never get a faulty clock.
          command: hostIn({ ...world, machines: new Map() }, name).command,
          environment: environmentIn(world, options, name, cluster.config),
          extension: extension.signal,
          onOperation: ({ result }) => {
            if (result.kind === "ok") succeeded++;
            if (idle.delete(name) && idle.size === 0) begin();
          },
        },
      ),
    ),
  );
  // Wait for both even on failure, because a late heal would restart stopped processes.
  const [worked, faults] = await Promise.allSettled([
    working.finally(() => extension.abort()),
    // Start the faults only after the first operation, since clients may be slow to start.
    Promise.race([begun, working])
      .then(() => inflictAll(world, needsMore))
      .finally(() => extension.abort()),
  ]);
  if (faults.status === "rejected") throw faults.reason;
  await writeLines(join(options.directory, "faults.jsonl"), faults.value);
  if (worked.status === "rejected") throw worked.reason;
  const history = worked.value.flat();
  await writeLines(join(options.directory, "history.jsonl"), history);
  return { history, faults: faults.value };
}

/** Inflicts one schedule of faults, and further ones until all operations are done. */
async function inflictAll(
  world: World,
  needsMore: (share: number) => boolean,
): Promise<InflictedFault[]> {
  const { seed, seconds, operations, faults } = world.options;
  const strikes: Strikes<Exclude<FaultKind, MistakeKind>> = {
    ...processStrikes(world),
    ...mountStrikes(world.clientMounts),
    ...holderStrikes(world, world.clientMounts),
    ...rebootStrikes(world, faults),
    ...cutStrikes(world),
    ...packetStrikes(world),
    ...diskStrikes(world, world.clientMounts),
    ...damageStrikes(world),
    ...machineStrikes(world),
    ...memberStrikes(world),
    ...storeStrikes(world),
    ...threadStrikes(world),
    ...starvationStrikes(world, world.clientMounts),
  };
  const durationMs = seconds * 1000 - calmEndMs;
  const lanes = inLanes(faults).map((kinds, i) => ({ kinds, random: randomOf(seed, 100 + i) }));
  const inflicted: InflictedFault[] = [];
  for (let round = 1; round <= maxRounds; round++) {
    const striking = lanes.map(({ kinds, random }) => {
      const planned = schedule(random, kinds, { durationMs, longestMs: longestMs(durationMs) });
      return inflict(planned, strikes, { random, durationMs });
    });
    await Promise.allSettled(striking);
    inflicted.push(...(await Promise.all(striking)).flat());
    if (operations === 0 || inflicted.some(({ unhealed }) => unhealed !== undefined)) break;
    // Faults such as blackouts would otherwise leave a slow machine no time for work.
    do await sleep(calmEndMs);
    while (needsMore(round / maxRounds));
    if (!needsMore(1)) break;
  }
  return inflicted;
}

async function makeWorld(
  options: RunOptions,
  setup: Setup,
  atTheEnd: (close: () => unknown) => void,
): Promise<World> {
  const { directory, faults } = options;
  const names = namesOf(options, setup);
  const hasBucket = setup.mountsBucket ?? needing("bucket", faults).length > 0;
  const { skewsMounts = false, spareHosts = [] } = setup;
  const surroundings = await surround({
    directory,
    faults,
    names,
    hasBucket,
    skewsMounts,
    spareHosts,
    atTheEnd,
  });
  const { links, bucket } = surroundings;
  if (bucket !== undefined && setup.isBucketHostile === true)
    new HostileStore(s3Dialect(), options.seed).attachTo(bucket.tap);
  const cluster = await LocalCluster.start({
    directory,
    masters: mastersFor(faults),
    workers: names.workers.length,
    quotaBytes: setup.quotaBytes,
    packageOf: setup.packageOf,
    ports: links instanceof Proxies ? links.ports : undefined,
    hostOf: (name) => {
      const { address, command } = hostIn(surroundings, name);
      // As under `weir start`, each process competes for the processors with a session of its own.
      const hasSession = setup.ownSessions ?? faults.includes("busy-cpus");
      return { address, command: hasSession ? ["setsid", ...command] : command };
    },
    environmentOf: (name, config) => environmentIn(surroundings, options, name, config),
    overrides: settingsOf(options, setup, surroundings),
    startTimeoutMs: longestStartMs,
  });
  atTheEnd(() => cluster.kill());
  const masters = new MasterConnection({
    credentials: cluster.credentials(),
    masters: cluster.config.masters.map(({ host, rpcPort }) => ({ host, port: rpcPort })),
    logger: silentLogger,
    clock: systemClock,
  });
  atTheEnd(() => masters.close());

  const mountPoints = new Map<number, string>();
  const clientMounts: ClientMount[] = [];
  for (const [client, name] of names.clients.entries()) {
    if (setup.mounted?.(client) !== true) continue;
    mountPoints.set(client, join(directory, name));
    const environment = setup.mountEnvironment?.(client);
    const mount = cluster.process(name, "fuse", ["--mount", join(directory, name)], environment);
    atTheEnd(() => mount.stop());
    clientMounts.push({ client, mountPoint: join(directory, name), supervisor: mount });
    await startAgain(mount);
  }
  const gateways = await gatewaysOn(
    names.clients.slice(0, setup.gateways ?? 0),
    cluster,
    surroundings,
  );
  for (const gateway of gateways) atTheEnd(() => gateway.kill());
  await Promise.all(gateways.map(startAgain));
  return { ...surroundings, cluster, gateways, masters, names, options, clientMounts, mountPoints };
}

/** Returns unstarted gateways, whose S3 ports stay the same through restarts. */
async function gatewaysOn(hosts: readonly string[], cluster: LocalCluster, around: Surroundings) {
  const ports = await freePorts(hosts.length);
  return hosts.map((name, i) =>
    cluster.process(name, "gateway", [], {
      WEIR_GATEWAY_HOST: hostIn(around, name).address,
      WEIR_GATEWAY_PORT: "0",
      WEIR_GATEWAY_S3_PORT: String(ports[i]),
    }),
  );
}

export function namesOf({ faults, clients }: RunOptions, { workers }: Setup): Names {
  const numbered = (what: string, length: number, first: number) =>
    Array.from({ length }, (_, i) => `${what}-${first + i}`);
  return {
    masters: numbered("master", mastersFor(faults), 1),
    workers: numbered("worker", workers ?? (losesReplicas(faults) ? 3 : 2), 1),
    clients: numbered("client", clients, 0),
  };
}

/** Combines the workload's settings with those required to survive the faults without loss. */
function settingsOf({ faults }: RunOptions, setup: Setup, { disks, bucket }: Surroundings) {
  const root = setup.mountsBucket === true ? undefined : bucket;
  return {
    ...setup.settings,
    master: {
      ...(disks.size > 0 && smallJournal),
      ...(root && { rootUri: root.uri, rootOptions: root.options }),
      // Force a snapshot for any master that is down for a few seconds.
      ...(faults.includes("damage-snapshot") && { retainedEntries: 50 }),
      // Masters that have adapted to one pause or partition would outlast the next ones.
      ...(faults.some((kind) => /^(pause|cut)-/.test(kind)) && { electionGraceTicks: 8 }),
      ...setup.settings?.master,
    },
    // A worker that stops while its UFS is cut off must be back before the run ends.
    worker: { shutdownTimeoutMs: 5000, ...setup.settings?.worker },
    client: {
      strictWriteReplicas: losesReplicas(faults),
      ...setup.settings?.client,
    },
  };
}

function losesReplicas(faults: readonly string[]): boolean {
  return copyFaults.some((kind) => faults.includes(kind));
}

function environmentIn(
  { links }: Surroundings,
  { faults, directory }: RunOptions,
  name: string,
  config: Config,
) {
  return {
    ...(links instanceof Proxies && links.environmentOf(name, config)),
    ...(faults.includes("crash-threads") && crashableEnvironment(directory, name)),
  };
}

async function closeAll([close, ...others]: readonly (() => unknown)[]): Promise<void> {
  if (close === undefined) return;
  try {
    await close();
  } finally {
    await closeAll(others);
  }
}

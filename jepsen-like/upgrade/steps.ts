/** The actions and checks that an upgrade consists of. A failed check throws. */
import assert from "node:assert/strict";
import { type Random, sleep } from "../../src/lib/clock.ts";
import { formatVersion } from "../../src/lib/codec/format-version.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import { eventually } from "../../test/support/eventually.ts";
import type { ControlledProcess } from "../../test/support/local-cluster.ts";
import type { ClientMount } from "../faults/mounts.ts";
import { kill, longestStartMs, needRunning, startAgain } from "../faults/processes.ts";
import { divergence } from "../masters.ts";
import { type InflictedFault, randomOf } from "../nemesis.ts";
import type { World } from "../world.ts";
import { type CliResult, type Release, releaseNames, type Releases } from "./releases.ts";

/** Few enough that a stopped master soon needs a snapshot, but not after every restart. */
export const retainedEntries = 100;
/** The default of `client.operationTimeoutMs`. */
const operationTimeoutMs = 30_000;
const limits = { deadlineMs: 30_000, idempotent: true };

export class Steps {
  readonly world: World;
  readonly random: Random;
  /** The restarts and kills so far, for the report. */
  readonly faults: InflictedFault[] = [];
  /** Resolves when every client has done more work. Rejects if one has stopped. */
  readonly work: () => Promise<void>;
  mixedComparisons = 0;
  readonly #releases: Releases;
  /** The releases whose mounts have had a long wait for their workers. Once is enough. */
  readonly #haveWaited = new Set<Release>();

  constructor(world: World, releases: Releases, work: () => Promise<void>) {
    this.world = world;
    this.random = randomOf(world.options.seed, 100);
    this.work = work;
    this.#releases = releases;
  }

  cli(release: Release, command: string): Promise<CliResult> {
    return this.#releases.cli(release, this.world.cluster.configPath, command.split(" "));
  }

  /** Runs a `weir` command, and checks its exit status and its output. */
  async expect(
    outcome: "succeeds" | "fails",
    release: Release,
    command: string,
    expected: RegExp = /^/,
  ): Promise<void> {
    const { isOk, output } = await this.cli(release, command);
    assert(
      isOk === (outcome === "succeeds") && expected.test(output),
      `expected that the ${release} "weir ${command}" ${outcome} with ${expected}, but got: ${output}`,
    );
  }

  async leader(): Promise<ControlledProcess> {
    const { members } = await this.world.masters.call(masterApi.clusterMembers, {}, limits);
    const { name } = members.find(({ isLeader }) => isLeader)!;
    return this.world.cluster.masters.find((master) => master.name === name)!;
  }

  /** Returns the masters with the leader last, which is the order of a rolling restart. */
  async mastersInOrder(): Promise<ControlledProcess[]> {
    const leader = await this.leader();
    return [...this.world.cluster.masters.filter((master) => master !== leader), leader];
  }

  async clusterVersion(): Promise<number> {
    return (await this.#upgradeStatus()).clusterVersion;
  }

  /** Restarts those of the servers that run the other release, one at a time. */
  async roll(servers: readonly ControlledProcess[], release: Release): Promise<void> {
    for (const server of servers) {
      if (this.#releases.installedOn(server.name) !== release) await this.restart(server, release);
    }
  }

  /** Transfers leadership, unless a master with this release has it. */
  async leadWith(release: Release): Promise<void> {
    const { cluster, masters } = this.world;
    const hasIt = ({ name }: ControlledProcess) => this.#releases.installedOn(name) === release;
    const request = { to: cluster.masters.find(hasIt)!.name, caller: undefined };
    await eventually(`a leader with the ${release} release`, async () => {
      if (hasIt(await this.leader())) return true;
      await masters.call(masterApi.transferLeadership, request, limits);
      return false;
    });
  }

  /** Lets the clients work, and then compares the masters' state hashes at one index. */
  async compare(): Promise<void> {
    const { cluster, masters } = this.world;
    await this.work();
    for (const server of [...cluster.masters, ...cluster.workers]) needRunning(server);
    const releases = cluster.masters.map(({ name }) => this.#releases.installedOn(name));
    const diverging = await divergence(masters);
    assert(diverging.length === 0, `masters diverge with the releases ${releases.join(", ")}`);
    if (new Set(releases).size > 1) this.mixedComparisons++;
  }

  /** Stops a master or a worker, and starts it with a release. */
  async restart(
    server: ControlledProcess,
    release: Release,
    whileDown?: () => Promise<void>,
  ): Promise<void> {
    await this.#replace(server, release, whileDown);
    await this.compare();
  }

  async #replace(server: ControlledProcess, release: Release, whileDown?: () => Promise<void>) {
    await this.#record(`${release}-release`, server.name, async () => {
      needRunning(server);
      assert.equal(await server.stop(), 0, `${server.name} did not stop cleanly`);
      await whileDown?.();
      await this.#releases.install(server.name, release);
      await startAgain(server);
    });
  }

  /** Restarts a follower so late that it needs a snapshot from a leader with the other release. */
  async restartWithSnapshot(follower: ControlledProcess, release: Release): Promise<void> {
    await this.restart(follower, release, async () => {
      await this.leadWith(release === "old" ? "new" : "old");
      // A master compacts its log only as far as it has flushed its state, which `exact` forces.
      const { masters, cluster } = this.world;
      const running = masters.each.filter((_, i) => cluster.masters[i]!.running);
      const flush = async () => {
        const all = running.map((each) => each.call(masterApi.status, { exact: true }, limits));
        return Math.min(...(await Promise.all(all)).map(({ flushedIndex }) => flushedIndex));
      };
      const untilIndex = (await flush()) + 1.5 * retainedEntries;
      do await this.work();
      while ((await flush()) < untilIndex);
      await this.work();
    });
    const hasInstalled = (await follower.log()).includes("snapshot installed");
    assert(hasInstalled, `inconclusive: ${follower.name} caught up without a snapshot`);
  }

  /**
   * Restarts the mounts and then the workers, which cannot exchange data across the two releases.
   * The clients' calls wait meanwhile, for longer than an operation's own timeout.
   */
  async restartMountsAndWorkers(release: Release): Promise<void> {
    const { cluster, clientMounts } = this.world;
    for (const mount of clientMounts) await this.#restartMount(mount, release);
    if (!this.#haveWaited.has(release)) await sleep(operationTimeoutMs + 5000);
    this.#haveWaited.add(release);
    for (const worker of cluster.workers) await this.#replace(worker, release);
    await this.compare();
    // No other client of the new release is running.
    const { clients } = await this.#upgradeStatus();
    const isNew = clients.some(({ build }) => build.release === releaseNames.new);
    assert.equal(isNew, release === "new", "the sessions of the mounts have the wrong release");
  }

  /** Installs a release on a mount's host, and runs `weir fuse restart`. */
  async #restartMount({ supervisor, mountPoint }: ClientMount, release: Release): Promise<void> {
    await this.#record(`${release}-release`, supervisor.name, async () => {
      await this.#releases.install(supervisor.name, release);
      const { configPath } = this.world.cluster;
      const restart = await this.#releases.cli(release, configPath, [
        "fuse",
        "restart",
        mountPoint,
      ]);
      assert(restart.isOk, restart.output);
    });
  }

  /** Kills the leader with SIGKILL and restarts it, unless the run is without faults. */
  async killLeader(
    whileDown?: (victim: ControlledProcess) => Promise<void>,
    known?: ControlledProcess,
  ): Promise<void> {
    if (!this.world.options.faults.includes("kill-leader")) return;
    const victim = known ?? (await this.leader());
    await this.#record("kill-leader", victim.name, async () => {
      const struck = await kill(victim);
      await this.work();
      await whileDown?.(victim);
      await struck.heal();
    });
    await this.compare();
  }

  /** Starts the old release on a stopped server of a finalized cluster. It must exit and say why. */
  async expectRefusal(server: ControlledProcess, meanwhile?: () => Promise<void>): Promise<void> {
    await this.#releases.install(server.name, "old");
    server.start();
    const exit = eventually(
      `the old ${server.name} to exit`,
      () => !server.running,
      longestStartMs,
    );
    await Promise.all([exit, meanwhile?.()]);
    const lines = (await server.log()).trim().split("\n");
    // The error is the last line that is not a log record.
    const last = lines.findLast((line) => !line.startsWith("{")) ?? "";
    const parts = [
      `runs release ${releaseNames.old}`,
      `the cluster is at version ${formatVersion}`,
      "Hint: install a newer release",
    ];
    assert(
      (await server.gone()) !== 0 && parts.every((part) => last.includes(part)),
      `the old ${server.name} did not exit with a clear error: ${last}`,
    );
    await this.#releases.install(server.name, "new");
  }

  #upgradeStatus() {
    return this.world.masters.call(masterApi.upgradeStatus, {}, limits);
  }

  async #record(kind: string, victim: string, act: () => Promise<void>): Promise<void> {
    const beganNs = process.hrtime.bigint();
    try {
      await act();
    } finally {
      const endedNs = process.hrtime.bigint();
      const lastsMs = Number(endedNs - beganNs) / 1e6;
      this.faults.push({ kind, victim, afterMs: 0, lastsMs, beganNs, endedNs });
    }
  }
}

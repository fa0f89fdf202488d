/** The part of `scale` in which a new member gets a snapshot. */
import { setTimeout as sleep } from "node:timers/promises";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import type { MasterConnection } from "../../src/rpc/leader-discovery/master-connection.ts";
import { MasterCluster, TestSession } from "../../test/integration/support/master-cluster.ts";
import { eventually } from "../../test/support/eventually.ts";
import { type Longest, noPauses, PauseWatch } from "./pause-watch.ts";
import { memoryOf } from "../process-figures.ts";

import { loadUntil, startMs } from "./load.ts";
import { type Cost, forgottenMs, type Meter } from "./meter.ts";

/** Timeout for a new member to catch up under load. */
const joinMs = 3_600_000;
/** Duration of the baseline. It must be long enough to include LevelDB's deferred compaction. */
const aloneMs = 30_000;

/** The leader's cost of adding a member, and the new member's pauses. */
type Joined = Cost & { readonly restoring: Longest };

export class Joins {
  readonly #cluster: MasterCluster;
  readonly #connection: MasterConnection;
  readonly #meter: Meter;

  constructor(cluster: MasterCluster, connection: MasterConnection, meter: Meter) {
    this.#cluster = cluster;
    this.#connection = connection;
    this.#meter = meter;
  }

  /** Measures the create rate during a snapshot transfer, relative to the baseline. */
  async besideCreates(session: TestSession): Promise<void> {
    const rateOf = async (during: () => Promise<unknown>): Promise<number> => {
      const end = { until: false };
      const load = loadUntil(session, end);
      const begin = performance.now();
      await during();
      const seconds = (performance.now() - begin) / 1000;
      end.until = true;
      return (await load) / seconds;
    };
    await rateOf(() => sleep(3000));
    const alone = await rateOf(() => sleep(aloneMs));
    await sleep(forgottenMs);
    const name = "master-new";
    await this.#startLearner(name);
    let joined: Joined | undefined;
    const beside = await rateOf(async () => (joined = await this.#add(name)));
    const { seconds, restoring, ...longest } = joined!;
    const how = "creates while a learner gets a snapshot, over those without";
    this.#meter.row("snapshot-create-ratio", beside / alone, "×", how);
    this.#meter.row(
      "snapshot",
      seconds,
      "s",
      "until the learner has all that was there when it was added",
    );
    this.#meter.longest("snapshot", longest, how);
    this.#meter.longest(
      "restore",
      restoring,
      "of the learner, which shares its processors in any case",
    );
    await rateOf(() => this.#catchUp(name));
    const { pid } = this.#cluster.masters[await this.#cluster.leader(this.#connection)]!;
    const { peak } = await memoryOf(pid!);
    this.#meter.row(
      "snapshot-resident-peak",
      peak,
      "MiB",
      "leader, with the log that it held for the learner",
    );
    await this.#remove(name);
    const after = await rateOf(() => sleep(aloneMs));
    const drift =
      "creates without a learner, afterwards over before: how far the ratio can be trusted";
    this.#meter.row("snapshot-create-drift", after / alone, "×", drift);
  }

  /** Waits for the new master to catch up, which requires the log after its snapshot. */
  async #catchUp(name: string): Promise<void> {
    const begin = performance.now();
    const { commitIndex } = await this.#members();
    await eventually("the log behind the snapshot", () => this.#has(name, commitIndex), joinMs);
    const how = "until the learner has what was made during its snapshot too; creates go on";
    this.#meter.row("snapshot-catch-up", (performance.now() - begin) / 1000, "s", how);
    const log = await this.#cluster.log(this.#cluster.masters.length - 1);
    this.#meter.row("snapshots", log.split("snapshot installed").length - 1, "snapshots", how);
  }

  /** Measures snapshot and restore on an idle cluster, then removes the new member. */
  async atRest(): Promise<void> {
    const name = "master-passing";
    await this.#startLearner(name);
    const { seconds, restoring, ...longest } = await this.#add(name);
    const how = "a learner gets a snapshot, and no files are made meanwhile";
    this.#meter.row("snapshot-at-rest", seconds, "s", how);
    this.#meter.longest("snapshot-at-rest", longest, how);
    this.#meter.longest("restore-at-rest", restoring, `${how}; of the learner`);
    await this.#remove(name);
  }

  /** Removes the most recently started master. */
  async #remove(name: string): Promise<void> {
    const options = { deadlineMs: startMs, idempotent: false };
    await this.#connection.call(masterApi.removeMember, { name }, options);
    await this.#cluster.masters.at(-1)!.kill();
  }

  async #startLearner(name: string): Promise<void> {
    await this.#cluster.define(name);
    await this.#cluster.startEmpty(name);
  }

  /** Adds the most recently started master and waits until it has the current state. */
  async #add(name: string): Promise<Joined> {
    const { host, raftPort, rpcPort } = this.#cluster.configs.at(-1)!;
    const toNew = this.#cluster.connect();
    let restoring = noPauses;
    const cost = await this.#meter
      .during(async () => {
        const request = { name, host, raftPort, rpcPort, promote: false };
        const options = { deadlineMs: startMs, idempotent: true };
        const { commitIndex } = await this.#members();
        await this.#connection.call(masterApi.addMember, request, options);
        const watch = await PauseWatch.start(toNew.each.at(-1)!);
        await eventually("the new member to catch up", () => this.#has(name, commitIndex), joinMs);
        restoring = await watch.end();
      })
      .finally(() => toNew.close());
    await this.#cluster.masters.at(-1)!.ready(startMs);
    return { ...cost, restoring };
  }

  async #members() {
    const options = { deadlineMs: 60_000, idempotent: true };
    return this.#connection.call(masterApi.clusterMembers, {}, options);
  }

  async #has(name: string, index: number): Promise<boolean> {
    const { members } = await this.#members();
    return (members.find((each) => each.name === name)?.matchIndex ?? 0) >= index;
  }
}

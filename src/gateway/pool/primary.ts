/**
 * Spreads a gateway's connections over its primary process and supervised children. One event loop
 * would limit a gateway to one core. Each process runs both APIs with its own clients, sessions,
 * caches and fair queues. Only the primary listens, registers with the masters and writes the log.
 *
 * The primary gives each connection, unread, to the process with the fewest active ones.
 * `SO_REUSEPORT` spreads a few connections unevenly, and with `node:cluster` even an idle gateway
 * would be two processes. A running request never moves, so one download uses one core.
 *
 * A child's crash breaks its connections, but acknowledged data is already on the workers. If the
 * primary crashes, its children end at once. After another release is installed, children cannot
 * start until the gateway restarts.
 *
 * Invariants
 * 1. The primary always serves, so no connection waits for a child to start.
 * 2. There are never more than `limits.max` processes, including those that start or stop.
 * 3. Until the gateway stops, a child is told to stop only when it has no connections.
 * 4. Summed counters never decrease.
 */
import type { Socket } from "node:net";
import { waitAtMost } from "../../lib/clock.ts";
import { runningRelease } from "../../lib/os/threads.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import type { MetricSamples } from "../../metrics/registry.ts";
import type { Gateway } from "../context.ts";
import type { Service } from "../service.ts";
import { sharedMapNames } from "../shared-map.ts";
import { ChildMember } from "./child-member.ts";
import { LocalMember, type Member } from "./member.ts";
import type { Port, SharedEntry } from "./messages.ts";
import { connectionsToKeep, type PoolLimits, Scaling, sum, tickMs } from "./scaling.ts";
import { renderSum, withCountersOf } from "./summed-metrics.ts";

/** The time for a drained child to close its clients. The primary has only a little more itself. */
const exitTimeoutMs = 3000;

export class ProcessPool {
  /** The number of children that ended without being told to, or could not start. */
  failures = 0;
  readonly #gateway: Gateway;
  readonly #scaling: Scaling;
  readonly #local: LocalMember;
  /** Those beyond the wanted number are retiring: they get no connections, and shed their own. */
  #children: ChildMember[] = [];
  /** The value of `#accepted` when each process last got a connection. */
  readonly #turns = new WeakMap<Member, number>();
  #accepted = 1;
  #endedSamples: readonly MetricSamples[] = [];
  readonly #starts = new Retry({ ...policies.background, firstMs: tickMs });
  #nextStartMs = 0;
  /** Undefined while there are neither children nor connections. */
  #timer: NodeJS.Timeout | undefined;

  constructor(service: Service, limits: PoolLimits) {
    this.#gateway = service.gateway;
    this.#scaling = new Scaling(limits);
    this.#local = new LocalMember(service);
    this.#turns.set(this.#local, this.#accepted);
    const { shared, monitor } = service.gateway;
    for (const map of sharedMapNames) {
      shared[map].onSet = (key, value) => this.#share({ kind: "shared", map, key, value });
    }
    const { metrics } = monitor;
    metrics?.renderWith(async () => {
      await Promise.all(this.#children.map((child) => child.sample()));
      const own = await metrics.samples();
      return renderSum(own, [this.#endedSamples, ...this.#children.map(({ samples }) => samples)]);
    });
    this.#tick();
  }

  get size(): number {
    return 1 + this.#children.length;
  }

  get childResidentBytes(): number {
    return sum(this.#children.map(({ residentBytes }) => residentBytes));
  }

  /** Gives a paused socket to the process with the fewest active connections. Equals take turns. */
  accept(port: Port, socket: Socket): void {
    const turnOf = (member: Member) => this.#turns.get(member) ?? 0;
    const chosen = this.#accepting().reduce((best, each) =>
      (each.active - best.active || turnOf(each) - turnOf(best)) < 0 ? each : best,
    );
    this.#turns.set(chosen, ++this.#accepted);
    chosen.accept(port, socket);
    this.#timer ??= setTimeout(() => this.#tick(), tickMs);
  }

  /** Waits up to `limitMs` for all children to drain and exit. Do not call `accept` afterwards. */
  async drain(limitMs: number): Promise<void> {
    clearTimeout(this.#timer);
    for (const child of this.#children) child.stop();
    await waitAtMost(limitMs, Promise.all(this.#children.map(({ ended }) => ended)));
  }

  /** Kills the children that do not exit soon. A hung one would not notice the primary's end. */
  async stop(): Promise<void> {
    await this.drain(exitTimeoutMs);
    for (const child of this.#children) child.kill();
  }

  #accepting(): Member[] {
    const wanted = this.#children.slice(0, this.#scaling.wanted - 1);
    return [this.#local, ...wanted.filter(({ isAccepting }) => isAccepting)];
  }

  #tick(): void {
    const members = [this.#local, ...this.#children];
    this.#scaling.tick(
      members.map(({ usage, active }) => ({ busyRatio: usage.busyRatio, active })),
    );
    const { wanted } = this.#scaling;
    const counts = this.#accepting().map(({ active }) => active);
    const requests = new Map<number, number>();
    for (const { usage } of members) {
      for (const [uid, count] of usage.requests)
        requests.set(uid, (requests.get(uid) ?? 0) + count);
    }
    for (const [index, member] of members.entries()) {
      const own = member.usage.requests;
      const others = [...requests].map(([uid, all]) => [uid, all - (own.get(uid) ?? 0)] as const);
      const maxActive = index < wanted ? connectionsToKeep(member.active, counts) : 0;
      member.tick({ maxActive, requestsElsewhere: new Map(others) });
    }
    for (const child of this.#children.slice(wanted - 1)) if (child.open === 0) child.stop();
    while (this.size < wanted && performance.now() >= this.#nextStartMs) {
      try {
        this.#start();
      } catch (err) {
        this.#onFailure({ err });
      }
    }
    const isIdle = wanted === 1 && this.size === 1 && this.#local.open === 0;
    this.#timer = isIdle ? undefined : setTimeout(() => this.#tick(), tickMs);
  }

  #start(): void {
    const { config, logger, masters, monitor, shared } = this.#gateway;
    const child = new ChildMember({
      logger,
      onShared: (entry) => this.#share(entry),
      scrape: async () => monitor.metrics?.render().catch(() => undefined),
    });
    this.#children.push(child);
    const revocations = masters.credentials?.revocations.saved ?? "";
    child.send({ kind: "start", release: runningRelease, config, revocations });
    for (const map of sharedMapNames) {
      for (const [key, value] of shared[map].local) child.send({ kind: "shared", map, key, value });
    }
    void child.ended.then((status) => {
      this.#children = this.#children.filter((each) => each !== child);
      this.#endedSamples = withCountersOf(this.#endedSamples, child.samples);
      if (child.hasServed) this.#starts.reset();
      if (child.isStopping) logger.info({ child: child.pid }, "child process has stopped");
      else this.#onFailure({ child: child.pid, status });
    });
  }

  #onFailure(fields: object): void {
    this.failures++;
    this.#nextStartMs = performance.now() + this.#starts.nextPauseMs();
    this.#gateway.logger.error(fields, "child process failed");
  }

  #share(entry: SharedEntry): void {
    this.#gateway.shared[entry.map].local.set(entry.key, entry.value);
    for (const child of this.#children) child.send(entry);
  }
}

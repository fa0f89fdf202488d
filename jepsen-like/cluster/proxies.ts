/**
 * The fallback when network namespaces are unavailable. Processes run on loopback, and NATS and
 * Raft traffic passes through TCP proxies. RPCs to masters bypass the proxies, because followers
 * redirect to the leader's real address. A worker advertises one NATS address, so cutting it off
 * from one client cuts it off from all clients and workers.
 */
import type { Config } from "../../src/lib/config/config.ts";
import { freePorts } from "../../test/support/free-ports.ts";
import { SwitchableProxy } from "../../test/support/servers/switchable-proxy.ts";
import type { Link, Links, Names } from "./network.ts";

export class Proxies implements Links {
  /** The masters' listening ports, in the order that `LocalCluster` expects. */
  readonly ports: readonly number[];
  /** By link. All clients' links to one worker share a proxy. */
  readonly #proxies = new Map<string, SwitchableProxy>();
  readonly #workerEnvironments = new Map<string, Record<string, string>>();
  /** The proxies of each active fault. Concurrent faults may cut the same link. */
  readonly #cuts = new Set<readonly SwitchableProxy[]>();

  private constructor(ports: readonly number[]) {
    this.ports = ports;
  }

  static async create({ masters, workers, clients }: Names): Promise<Proxies> {
    const ports = await freePorts(2 * masters.length + workers.length);
    const made = new Proxies(ports.slice(workers.length));
    for (const [i, to] of masters.entries()) {
      for (const from of masters) {
        if (from !== to)
          made.#proxies.set(keyOf([from, to]), await proxyTo(made.ports[2 * i + 1]!));
      }
    }
    for (const [i, to] of workers.entries()) {
      const proxy = await proxyTo(ports[i]!);
      for (const from of clients) made.#proxies.set(keyOf([from, to]), proxy);
      made.#workerEnvironments.set(to, {
        WEIR_WORKER_NATS_PORT: String(ports[i]),
        WEIR_WORKER_NATS_URL: `nats://127.0.0.1:${proxy.port}`,
      });
    }
    return made;
  }

  /** Returns the environment variables that make a process use or advertise its proxies. */
  environmentOf(name: string, { masters }: Config): Record<string, string> {
    if (!masters.some((each) => each.name === name))
      return this.#workerEnvironments.get(name) ?? {};
    const portTo = (peer: string) => this.#proxies.get(keyOf([name, peer]))?.port;
    const seen = masters.map((each) => ({ ...each, raftPort: portTo(each.name) ?? each.raftPort }));
    return { WEIR_MASTERS: JSON.stringify(seen) };
  }

  /** Blocks both directions of the connections opened over these links. */
  async drop(links: readonly Link[]): Promise<() => Promise<void>> {
    const cut = [...new Set(links.flatMap((link) => this.#proxies.get(keyOf(link)) ?? []))];
    for (const proxy of cut) proxy.swallow();
    this.#cuts.add(cut);
    return async () => {
      this.#cuts.delete(cut);
      const stillCut = new Set([...this.#cuts].flat());
      for (const proxy of cut) if (!stillCut.has(proxy)) proxy.pass();
    };
  }

  async close(): Promise<void> {
    await Promise.all([...new Set(this.#proxies.values())].map((proxy) => proxy.close()));
  }
}

function proxyTo(port: number): Promise<SwitchableProxy> {
  return SwitchableProxy.start({ host: "127.0.0.1", port });
}

function keyOf(link: Link): string {
  return link.join(" ");
}

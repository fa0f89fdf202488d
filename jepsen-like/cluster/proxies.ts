/**
 * The fallback when network namespaces are unavailable. Processes run on loopback, and NATS and
 * Raft traffic passes through per-process TCP proxies. RPCs to masters bypass the proxies, because
 * followers redirect to the leader's real address.
 */
import type { Config } from "../../src/lib/config/config.ts";
import { freePorts } from "../../test/support/free-ports.ts";
import { SwitchableProxy } from "../../test/support/servers/switchable-proxy.ts";
import type { Link, Links } from "./network.ts";

export class Proxies implements Links {
  /** The cluster's listening ports, in the order that `LocalCluster` expects. */
  readonly ports: readonly number[];
  readonly #proxies = new Map<string, SwitchableProxy>();
  /** The proxies of each active fault. Concurrent faults may cut the same link. */
  readonly #cuts = new Set<readonly SwitchableProxy[]>();

  private constructor(ports: readonly number[]) {
    this.ports = ports;
  }

  /** `others`: workers and clients. */
  static async create(masters: readonly string[], others: readonly string[]): Promise<Proxies> {
    const made = new Proxies(await freePorts(2 * masters.length + 1));
    for (const [i, to] of masters.entries()) {
      for (const from of masters) if (from !== to) await made.#add([from, to], 2 * i + 1);
    }
    for (const from of others) await made.#add([from, "nats"], 2 * masters.length);
    return made;
  }

  /** Returns the environment variables that point a process at its proxies. */
  environmentOf(name: string, { masters }: Config): Record<string, string> {
    const portTo = (peer: string) => this.#proxies.get(keyOf([name, peer]))?.port;
    const nats = portTo("nats");
    if (nats !== undefined) return { WEIR_NATS_URLS: JSON.stringify([`nats://127.0.0.1:${nats}`]) };
    const seen = masters.map((each) => ({ ...each, raftPort: portTo(each.name) ?? each.raftPort }));
    return { WEIR_MASTERS: JSON.stringify(seen) };
  }

  /** Blocks both directions of the connections opened over these links. */
  async drop(links: readonly Link[]): Promise<() => Promise<void>> {
    const cut = links.flatMap((link) => this.#proxies.get(keyOf(link)) ?? []);
    for (const proxy of cut) proxy.swallow();
    this.#cuts.add(cut);
    return async () => {
      this.#cuts.delete(cut);
      const stillCut = new Set([...this.#cuts].flat());
      for (const proxy of cut) if (!stillCut.has(proxy)) proxy.pass();
    };
  }

  async close(): Promise<void> {
    await Promise.all([...this.#proxies.values()].map((proxy) => proxy.close()));
  }

  async #add(link: Link, place: number): Promise<void> {
    const target = { host: "127.0.0.1", port: this.ports[place]! };
    this.#proxies.set(keyOf(link), await SwitchableProxy.start(target));
  }
}

function keyOf(link: Link): string {
  return link.join(" ");
}

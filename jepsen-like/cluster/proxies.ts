/**
 * What stands in for a network where there can be no hosts: all processes are on loopback, and reach NATS through TCP proxies of their
 * own, as masters reach each other. Requests to masters go past them: a master that does not lead tells where the leader really is.
 */
import type { Config } from "../../src/lib/config/config.ts";
import { freePorts } from "../../test/support/free-ports.ts";
import { SwitchableProxy } from "../../test/support/servers/switchable-proxy.ts";
import type { Link, Links } from "./network.ts";

export class Proxies implements Links {
  /** Where the cluster is to listen, as `LocalCluster` takes them. */
  readonly ports: readonly number[];
  readonly #proxies = new Map<string, SwitchableProxy>();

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

  /** The variables by which a process finds its proxies in the place of its peers. */
  environmentOf(name: string, { masters }: Config): Record<string, string> {
    const portTo = (peer: string) => this.#proxies.get(keyOf([name, peer]))?.port;
    const nats = portTo("nats");
    if (nats !== undefined) return { WEIR_NATS_URLS: JSON.stringify([`nats://127.0.0.1:${nats}`]) };
    const seen = masters.map((each) => ({ ...each, raftPort: portTo(each.name) ?? each.raftPort }));
    return { WEIR_MASTERS: JSON.stringify(seen) };
  }

  /** Both ways of the connections that these links begin. */
  async drop(links: readonly Link[]): Promise<() => Promise<void>> {
    const cut = links.flatMap((link) => this.#proxies.get(keyOf(link)) ?? []);
    for (const proxy of cut) proxy.swallow();
    return async () => {
      for (const proxy of cut) proxy.pass();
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

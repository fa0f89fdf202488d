/**
 * Simulates hosts as network namespaces on one bridge. Packets can be dropped by source and
 * destination. The harness sits on the bridge and can always reach every host.
 *
 * Everything disappears with the run's namespaces (scripts/jepsen.sh), even without `close`.
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { readFile, writeFile } from "node:fs/promises";
import { fileURLToPath } from "node:url";
import type { Host } from "../../test/support/local-cluster.ts";
import { compile, run } from "./command.ts";

/** Reserved for network tests (RFC 2544), so it cannot clash with a real network. */
const subnet = "198.18.0";
/** Where the hosts reach the harness. */
export const bridgeAddress = `${subnet}.1`;
/** The frame delay program (late.c), in the run's private /run. */
const late = "/run/weir-late";

/** The names of a run's processes. */
export interface Names {
  readonly masters: readonly string[];
  readonly workers: readonly string[];
  readonly clients: readonly string[];
}

export type Link = readonly [from: string, to: string];

/** The network links between a run's processes. */
export interface Links {
  /** Drops all traffic on the links until the returned function is called. */
  drop(links: readonly Link[]): Promise<() => Promise<void>>;
  close(): Promise<void>;
}

export class Network implements Links {
  readonly #hosts: ReadonlyMap<string, Host>;
  /** nftables rules, keyed by the fault that added them. */
  readonly #rules = new Map<object, readonly string[]>();
  #written: Promise<unknown> = Promise.resolve();

  private constructor(hosts: ReadonlyMap<string, Host>) {
    this.#hosts = hosts;
  }

  /** @throws Error naming the command that failed */
  static async create(names: readonly string[]): Promise<Network> {
    const addresses = names.map((name, i) => [name, `${subnet}.${i + 2}`] as const);
    const lines = (each: (name: string, address: string) => readonly string[]) =>
      addresses.flatMap(([name, address]) => each(name, address)).join("\n");
    await run(
      ["ip", "-batch", "-"],
      [
        // Without a fixed MAC address, the bridge's address changes with its ports.
        "link add bridge0 address 02:00:00:00:00:01 type bridge",
        `address add ${bridgeAddress}/24 dev bridge0`,
        "link set bridge0 up",
        lines((name) => [
          `netns add ${name}`,
          `link add ${name} type veth peer name eth0 netns ${name}`,
          `link set ${name} master bridge0 up`,
        ]),
        "",
      ].join("\n"),
    );
    await Promise.all(
      addresses.map(([name, address]) =>
        run(
          ["ip", "-n", name, "-batch", "-"],
          `link set lo up\naddress add ${address}/24 dev eth0\nlink set eth0 up\n`,
        ),
      ),
    );
    await run(
      ["nft", "-f", "-"],
      "add table bridge faults\n" +
        "add chain bridge faults links { type filter hook forward priority 0; }\n",
    );
    return new Network(
      new Map(
        addresses.map(([name, address]) => [
          name,
          { address, command: ["nsenter", `--net=/run/netns/${name}`] },
        ]),
      ),
    );
  }

  /** Removes the hosts. Their processes must have exited. */
  async close(): Promise<void> {
    const names = [...this.#hosts.keys()];
    const lines = names.flatMap((name) => [`link delete ${name}`, `netns delete ${name}`]);
    await run(["ip", "-batch", "-"], `${lines.join("\n")}\nlink delete bridge0\n`);
    await run(["nft", "delete", "table", "bridge", "faults"]);
  }

  /** @throws Error if the host does not exist */
  host(name: string): Host {
    const host = this.#hosts.get(name);
    if (host === undefined) throw new Error(`Cannot find host "${name}": it was never created`);
    return host;
  }

  /** Drops `percent` of the packets on these directed links. Returns an undo function. */
  async drop(links: readonly Link[], percent = 100): Promise<() => Promise<void>> {
    const pairs = links.map(
      ([from, to]) => `${this.host(from).address} . ${this.host(to).address}`,
    );
    const chance = percent === 100 ? "" : `numgen random mod 100 < ${percent} `;
    const key = {};
    if (pairs.length > 0) {
      this.#rules.set(key, [`ip saddr . ip daddr { ${pairs.join(", ")} } ${chance}drop`]);
    }
    await this.#write();
    return async () => {
      this.#rules.delete(key);
      await this.#write();
    };
  }

  /** @throws Error if this machine cannot inject packet loss or delay */
  async probe(): Promise<void> {
    const [one, other] = [...this.#hosts.keys()];
    const restore = await this.drop([[one!, other!]], 50);
    await restore();
    await this.slow(one!, 1000);
    await this.restoreSpeed(one!);
    const reattach = await this.delay(one!, [0, 1]);
    await reattach();
  }

  /**
   * Delays each packet to or from a host by a random time, which also reorders packets. Returns an
   * undo function.
   */
  async delay(
    host: string,
    [minMs, maxMs]: readonly [number, number],
  ): Promise<() => Promise<void>> {
    if (!existsSync(late)) {
      await compile(fileURLToPath(new URL("late.c", import.meta.url)), ["-o", late]);
    }
    // One end replaces the host on the bridge. The delay program links the other to the host.
    const [near, far] = [`${host}-n`, `${host}-f`];
    await run(
      ["ip", "-batch", "-"],
      `link add ${near} type veth peer name ${far}\n` +
        `link set ${host} nomaster\nlink set ${far} master bridge0 up\nlink set ${near} up\n`,
    );
    // Only the bridge may respond to ARP requests for its address.
    for (const name of [host, near])
      await writeFile(`/proc/sys/net/ipv4/conf/${name}/arp_ignore`, "8");
    const child = spawn(late, [host, near, String(minMs), String(maxMs)], {
      stdio: ["ignore", "pipe", "inherit"],
    });
    const ended = once(child, "exit");
    const isReady = await Promise.race([once(child.stdout, "data"), ended.then(() => false)]);
    if (isReady === false) throw new Error(`cannot delay the packets of ${host}`);
    return async () => {
      child.kill("SIGKILL");
      await ended;
      await run(["ip", "-batch", "-"], `link delete ${near}\nlink set ${host} master bridge0 up\n`);
    };
  }

  /** Limits a host's inbound bandwidth. Packets queue for up to 0.5 s and are then dropped. */
  async slow(host: string, kilobits: number): Promise<void> {
    const limits = ["tbf", "rate", `${kilobits}kbit`, "burst", "16kb", "latency", "500ms"];
    await run(["tc", "qdisc", "add", "dev", host, "root", ...limits]);
  }

  async restoreSpeed(host: string): Promise<void> {
    await run(["tc", "qdisc", "del", "dev", host, "root"]);
  }

  /**
   * Limits a host's link in both directions. Unlike `slow`, it keeps queues short.
   * @throws Error if the kernel has no token bucket filter
   */
  async limit(host: string, bytesPerSecond: number): Promise<void> {
    const limits = ["tbf", "rate", `${bytesPerSecond}bps`, "burst", "128kb", "latency", "100ms"];
    await run(["tc", "qdisc", "add", "dev", host, "root", ...limits]);
    await run(["tc", "-n", host, "qdisc", "add", "dev", "eth0", "root", ...limits]);
  }

  /**
   * Returns the bytes that the hosts and the harness have sent to each other. Segmentation offload
   * makes packets large, so their headers weigh less than on a wire.
   */
  async carriedBytes(): Promise<number> {
    return Object.values(await this.traffic()).reduce((sum, { sent }) => sum + sent, 0);
  }

  /** Returns the bytes of each host, and those of the harness as `bridge0`. */
  async traffic(): Promise<Record<string, { sent: number; received: number }>> {
    const rows = (await readFile("/proc/self/net/dev", "latin1")).split("\n");
    const entries = rows.flatMap((row) => {
      const [name = "", ...fields] = row.trim().split(/[: ]+/);
      const [received, sent] = [Number(fields[0]), Number(fields[8])];
      if (name === "bridge0") return [[name, { sent, received }] as const];
      // The bridge's end of a host's link receives what the host sends.
      return this.#hosts.has(name) ? [[name, { sent: received, received: sent }] as const] : [];
    });
    return Object.fromEntries(entries);
  }

  /** Writes the rules atomically. Writes are serialized, so the latest rules win. */
  async #write(): Promise<void> {
    const rules = [...this.#rules.values()]
      .flat()
      .map((rule) => `add rule bridge faults links ${rule}\n`);
    const text = `flush chain bridge faults links\n${rules.join("")}`;
    this.#written = this.#written.then(() => run(["nft", "-f", "-"], text));
    await this.#written;
  }
}

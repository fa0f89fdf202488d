/**
 * The hosts of a run: network namespaces, each with an address of its own, on one bridge. What passes from one to another can be
 * dropped there, by both addresses; the harness itself, which is at the bridge, reaches all of them whatever is cut.
 *
 * All of it lies in namespaces that end with the run (scripts/jepsen.sh): nothing is left where it is not closed.
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { writeFile } from "node:fs/promises";
import { fileURLToPath } from "node:url";
import type { Host } from "../../test/support/local-cluster.ts";
import { compile, run } from "./command.ts";

/** For tests of networks (RFC 2544): none that the machine is in has them. */
const subnet = "198.18.0";
/** Where the hosts reach the harness. */
export const bridgeAddress = `${subnet}.1`;
/** Holds frames up (late.c); where the run keeps what the system keeps in /run. */
const late = "/run/weir-late";

export type Link = readonly [from: string, to: string];

/** What lies between the processes of a run. */
export interface Links {
  /** Nothing passes on these until the returned function is called. */
  drop(links: readonly Link[]): Promise<() => Promise<void>>;
  close(): Promise<void>;
}

export class Network implements Links {
  readonly #hosts: ReadonlyMap<string, Host>;
  /** Of nft, by who wants them. */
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
        // Else it takes the address of one of its ports, and another one when these change.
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

  /** Whoever runs there must have ended. */
  async close(): Promise<void> {
    const names = [...this.#hosts.keys()];
    const lines = names.flatMap((name) => [`link delete ${name}`, `netns delete ${name}`]);
    await run(["ip", "-batch", "-"], `${lines.join("\n")}\nlink delete bridge0\n`);
    await run(["nft", "delete", "table", "bridge", "faults"]);
  }

  /** @throws Error when there is none of that name */
  host(name: string): Host {
    const host = this.#hosts.get(name);
    if (host === undefined) throw new Error(`Cannot find host "${name}": it was not made`);
    return host;
  }

  /** Drops `percent` of what passes on these links, in their directions, until the returned function is called. */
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

  /** @throws Error when packets cannot be lost by chance here, or cannot be held up */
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
   * What a host sends and is sent takes so many milliseconds more, each packet its own time, so that some overtake others; until the
   * returned function is called.
   */
  async delay(
    host: string,
    [minMs, maxMs]: readonly [number, number],
  ): Promise<() => Promise<void>> {
    if (!existsSync(late)) {
      await compile(fileURLToPath(new URL("late.c", import.meta.url)), ["-o", late]);
    }
    // One end is on the bridge in the place of the host's own, and the program between the other and that.
    const [near, far] = [`${host}-n`, `${host}-f`];
    await run(
      ["ip", "-batch", "-"],
      `link add ${near} type veth peer name ${far}\n` +
        `link set ${host} nomaster\nlink set ${far} master bridge0 up\nlink set ${near} up\n`,
    );
    // Who asks for the address of the bridge is to hear that from the bridge alone.
    for (const name of [host, near])
      await writeFile(`/proc/sys/net/ipv4/conf/${name}/arp_ignore`, "8");
    const child = spawn(late, [host, near, String(minMs), String(maxMs)], {
      stdio: ["ignore", "pipe", "inherit"],
    });
    const ended = once(child, "exit");
    const isReady = await Promise.race([once(child.stdout, "data"), ended.then(() => false)]);
    if (isReady === false) throw new Error(`packets of ${host} cannot be held up`);
    return async () => {
      child.kill("SIGKILL");
      await ended;
      await run(["ip", "-batch", "-"], `link delete ${near}\nlink set ${host} master bridge0 up\n`);
    };
  }

  /** What a host is sent waits in a queue of up to half a second, behind which it is lost. */
  async slow(host: string, kilobits: number): Promise<void> {
    const limits = ["tbf", "rate", `${kilobits}kbit`, "burst", "16kb", "latency", "500ms"];
    await run(["tc", "qdisc", "add", "dev", host, "root", ...limits]);
  }

  async restoreSpeed(host: string): Promise<void> {
    await run(["tc", "qdisc", "del", "dev", host, "root"]);
  }

  /** All at once, so that no moment sees some of the rules, and in order, so that the last ones stay. */
  async #write(): Promise<void> {
    const rules = [...this.#rules.values()]
      .flat()
      .map((rule) => `add rule bridge faults links ${rule}\n`);
    const text = `flush chain bridge faults links\n${rules.join("")}`;
    this.#written = this.#written.then(() => run(["nft", "-f", "-"], text));
    await this.#written;
  }
}

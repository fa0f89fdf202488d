/** A client process on a worker's host, which sees the tiers of no other worker. */
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import type { Config } from "../../../src/lib/config/config.ts";
import type { HostCluster } from "./host-cluster.ts";
import type { FileReads } from "./read-files.ts";

export class Reader {
  readonly #child: ChildProcess;
  readonly #exited: Promise<unknown>;

  /** The process ends with the cluster. */
  constructor(hosts: HostCluster, worker: string) {
    const others = hosts.workers.filter(({ name }) => name !== worker);
    const hide = others.map(({ name }) => `mount -t tmpfs hidden '${hosts.tiersOf(name)}' && `);
    const [program, ...args] = [
      ...hosts.network.host(worker).command,
      ...["unshare", "--mount", "sh", "-c", `${hide.join("")}exec "$@"`, "sh"],
      ...[process.execPath, "--import=tsx", join(import.meta.dirname, "reader-main.ts")],
    ];
    this.#child = spawn(program!, args, { stdio: ["ignore", "inherit", "inherit", "ipc"] });
    this.#exited = once(this.#child, "exit");
    hosts.defer(() => {
      this.#child.kill("SIGKILL");
      return this.#exited;
    });
  }

  /** Reads with a new client. Returns the bytes that it read with short-circuit I/O. */
  async read(config: Config, reads: FileReads): Promise<number> {
    this.#child.send({ config, reads });
    const failed = this.#exited.then(() => Promise.reject(new Error("The reader has exited")));
    const [reply] = (await Promise.race([once(this.#child, "message"), failed])) as [unknown];
    if (typeof reply !== "number") throw new Error(String(reply));
    return reply;
  }
}

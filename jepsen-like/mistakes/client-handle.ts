/** The run's side of a client process (client.ts). */
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import type { ClientOrder } from "../client-start.ts";
import { bundleOf } from "../clients.ts";
import { hostIn } from "../cluster/surroundings.ts";
import type { Result } from "../history.ts";
import type { World } from "../world.ts";
import type { Call, MistakesOperation, Output } from "./operations.ts";

/** Many times the clients' own timeout. */
const stuckMs = 120_000;

export class ClientHandle {
  readonly #client: number;
  readonly #child: ChildProcess;
  readonly #waiting = new Map<number, (result: Result<Output>) => void>();
  #nextId = 0;

  private constructor(client: number, child: ChildProcess) {
    this.#client = client;
    this.#child = child;
    child.on("message", ({ id, result }: { id: number; result: Result<Output> }) =>
      this.#waiting.get(id)?.(result),
    );
    child.on("exit", () => {
      for (const answer of this.#waiting.values()) answer({ kind: "unknown", code: "exited" });
    });
  }

  /** @throws Error if the process does not come up */
  static async start(world: World, client: number, host: string): Promise<ClientHandle> {
    const order: ClientOrder = {
      ...world.options,
      operations: 0,
      client,
      configPath: world.cluster.configPath,
      mountPoint: world.mountPoints.get(client),
    };
    const program = [process.execPath, await bundleOf("mistakes/client.ts"), JSON.stringify(order)];
    const [command, ...args] = [...hostIn(world, host).command, ...program];
    const child = spawn(command!, args, {
      stdio: ["ignore", "inherit", "inherit", "ipc"],
      // Each call that waits for a mount occupies a thread.
      env: { ...process.env, UV_THREADPOOL_SIZE: "128" },
    });
    await once(child, "message", { signal: AbortSignal.timeout(stuckMs) });
    return new ClientHandle(client, child);
  }

  /** @throws Error if the process has exited, or the call hangs */
  async perform<Of extends Call>(call: Of): Promise<MistakesOperation<Of>> {
    const client = this.#client;
    if (!this.#child.connected) throw new Error(`client ${client} exited unexpectedly`);
    const id = this.#nextId++;
    const calledNs = process.hrtime.bigint();
    let timer: NodeJS.Timeout | undefined;
    const result = await new Promise<Result<Output>>((resolve, reject) => {
      const stuck = () => reject(new Error(`client ${client} hangs in ${JSON.stringify(call)}`));
      timer = setTimeout(stuck, stuckMs).unref();
      this.#waiting.set(id, resolve);
      this.#child.send({ id, call });
    });
    clearTimeout(timer);
    this.#waiting.delete(id);
    return { client, input: call, result, calledNs, returnedNs: process.hrtime.bigint() };
  }

  kill(): void {
    this.#child.kill("SIGKILL");
  }
}

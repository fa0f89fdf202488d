/**
 * Holds up what workers do in a store, at a moment that a test chooses: so a fault hits a step of a side effect for sure. Calls
 * come from worker processes: those on a local directory through gated-store.ts, those on a bucket through an S3Tap of each.
 */
import { once } from "node:events";
import { readFile, writeFile } from "node:fs/promises";
import { type AddressInfo, createServer, type Server, type Socket } from "node:net";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { pathToFileURL } from "node:url";
import { transform } from "esbuild";

export interface StoreCall {
  /** Place of the worker in its cluster. */
  readonly worker: number;
  /** Whether the store has done it. */
  readonly isDone: boolean;
  readonly call: string;
  /** Below the root of the store; two for a move. */
  readonly paths: readonly string[];
}

export class StoreGate {
  #wanted: { fits: (call: StoreCall) => boolean; met: (call: StoreCall) => void } | undefined;
  #held: (() => void)[] = [];

  /** Resolves when the call may go on. */
  async meet(call: StoreCall): Promise<void> {
    const wanted = this.#wanted;
    if (wanted?.fits(call) !== true) return;
    this.#wanted = undefined;
    const opened = new Promise<void>((resolve) => this.#held.push(resolve));
    wanted.met(call);
    await opened;
  }

  /** Resolves with the next call that fits, which is held up from then on. All others go on. */
  holdNext(fits: (call: StoreCall) => boolean): Promise<StoreCall> {
    return new Promise((met) => {
      this.#wanted = { fits, met };
    });
  }

  /** Lets go of what is held, and holds nothing more. */
  open(): void {
    this.#wanted = undefined;
    for (const go of this.#held.splice(0)) go();
  }
}

/** Where worker processes ask at a gate before they go on with a local directory. */
export class GateServer {
  readonly #server: Server;
  readonly #sockets = new Set<Socket>();
  /** Of each worker, the one of its present process. */
  readonly #workers = new Map<number, Socket>();

  private constructor(server: Server) {
    this.#server = server;
  }

  static async start(gate: StoreGate): Promise<GateServer> {
    const server = createServer();
    const own = new GateServer(server);
    server.on("connection", (socket) => {
      own.#sockets.add(socket);
      // Its process was killed, or the test is over.
      socket.on("error", () => undefined);
      socket.on("close", () => own.#sockets.delete(socket));
      const lines = createInterface(socket);
      lines.on("error", () => undefined);
      lines.on("line", (line) => {
        const [id, call] = JSON.parse(line) as [number, StoreCall];
        own.#workers.set(call.worker, socket);
        void gate.meet(call).then(() => socket.write(`${String(id)}\n`));
      });
    });
    server.listen(0, "127.0.0.1");
    await once(server, "listening");
    return own;
  }

  get port(): number {
    return (this.#server.address() as AddressInfo).port;
  }

  /** SIGSTOP for a worker, as soon as it makes no change in the store. */
  stop(worker: number): void {
    this.#workers.get(worker)?.write("stop\n");
  }

  async close(): Promise<void> {
    for (const socket of this.#sockets) socket.destroy();
    this.#server.close();
    await once(this.#server, "close");
  }
}

/** What the worker process at a place needs to ask at the gate with all that it does below `root`; a file in `directory` is ours. */
export async function gatedEnvironment(
  directory: string,
  gate: GateServer,
  root: string,
): Promise<(worker: number) => Record<string, string>> {
  // Plain JavaScript: a process that has to translate it takes a second longer to start.
  const source = await readFile(new URL("gated-store.ts", import.meta.url), "utf8");
  const path = join(directory, "gated-store.mjs");
  await writeFile(path, (await transform(source, { loader: "ts" })).code);
  return (worker) => ({
    NODE_OPTIONS: `--import=${pathToFileURL(path).href}`,
    STORE_GATE_PORT: String(gate.port),
    STORE_GATE_ROOT: root,
    STORE_GATE_WORKER: String(worker),
  });
}

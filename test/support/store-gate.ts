/**
 * Blocks workers' UFS calls at a chosen point, so that a fault reliably hits one write-back step.
 * Local calls are intercepted by gated-store.ts, and S3 calls by one S3Tap per worker.
 */
import { once } from "node:events";
import { readFile, writeFile } from "node:fs/promises";
import { type AddressInfo, createServer, type Server, type Socket } from "node:net";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { pathToFileURL } from "node:url";
import { transform } from "esbuild";

export interface StoreCall {
  /** The worker's index in the cluster. */
  readonly worker: number;
  /** Whether the UFS has already executed the call. */
  readonly isDone: boolean;
  readonly call: string;
  /** Paths relative to the UFS root. A move has two. */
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

  /** Blocks and returns the next matching call. Other calls proceed. */
  holdNext(fits: (call: StoreCall) => boolean): Promise<StoreCall> {
    return new Promise((met) => {
      this.#wanted = { fits, met };
    });
  }

  /** Releases blocked calls and stops blocking. */
  open(): void {
    this.#wanted = undefined;
    for (const go of this.#held.splice(0)) go();
  }
}

/** The server that worker processes ask before continuing a local UFS call. */
export class GateServer {
  readonly #server: Server;
  readonly #sockets = new Set<Socket>();
  /** The socket of each worker's current process. */
  readonly #workers = new Map<number, Socket>();

  private constructor(server: Server) {
    this.#server = server;
  }

  static async start(gate: StoreGate): Promise<GateServer> {
    const server = createServer();
    const own = new GateServer(server);
    server.on("connection", (socket) => {
      own.#sockets.add(socket);
      // The worker was killed, or the test is over.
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

  /** Pauses a worker with SIGSTOP as soon as it has no UFS change in flight. */
  stop(worker: number): void {
    this.#workers.get(worker)?.write("stop\n");
  }

  async close(): Promise<void> {
    for (const socket of this.#sockets) socket.destroy();
    this.#server.close();
    await once(this.#server, "close");
  }
}

/**
 * Returns the environment that gates a worker's calls under `root`. Writes the preload file to
 * `directory`.
 */
export async function gatedEnvironment(
  directory: string,
  gate: GateServer,
  root: string,
): Promise<(worker: number) => Record<string, string>> {
  // Compile to JavaScript here, so that the worker starts faster.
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

/** The functions that touch the bytes of transfers. They run on a data thread, or else on the main one. */
import { createHash } from "node:crypto";
import type { Agent } from "node:http";
import { crc32c } from "@node-rs/crc32";
import { shareEventLoop } from "../../lib/event-loop.ts";
import { copyBytes } from "../../lib/memory/buffer-pool.ts";
import { bulkAgent, type PoolSettings } from "./agents.ts";
import { copyVerified } from "./copy-verified.ts";
import { type BulkRequest, Exchange } from "./exchange.ts";
import { checksumsOf, type Intake } from "./intake.ts";

export type TransferFunctions = ReturnType<typeof transferFunctions>;

/** A stream that `receive` reads. */
export type Incoming = Pick<Intake, "receive"> & { close(): void };

/** A body is hashed in steps, so that heartbeats and other transfers do not wait for it. */
const hashStepBytes = 1024 * 1024;

/** @param streams The open streams by id, to which other functions of the thread may add theirs */
export function transferFunctions(streams = new Map<number, Incoming>()) {
  const pools = new Map<number, { settings: PoolSettings; agents: Map<boolean, Agent> }>();
  const closeStream = (id: number): void => {
    streams.get(id)?.close();
    streams.delete(id);
  };
  return {
    openPool: (id: number, settings: PoolSettings): void =>
      void pools.set(id, { settings, agents: new Map() }),
    closePool: (id: number): void => {
      for (const agent of pools.get(id)?.agents.values() ?? []) agent.destroy();
      pools.delete(id);
    },
    /** Sends a request, and opens its response's body as the stream `id`. */
    request: (id: number, pool: number, request: BulkRequest) => {
      const { settings, agents } = pools.get(pool)!;
      const agent = agents.getOrInsertComputed(request.origin.startsWith("https:"), (isSecure) =>
        bulkAgent(isSecure, settings),
      );
      const exchange = new Exchange(request, agent, settings);
      streams.set(id, exchange);
      return exchange.head;
    },
    /** See `Exchange.send`. */
    sendPiece: async (id: number, piece?: Uint8Array) =>
      (await (streams.get(id) as Exchange | undefined)?.send(piece)) === true,
    /** See `Intake.receive`. The last call closes the stream. */
    receive: async (id: number, target: Uint8Array) => {
      const received = await streams.get(id)!.receive(target);
      if (received.end !== undefined) closeStream(id);
      return received;
    },
    closeStream,
    checksumsOf,
    crc32c: (bytes: Uint8Array, before: number) => crc32c(bytes, before),
    copyBytes,
    copyVerified,
    digest: async (algorithm: string, bytes: Uint8Array): Promise<string> => {
      const hash = createHash(algorithm);
      for (let at = 0; at < bytes.length; at += hashStepBytes) {
        const step = bytes.subarray(at, at + hashStepBytes);
        await shareEventLoop(step.length);
        hash.update(step);
      }
      return hash.digest("hex");
    },
  };
}

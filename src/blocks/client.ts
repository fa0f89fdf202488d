/** The block protocol client: reads blocks from workers and writes to replication chains. */
import { setMaxListeners } from "node:events";
import type { Logger } from "../lib/logger.ts";
import type { ConnectionPool } from "./nats-connection/pool.ts";
import { RangeReader } from "./read/read-range.ts";
import type { BlockClient } from "./types.ts";
import { openWriter } from "./write/write-stream.ts";
import { sendPut } from "./write/put.ts";

export interface BlockClientOptions {
  readonly clusterName: string;
  readonly logger: Logger;
  /** Idle timeout while a response from a worker is expected. Default: 10 s. */
  readonly deadlineMs?: number | undefined;
}

/** Creates a client on `pool`. Closing the client leaves the pool open. */
export function createBlockClient(pool: ConnectionPool, options: BlockClientOptions): BlockClient {
  const { clusterName } = options;
  const deadlineMs = options.deadlineMs ?? 10_000;
  const closing = new AbortController();
  setMaxListeners(0, closing.signal);
  const reader = new RangeReader({ pool, clusterName, deadlineMs, closing: closing.signal });
  return {
    read: (worker, request, control) => reader.read(worker, request, control),
    openBlockFile: (chain, blockFile, stream) =>
      openWriter({
        pool,
        clusterName,
        chain,
        blockFile,
        ...stream,
        deadlineMs: stream.silenceMs ?? deadlineMs,
      }),
    putWhole: (worker, request) => sendPut(pool, { clusterName, worker }, request),
    close: async () => {
      closing.abort();
    },
  };
}

/** The block protocol client: reads blocks from workers and writes to replication chains. */
import { setMaxListeners } from "node:events";
import type { Logger } from "../lib/logger.ts";
import type { ConnectionPool } from "./nats-connection/pool.ts";
import { getClient } from "./read/get.ts";
import { readBatch } from "./read/read-batch.ts";
import { readBlock } from "./read/read-stream.ts";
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
  return {
    get: getClient(pool, clusterName),
    readBatch: (worker, request) => {
      const { signal } = closing;
      return readBatch({ pool, clusterName, worker, deadlineMs, signal, closing: signal }, request);
    },
    read: (worker, request, { signal, isUrgent, onQueued }) =>
      readBlock({
        pool,
        clusterName,
        worker,
        request,
        deadlineMs,
        signal,
        isUrgent,
        onQueued,
        closing: closing.signal,
      }),
    openBlockFile: (chain, blockFile, { resumeAt, token, signal, degrade, silenceMs, isLarge }) =>
      openWriter({
        pool,
        clusterName,
        chain,
        blockFile,
        resumeAt,
        token,
        isLarge,
        degrade: degrade ?? false,
        deadlineMs: silenceMs ?? deadlineMs,
        signal,
      }),
    putWhole: (worker, request) => sendPut(pool, { clusterName, worker }, request),
    close: async () => {
      closing.abort();
    },
  };
}

/** The calls between a client's main thread and its data threads. Each transfer has an `id`. */
import type { WorkerId } from "../../lib/ids.ts";
import type { NatsLogin } from "../../security/nats-logins/account.ts";
import type { NatsServer } from "../nats-connection/access.ts";
import type { BlockFileId, BlockRead, WriteOptions } from "../types.ts";
import type { WriteFunctions } from "../write/executor.ts";
import type { RevocationFunctions, ThreadTrust } from "./security.ts";

export interface ClientThreadSettings {
  readonly clusterName: string;
  readonly name: string;
  readonly deadlineMs: number;
  /** Absent for a cluster that runs without security. */
  readonly trust: ThreadTrust | undefined;
}

export interface Transfer {
  readonly id: number;
  readonly worker: WorkerId;
  readonly server: NatsServer;
  /** Whether the access log wants to know the waits of writes. */
  readonly isTraced: boolean;
}

export interface WriteRequest {
  readonly chain: readonly WorkerId[];
  readonly blockFile: BlockFileId;
  readonly options: Omit<WriteOptions, "signal">;
  /** The main thread needs none. */
  readonly transfer?: Transfer;
}

export interface ClientThreadFunctions extends WriteFunctions<WriteRequest>, RevocationFunctions {
  /**
   * Fills a shared buffer with verified bytes, and returns their number. That is the whole length,
   * or 0 if the thread has no connection.
   */
  read(transfer: Transfer, request: BlockRead, buffer: Uint8Array): Promise<number>;
  /** Cancels a read. */
  cancel(id: number): void;
}

export interface ClientMainFunctions {
  login(server: string): Promise<NatsLogin>;
  /** Reports the bytes of a read so far: after the first chunk, and before a failure. */
  filled(id: number, bytes: number): void;
  /** See `ReadControl.onQueued`. */
  queued(id: number, isQueued: boolean): void;
  /** See `ReadControl.onUfsWait`. */
  waitedForUfs(id: number, ms: number): void;
  /** Reports a wait of a write that has just ended. */
  waited(ms: number): void;
}

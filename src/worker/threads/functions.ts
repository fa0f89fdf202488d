/** The calls between a worker's main thread and its data threads. */
import type { NatsServer } from "../../blocks/nats-connection/access.ts";
import type { Destination, Part } from "../../blocks/read/send-parts.ts";
import type { RevocationFunctions, ThreadTrust } from "../../blocks/threads/security.ts";
import type { OpenHeader } from "../../blocks/messages.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { BlockToken } from "../../security/block-tokens.ts";
import type { BlockRead, FlushOptions } from "../../blocks/types.ts";
import type { NatsLogin } from "../../security/nats-logins/account.ts";
import type { TransferFunctions } from "../../ufs/transfers/functions.ts";

export interface ThreadSettings {
  /** The client name shown in the NATS servers' monitoring. */
  readonly name: string;
  /** The worker's own NATS server. */
  readonly server: NatsServer;
  /** Absent for a cluster that runs without security. */
  readonly trust: ThreadTrust | undefined;
  /** One counter in shared memory, to which all threads add. */
  readonly checksummedBytes: BigUint64Array;
}

/** A write stream that a thread takes over. */
export interface WriteTransfer {
  readonly id: number;
  readonly clusterName: string;
  readonly worker: WorkerId;
  readonly inbox: string;
  readonly header: OpenHeader;
  /** The server of the chain's next worker, if it is known. */
  readonly nextServer: NatsServer | undefined;
  readonly attemptTimeoutMs: number | undefined;
  /** Shared memory for the batches. */
  readonly buffer: Uint8Array;
}

/** Verified bytes [from, to) of a write's buffer. */
export interface Batch {
  readonly from: number;
  readonly to: number;
  /** Their position in the block file. Other streams of the write may bring the bytes before it. */
  readonly position: number;
  /** As from `chunkChecksumsOf`. */
  readonly crcs: readonly number[];
  /** The time that the thread has spent on them. */
  readonly busyMs: number;
}

/** A read from another worker that a thread makes. */
export interface PeerTransfer {
  readonly clusterName: string;
  readonly deadlineMs?: number | undefined;
  readonly worker: WorkerId;
  readonly server: NatsServer;
  readonly request: BlockRead;
}

export interface ThreadFunctions extends RevocationFunctions, TransferFunctions {
  /** Opens a read from another worker as the stream `id`. */
  readPeer(id: number, transfer: PeerTransfer): void;
  /** Runs `sendParts`, and waits until the NATS server has the chunks. */
  send(parts: readonly Part[], destination: Destination): Promise<void>;
  /** Waits for the connection to the worker's own server. */
  connect(): Promise<void>;
  /** Serves the stream until it ends, and reports its errors to the writer. */
  write(transfer: WriteTransfer): Promise<void>;
  /** Passes on a message that the main thread has received for a write. */
  relay(id: number, header: { readonly kind: "alive" | "cancel" }): void;
}

export interface MainFunctions {
  /** Issues a login for the worker's own server. */
  ownLogin(): Promise<NatsLogin>;
  /** Issues a login for the named server of another worker. */
  peerLogin(server: string): Promise<NatsLogin>;
  /** Asks the masters for the current servers of these workers. */
  locate(workers: readonly WorkerId[]): Promise<(NatsServer | undefined)[]>;
  /** Opens a write's sink, and returns its `downstreamToken`. The other calls use that sink. */
  open(id: number): Promise<BlockToken | undefined>;
  append(id: number, batch: Batch): Promise<void>;
  preferDisk(id: number): Promise<void>;
  flush(id: number, options: FlushOptions): Promise<void>;
  close(id: number, options: { keep: boolean }): Promise<void>;
  abort(id: number): void;
}

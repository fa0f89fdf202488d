/** The calls between a worker's main thread and its data threads. */
import type { NatsServer } from "../../blocks/nats-connection/access.ts";
import type { Destination } from "../../blocks/read/send-stored.ts";
import type { RevocationFunctions, ThreadTrust } from "../../blocks/threads/security.ts";
import type { StoredRange } from "../../blocks/types.ts";
import type { NatsLogin } from "../../security/nats-logins/account.ts";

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

export interface ThreadFunctions extends RevocationFunctions {
  /** Runs `sendStored`, and waits until the NATS server has the chunks. */
  send(range: StoredRange, destination: Destination): Promise<void>;
}

export interface MainFunctions {
  /** Issues a login for the worker's own server. */
  ownLogin(): Promise<NatsLogin>;
}

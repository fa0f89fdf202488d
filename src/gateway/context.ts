/** The parts of a gateway that all its routes share. */
import type { Config } from "../lib/config/config.ts";
import type { Logger } from "../lib/logger.ts";
import type { Monitor } from "../metrics/monitor.ts";
import type { HttpExchange } from "../metrics/requests.ts";
import type { MasterConnection } from "../rpc/leader-discovery/master-connection.ts";
import type { Admission } from "./admission.ts";
import type { ClientPool } from "./client-pool.ts";
import type { QuorumWatch } from "./quorum-watch.ts";
import type { SharedMaps } from "./shared-map.ts";
import type { TokenVerifier } from "./token-verifier.ts";

export interface Gateway {
  readonly config: Config;
  readonly logger: Logger;
  /**
   * A connection with the gateway's own identity. Never use it for an HTTP user's operations, which
   * must run with that user's permissions. Webhooks are the exception: they touch no files.
   */
  readonly masters: MasterConnection;
  readonly monitor: Monitor;
  /** Records a response in the metrics. Undefined if they are turned off. */
  readonly observe: ((exchange: HttpExchange) => void) | undefined;
  readonly quorum: QuorumWatch;
  readonly tokens: TokenVerifier;
  readonly admission: Admission;
  readonly clients: ClientPool;
  readonly shared: SharedMaps;
}

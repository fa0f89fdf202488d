/** The parts of a gateway that all its routes share. */
import type { Config } from "../lib/config/config.ts";
import type { Logger } from "../lib/logger.ts";
import type { Monitor } from "../metrics/monitor.ts";
import type { MasterConnection } from "../rpc/discovery/master-connection.ts";
import type { ClientPool } from "./client-pool.ts";
import type { QuorumWatch } from "./quorum-watch.ts";
import type { TokenVerifier } from "./token-verifier.ts";

export interface Gateway {
  readonly config: Config;
  readonly logger: Logger;
  /** Authenticated with the gateway's own certificate. Never use it to act for a caller. */
  readonly masters: MasterConnection;
  readonly monitor: Monitor;
  readonly quorum: QuorumWatch;
  readonly tokens: TokenVerifier;
  readonly clients: ClientPool;
}

/** A follower's RPC connection to the leader. */
import { silentLogger } from "../../lib/logger.ts";
import { RpcClient } from "../../rpc/tcp/client.ts";
import type { Credentials } from "../../security/tls/credentials.ts";
import type { Leadership } from "./leadership.ts";

export class LeaderLink {
  readonly #leadership: Leadership;
  readonly #credentials: Credentials | undefined;
  #client: RpcClient | undefined;
  #isClosed = false;

  constructor(leadership: Leadership, credentials: Credentials | undefined) {
    this.#leadership = leadership;
    this.#credentials = credentials;
  }

  /** @throws WeirError `NotLeader` if the leader is unknown or is this master */
  client(): RpcClient {
    const leadership = this.#leadership;
    const address = leadership.leaderAddress;
    if (address === undefined || leadership.status?.role === "leader" || this.#isClosed) {
      throw leadership.error();
    }
    if (this.#client?.address === address) return this.#client;
    this.#client?.close();
    const options = { credentials: this.#credentials, logger: silentLogger };
    return (this.#client = RpcClient.at(address, options));
  }

  close(): void {
    this.#isClosed = true;
    this.#client?.close();
  }
}

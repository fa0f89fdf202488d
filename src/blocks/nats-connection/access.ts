/** NATS connection settings: server addresses, TLS and login. */
import { type ConnectionOptions, jwtAuthenticator, type TlsOptions } from "nats";
import type { Credentials } from "../../security/tls/credentials.ts";
import type { NatsLogin } from "../../security/nats-logins/account.ts";
import { clientTlsOptions } from "../../security/tls/tls.ts";

export interface NatsAccess {
  /** `nats://HOST:PORT` of each server. */
  readonly urls: readonly string[];
  /** Absent for a cluster that runs without security. */
  readonly security?: NatsSecurity | undefined;
}

interface NatsSecurity {
  /** Used to verify the server's certificate. */
  readonly credentials: Credentials;
  /** Gets a new login. Called at the start, and whenever the server rejects the previous one. */
  login(signal: AbortSignal): Promise<NatsLogin>;
}

export const connectTimeoutMs = 2000;

/** Returns the NATS client options for one connection attempt, using the currently trusted CAs. */
export function natsOptions(
  urls: readonly string[],
  credentials: Credentials | undefined,
  login: NatsLogin | undefined,
): ConnectionOptions {
  return {
    servers: urls.map((url) => new URL(url).host),
    ...(credentials && {
      // The library passes these options on to `tls.connect`.
      tls: clientTlsOptions(credentials, "nats") as TlsOptions,
      ...(login && { authenticator: jwtAuthenticator(login.jwt) }),
    }),
    // `BlockConnection` reconnects by itself. The library's automatic reconnect would replay
    // pending messages into streams that have already failed.
    reconnect: false,
    timeout: connectTimeoutMs,
    pingInterval: 5000,
    maxPingOut: 2,
  };
}

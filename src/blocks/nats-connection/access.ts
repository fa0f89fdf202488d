/** NATS connection settings: server address, TLS and login. */
import { jwtAuthenticator, type TlsOptions } from "nats";
import { loopbackHost } from "../../lib/os/loopback-listener.ts";
import type { Credentials } from "../../security/tls/credentials.ts";
import type { NatsLogin } from "../../security/nats-logins/account.ts";
import { identityIn } from "../../security/tls/certificates.ts";
import { clientTlsOptions, revokedError } from "../../security/tls/tls.ts";
import { watchCertificate } from "../../security/tls/certificate-watch.ts";
import type { BulkOptions, WatchedTls } from "./transport.ts";

export interface NatsServer {
  /** `nats://HOST:PORT`. */
  readonly url: string;
  /** Selects the server's account, so that a login is valid there only. */
  readonly name: string;
}

export interface NatsAccess {
  readonly server: NatsServer;
  /** Absent for a cluster that runs without security. */
  readonly security?: NatsSecurity | undefined;
}

export interface NatsSecurity {
  /** Used to verify the server's certificate. */
  readonly credentials: Credentials;
  /** Gets a login for the named server: at first, and whenever it rejects the previous one. */
  login(server: string, signal: AbortSignal): Promise<NatsLogin>;
}

export const connectTimeoutMs = 2000;

/** Returns the NATS client options for one connection attempt, using the currently trusted CAs. */
export function natsOptions(
  server: NatsServer,
  credentials: Credentials | undefined,
  login: NatsLogin | undefined,
): BulkOptions {
  const loopback = login?.loopback;
  return {
    servers: [loopback ? `${loopbackHost}:${loopback.port}` : new URL(server.url).host],
    ignoreClusterUpdates: true,
    ...(credentials && {
      // The library passes the TLS options on to `tls.connect`.
      ...(loopback ? { loopback } : { tls: tlsOptions(credentials, server.name) as TlsOptions }),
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

/**
 * Accepts the `nats` certificate of that name only, or its holder could pose as another server and
 * collect logins for it. Any worker's certificate will do, because a worker can issue every login.
 */
function tlsOptions(credentials: Credentials, name: string): WatchedTls {
  const { ca } = credentials.tls().options;
  return {
    ...clientTlsOptions(credentials, "worker"),
    onSecure: (socket) => watchCertificate(credentials, socket, socket.getPeerCertificate(), ca),
    checkServerIdentity: (_host, certificate) => {
      const identity = identityIn(certificate, credentials.clusterName);
      const isNamed = identity?.role === "nats" && identity.name === name;
      if (isNamed || identity?.role === "worker") return revokedError(credentials, certificate);
      return new Error(`its certificate is not that of a worker or of the NATS server "${name}"`);
    },
  };
}

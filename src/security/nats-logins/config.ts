/** Generates the configuration file for nats-server 2.9 or later. It contains no secrets. */
import type { ClusterSecret } from "../../lib/config/cluster-secret.ts";
import { loopbackHost } from "../../lib/os/loopback-listener.ts";
import { natsTrust } from "./account.ts";

export interface NatsServerOptions {
  readonly clusterName: string;
  /** The name that the server's workers advertise. */
  readonly name: string;
  /** `HOST:PORT`. Port -1 selects a free one. */
  readonly listen: string;
  /** Absent for a cluster without security. The paths are those on the server's host. */
  readonly security:
    | {
        readonly secrets: readonly ClusterSecret[];
        /** The ids of the certificates whose logins the server refuses. */
        readonly revoked?: readonly string[];
        readonly certFile: string;
        readonly keyFile: string;
        /** Adds a listener without TLS on a free loopback port, for the parent worker. */
        readonly hasLoopback?: boolean;
      }
    | undefined;
}

const handshakeSeconds = 5;

/** Returns the text of the file. Without `security` it sets only the address and limits. */
export async function natsServerConfig(options: NatsServerOptions): Promise<string> {
  const { clusterName, name, listen, security } = options;
  const lines = [
    `# nats-server configuration for the Weir cluster "${clusterName}".`,
    `server_name: ${quote(name)}`,
    `listen: ${quote(listen)}`,
    "max_connections: 16384",
    "max_subscriptions: 16",
    "max_payload: 1MB",
    "max_control_line: 4KB",
    // A reader's whole window must cross its link in this time. The server's pings need about as
    // long to detect a dead client.
    'write_deadline: "5m"',
  ];
  if (security !== undefined) {
    const { secrets, revoked, certFile, keyFile } = security;
    const trust = await natsTrust({ clusterName, server: name }, secrets, revoked);
    const files = `cert_file: ${quote(certFile)}, key_file: ${quote(keyFile)}`;
    lines.push(
      `tls { ${files}, timeout: ${handshakeSeconds} }`,
      `authorization { timeout: ${handshakeSeconds} }`,
      `operator: ${quote(trust.operatorJwt)}`,
      "resolver: MEMORY",
      `resolver_preload { ${trust.accountKey}: ${quote(trust.accountJwt)} }`,
    );
    // Only WebSocket gives clients a second port. `allow_non_tls` would apply to the public one.
    if (security.hasLoopback === true) {
      const timeout = `handshake_timeout: "${handshakeSeconds}s"`;
      lines.push(`websocket { listen: "${loopbackHost}:-1", no_tls: true, ${timeout} }`);
    }
  }
  return `${lines.join("\n")}\n`;
}

function quote(text: string): string {
  return JSON.stringify(text);
}

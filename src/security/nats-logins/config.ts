/** Generates the configuration file for nats-server 2.9 or later. It contains no secrets. */
import type { ClusterSecret } from "../../lib/config/cluster-secret.ts";
import type { Config } from "../../lib/config/config.ts";
import { certsLayout, loadSecret } from "../tls/credentials.ts";
import { NatsAccount } from "./account.ts";

export interface NatsServerOptions {
  /** `HOST:PORT` for clients. Default: port 4222 on all addresses. */
  readonly listen?: string | undefined;
  /** The directory with nats.pem and ca.crt on the server's host. Default: `security.certsDir`. */
  readonly certsDir?: string | undefined;
  /**
   * For a NATS cluster: the `HOST:PORT` on which this server accepts connections from other NATS
   * servers (`listen`), and the same address of every server (`routes`).
   */
  readonly cluster?: { readonly listen: string; readonly routes: readonly string[] } | undefined;
}

const handshakeSeconds = 5;

/**
 * Returns the text of the file. With `security.insecure` it sets only addresses and limits.
 * @throws WeirError `ConfigInvalid` if the cluster secret is unusable
 */
export async function natsServerConfig(
  config: Pick<Config, "clusterName" | "security">,
  options: NatsServerOptions = {},
): Promise<string> {
  const { clusterName, security } = config;
  const { certsDir = security.certsDir } = options;
  const secret = security.insecure ? undefined : loadSecret(config);
  return await natsConfigText(clusterName, secret, { ...options, certsDir });
}

/** Like `natsServerConfig`, but reads no file. Without a secret, the server is insecure. */
export async function natsConfigText(
  clusterName: string,
  secret: ClusterSecret | undefined,
  { listen = "0.0.0.0:4222", certsDir, cluster }: NatsServerOptions & { readonly certsDir: string },
): Promise<string> {
  const layout = certsLayout(certsDir);
  const pem = quote(layout.certificate("nats"));
  const tls = `cert_file: ${pem}, key_file: ${pem}, timeout: ${handshakeSeconds}`;
  const lines = [
    `# nats-server configuration for the Weir cluster "${clusterName}".`,
    `listen: ${quote(listen)}`,
    "max_connections: 16384",
    "max_subscriptions: 16",
    "max_payload: 1MB",
    "max_control_line: 4KB",
  ];
  if (secret !== undefined) {
    const trust = await new NatsAccount(secret, clusterName).trust();
    lines.push(
      `tls { ${tls} }`,
      `authorization { timeout: ${handshakeSeconds} }`,
      `operator: ${quote(trust.operatorJwt)}`,
      "resolver: MEMORY",
      `resolver_preload { ${trust.accountKey}: ${quote(trust.accountJwt)} }`,
    );
  }
  if (cluster !== undefined) {
    lines.push(
      "cluster {",
      `  name: ${quote(clusterName)}`,
      `  listen: ${quote(cluster.listen)}`,
      `  routes: [${cluster.routes.map((each) => quote(`nats://${each}`)).join(", ")}]`,
    );
    if (secret !== undefined) {
      // A route (a connection between NATS servers) bypasses all permissions, so it must not accept
      // every certificate from the cluster's CA. `verify_and_map` admits only certificates that
      // carry the NATS server identity given as `user`.
      lines.push(
        `  tls { ${tls}, ca_file: ${quote(layout.ca)}, verify_and_map: true }`,
        `  authorization { user: "weir://${clusterName}/nats/nats", timeout: ${handshakeSeconds} }`,
      );
    }
    lines.push("}");
  }
  return `${lines.join("\n")}\n`;
}

function quote(text: string): string {
  return JSON.stringify(text);
}

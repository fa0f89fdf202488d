/**
 * TLS listeners and connections. A certificate states its holder's identity as the subject
 * alternative name `weir://CLUSTER/ROLE/NAME`. Clients verify a server's cluster and role instead
 * of its host name, so servers can change their addresses.
 */
import * as net from "node:net";
import * as tls from "node:tls";
import { WeirError } from "../lib/errors.ts";
import type { Credentials } from "./credentials.ts";
import {
  type CertificateRole,
  certificateRoles,
  insecurePrincipal,
  type Principal,
} from "./principal.ts";

const handshakeTimeoutMs = 5000;

/** Returns the identity in a verified certificate, or undefined if it has none for the cluster. */
export function identityIn(
  certificate: tls.PeerCertificate,
  clusterName: string,
): Principal | undefined {
  // Node escapes commas inside a name, so one name cannot pose as two.
  for (const entry of certificate.subjectaltname?.split(", ") ?? []) {
    const [, cluster, claimed, name] = /^URI:weir:\/\/([^/]+)\/(\w+)\/([\w.-]+)$/.exec(entry) ?? [];
    const role = certificateRoles.find((each) => each === claimed);
    if (cluster !== clusterName || role === undefined || name === undefined) continue;
    return { kind: "certificate", role, name, expiresAtMs: Date.parse(certificate.valid_to) };
  }
  return undefined;
}

/** Returns options for `tls.connect` that accept only a server of this cluster with `role`. */
export function clientTlsOptions(
  credentials: Credentials,
  role: CertificateRole,
): tls.ConnectionOptions {
  const { clusterName } = credentials;
  return {
    secureContext: credentials.tls().context,
    rejectUnauthorized: true,
    checkServerIdentity: (_host, certificate) =>
      identityIn(certificate, clusterName)?.role === role
        ? undefined
        : new Error(`its certificate is not that of a ${role} of cluster "${clusterName}"`),
  };
}

/** Connects to a server with `role`, over TLS if there are credentials. Errors are emitted. */
export function connectTo(
  { host, port }: { readonly host: string; readonly port: number },
  credentials: Credentials | undefined,
  role: CertificateRole,
  onConnected: () => void,
): net.Socket {
  return credentials === undefined
    ? net.connect({ host, port }, onConnected)
    : tls.connect({ host, port, ...clientTlsOptions(credentials, role) }, onConnected);
}

/**
 * Creates a server, with TLS if there are credentials. `onConnection` gets the peer's identity, or
 * an `Unauthenticated` error. A bad certificate does not fail the TLS handshake, so that the peer
 * can be told the reason or can present a token.
 */
export function createListener(
  credentials: Credentials | undefined,
  onConnection: (socket: net.Socket, peer: Principal | WeirError) => void,
): net.Server {
  if (credentials === undefined) {
    return net.createServer((socket) => onConnection(socket, insecurePrincipal));
  }
  let settings = credentials.tls();
  const options = { requestCert: true, rejectUnauthorized: false };
  const server = tls.createServer(
    { ...settings.options, ...options, handshakeTimeout: handshakeTimeoutMs },
    (socket) => {
      if (server.listening) onConnection(socket, peerOf(socket, credentials.clusterName));
      else socket.destroy();
    },
  );
  server.on("tlsClientError", (_error, socket) => socket.destroy());
  server.prependListener("connection", () => {
    const current = credentials.tls();
    if (current !== settings) server.setSecureContext(current.options);
    settings = current;
  });
  return server;
}

function peerOf(socket: tls.TLSSocket, clusterName: string): Principal | WeirError {
  const certificate = socket.getPeerCertificate();
  const refuse = (reason: string) =>
    new WeirError("Unauthenticated", `Cannot authenticate: ${reason}`);
  if (Object.keys(certificate).length === 0) {
    return refuse("no certificate or token was sent. Hint: set WEIR_TOKEN (see weir token create)");
  }
  const hint = "Hint: get a new one with weir cert issue";
  if (!socket.authorized) {
    const code = String(socket.authorizationError);
    const reason = code === "CERT_HAS_EXPIRED" ? "has expired" : `is not trusted (${code})`;
    return refuse(`the client's certificate ${reason}. ${hint}`);
  }
  return (
    identityIn(certificate, clusterName) ??
    refuse(`the client's certificate has no role in cluster "${clusterName}". ${hint}`)
  );
}

/**
 * Outgoing TLS connections. A certificate states its holder's identity as the subject
 * alternative name `weir://CLUSTER/ROLE/NAME`. Clients verify a server's cluster and role instead
 * of its host name, so servers can change their addresses.
 */
import * as net from "node:net";
import * as tls from "node:tls";
import { watchCertificate } from "./certificate-watch.ts";
import type { Credentials } from "./credentials.ts";
import { identityIn, peerId } from "./certificates.ts";
import type { CertificateRole } from "../principal.ts";

/** Returns options for `tls.connect` that accept only a server of this cluster with `role`. */
export function clientTlsOptions(
  credentials: Credentials,
  role: CertificateRole,
  address?: string,
): tls.ConnectionOptions {
  const { clusterName } = credentials;
  return {
    secureContext: credentials.tls().context,
    rejectUnauthorized: true,
    checkServerIdentity: (_host, certificate) => {
      if (identityIn(certificate, clusterName)?.role !== role)
        return new Error(`its certificate is not that of a ${role} of cluster "${clusterName}"`);
      if (role === "master" && address !== undefined)
        credentials.revocations.noteHandshake({ address, certificateId: peerId(certificate) });
      return revokedError(credentials, certificate);
    },
  };
}

/** Returns the result of `checkServerIdentity` for a certificate that has the right identity. */
export function revokedError(
  { revocations }: Credentials,
  certificate: tls.PeerCertificate,
): Error | undefined {
  if (!revocations.has(peerId(certificate))) return undefined;
  return Object.assign(new Error("certificate was revoked"), { code: "CERT_REVOKED" });
}

/**
 * Connects to a server. With credentials, uses TLS and requires the server's certificate to have
 * `role`. Failures are reported through the socket's `error` event.
 */
export function connectTo(
  { host, port }: { readonly host: string; readonly port: number },
  credentials: Credentials | undefined,
  role: CertificateRole,
  onConnected: () => void,
): net.Socket {
  if (credentials === undefined) return net.connect({ host, port }, onConnected);
  const { ca } = credentials.tls().options;
  const options = clientTlsOptions(credentials, role, `${host}:${port}`);
  const socket = tls.connect({ host, port, ...options }, () => {
    watchCertificate(credentials, socket, socket.getPeerCertificate(), ca);
    onConnected();
  });
  return socket;
}

/** Returns a readable explanation of a TLS handshake error, or undefined for any other error. */
export function handshakeProblem(socket: net.Socket, error: unknown): string | undefined {
  if (!(socket instanceof tls.TLSSocket && error instanceof Error) || socket.authorized)
    return undefined;
  const { code, message } = error as NodeJS.ErrnoException;
  // Both codes indicate a TLS protocol mismatch: Node reports OpenSSL's error as EPROTO if a write
  // was pending.
  if (code === "ERR_SSL_WRONG_VERSION_NUMBER" || code === "EPROTO") {
    return "it does not use TLS 1.3. Hint: check the address, and set security.insecure on both sides or on neither";
  }
  if (socket.authorizationError === null) return undefined;
  if (code === "CERT_REVOKED") return `its ${message}. Hint: replace it with weir cert issue`;
  if (code === undefined) return `${message}. Hint: check the address and clusterName`;
  const clocks = `its ${message}. Hint: check the clocks; this host's shows ${new Date().toISOString()}`;
  if (code === "CERT_NOT_YET_VALID") return clocks;
  return code === "CERT_HAS_EXPIRED"
    ? `${clocks}. If that is right, renew the certificate: weir join on a joined host, or else weir cert issue`
    : `its certificate is not trusted (${message}). Hint: set security.caFile to the cluster's current ca.crt`;
}

/** Parses and checks certificate files. */
import { createPrivateKey, hash, X509Certificate } from "node:crypto";
import type { PeerCertificate } from "node:tls";
import { type CertificateRole, certificateRoles, type Principal } from "../principal.ts";

export const dayMs = 86_400_000;

/** Returns the certificates of a PEM text, in order. Throws if one is malformed. */
export function certificatesIn(text: string): X509Certificate[] {
  const blocks = text.match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g) ?? [];
  return blocks.map((block) => new X509Certificate(block));
}

/**
 * Returns the id by which a certificate is revoked: 128 bits of the SHA-256 of its public key. A
 * hash of the whole certificate would not do, because anyone can turn an ECDSA signature into a
 * second valid one.
 */
export function certificateId({ publicKey }: Pick<X509Certificate, "publicKey">): string {
  return hash("sha256", publicKey.export({ type: "spki", format: "der" })).slice(0, 32);
}

const peerIds = new WeakMap<PeerCertificate, string>();

/** Returns the `certificateId` of a peer's certificate. */
export function peerId(peer: PeerCertificate): string {
  if (!peerIds.has(peer)) peerIds.set(peer, certificateId(new X509Certificate(peer.raw)));
  return peerIds.get(peer)!;
}

/** Returns the identity in a verified certificate, or undefined if it has none for the cluster. */
export function identityIn(
  certificate: PeerCertificate,
  clusterName: string,
): Principal | undefined {
  // Splitting on ", " is safe because Node escapes commas inside a name, so a crafted name cannot
  // inject a second one.
  for (const entry of certificate.subjectaltname?.split(", ") ?? []) {
    const [, cluster, claimed, name] = /^URI:weir:\/\/([^/]+)\/(\w+)\/([\w.-]+)$/.exec(entry) ?? [];
    const role = certificateRoles.find((each) => each === claimed);
    if (cluster !== clusterName || role === undefined || name === undefined) continue;
    const expiresAtMs = Date.parse(certificate.valid_to);
    return { kind: "certificate", role, name, id: peerId(certificate), expiresAtMs };
  }
  return undefined;
}

export function remainingMs({ validTo }: X509Certificate): number {
  return Date.parse(validTo) - Date.now();
}

/** Returns whether less than 30 days and less than a quarter of the lifetime remain. */
export function isExpiring(certificate: X509Certificate): boolean {
  const lifetimeMs = Date.parse(certificate.validTo) - Date.parse(certificate.validFrom);
  return remainingMs(certificate) < Math.min(30 * dayMs, lifetimeMs / 4);
}

/** Returns whether a CA in the PEM text `ca` signed a certificate of the chain. */
export function isSignedBy(chain: readonly X509Certificate[], ca: string): boolean {
  return certificatesIn(ca).some((issuer) =>
    chain.some((each) => each.checkIssued(issuer) && each.verify(issuer.publicKey)),
  );
}

/**
 * Checks this process's own certificate. Returns why peers would reject it and how to fix that, or
 * undefined if it looks valid. This only improves error messages; TLS does the real verification.
 * Throws if a PEM text is malformed.
 */
export function certificateError(
  { ca, cert, key }: { readonly ca: string; readonly cert: string; readonly key: string },
  clusterName: string,
  role: CertificateRole,
): string | undefined {
  const hint = `Hint: replace it with weir cert issue ${role}`;
  const chain = certificatesIn(cert);
  const [own] = chain;
  if (own === undefined) return `it holds no PEM certificate. ${hint}`;
  if (identityIn(own.toLegacyObject(), clusterName)?.role !== role) {
    const names = `"${own.subjectAltName ?? ""}", expected "URI:weir://${clusterName}/${role}/NAME"`;
    return `its subject alternative name is ${names}. ${hint}, or correct clusterName`;
  }
  const expired = chain.find((each) => remainingMs(each) < 0);
  if (expired !== undefined) return `it has expired (${expired.validTo}). ${hint}`;
  if (Date.parse(own.validFrom) > Date.now()) {
    return `it is not valid before ${own.validFrom}. Hint: check this machine's clock`;
  }
  if (!key.includes("PRIVATE KEY") || !own.checkPrivateKey(createPrivateKey(key))) {
    return `its private key is missing or does not match. ${hint}, or correct security.keyFile`;
  }
  if (isSignedBy(chain, ca)) return undefined;
  return `no trusted CA signed it. ${hint}, update ca.crt, or append the intermediate certificates`;
}

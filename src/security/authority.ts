/** The cluster's certificate authority. Keys are ECDSA P-256, and all texts are PEM. */
import "reflect-metadata";
import { createPrivateKey, KeyObject, randomBytes, webcrypto } from "node:crypto";
import { existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { isIP } from "node:net";
import * as x509 from "@peculiar/x509";
import { certsLayout } from "./credentials.ts";
import { type CertificateRole, certificateRoles } from "./principal.ts";

const algorithm = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" };
const dayMs = 86_400_000;
/** Certificates are backdated by this much, for machines whose clocks are behind. */
const clockSkewMs = 3_600_000;

const newKeys = () => webcrypto.subtle.generateKey(algorithm, true, ["sign", "verify"]);
const keyText = (key: webcrypto.CryptoKey) =>
  KeyObject.from(key).export({ type: "pkcs8", format: "pem" }).toString();
const validity = (lifetimeMs: number) => ({
  notBefore: new Date(Date.now() - clockSkewMs),
  notAfter: new Date(Date.now() + lifetimeMs),
});

/** Creates a CA that is valid for ten years. `signer` holds both its certificate and its key. */
export async function createAuthority(
  clusterName: string,
): Promise<{ certificate: string; signer: string }> {
  const keys = await newKeys();
  const created = await x509.X509CertificateGenerator.createSelfSigned({
    // The random part distinguishes the old and the new CA during a rotation.
    name: `CN=${clusterName} CA ${randomBytes(4).toString("hex")}`,
    ...validity(3650 * dayMs),
    keys,
    signingAlgorithm: algorithm,
    extensions: [
      new x509.BasicConstraintsExtension(true, 0, true),
      new x509.KeyUsagesExtension(x509.KeyUsageFlags.keyCertSign, true),
      await x509.SubjectKeyIdentifierExtension.create(keys.publicKey),
    ],
  });
  const certificate = `${created.toString("pem")}\n`;
  return { certificate, signer: certificate + keyText(keys.privateKey) };
}

export interface CertificateRequest {
  readonly clusterName: string;
  readonly role: CertificateRole;
  /** The holder's name in logs. Default: the role. */
  readonly name?: string | undefined;
  /** Host names and addresses, for clients other than Weir, which verify them. */
  readonly hosts?: readonly string[] | undefined;
  /** Default: one year. */
  readonly lifetimeMs?: number | undefined;
}

/** Issues a certificate with a new key, and returns both in one text. */
export async function issueCertificate(
  signer: string,
  request: CertificateRequest,
): Promise<string> {
  const { clusterName, role, name = role, hosts = [], lifetimeMs = 365 * dayMs } = request;
  const issuer = new x509.X509Certificate(x509.PemConverter.decodeFirst(signer));
  const issuerKey = createPrivateKey(signer).export({ type: "pkcs8", format: "der" });
  const keys = await newKeys();
  const { serverAuth, clientAuth } = x509.ExtendedKeyUsage;
  const certificate = await x509.X509CertificateGenerator.create({
    subject: [{ OU: [role] }, { CN: [name] }],
    issuer: issuer.subjectName,
    ...validity(lifetimeMs),
    publicKey: keys.publicKey,
    signingKey: await webcrypto.subtle.importKey("pkcs8", issuerKey, algorithm, false, ["sign"]),
    signingAlgorithm: algorithm,
    extensions: [
      new x509.BasicConstraintsExtension(false, undefined, true),
      new x509.KeyUsagesExtension(x509.KeyUsageFlags.digitalSignature, true),
      new x509.ExtendedKeyUsageExtension([serverAuth, clientAuth]),
      await x509.AuthorityKeyIdentifierExtension.create(issuer.publicKey),
      new x509.SubjectAlternativeNameExtension([
        { type: "url", value: `weir://${clusterName}/${role}/${name}` },
        ...hosts.map((value) => ({ type: isIP(value) === 0 ? "dns" : "ip", value }) as const),
      ]),
    ],
  });
  return `${certificate.toString("pem")}\n${keyText(keys.privateKey)}`;
}

/** Creates the missing files of a certificate directory that serves every role. */
export async function ensureCredentials(directory: string, clusterName: string): Promise<void> {
  const layout = certsLayout(directory);
  mkdirSync(directory, { recursive: true, mode: 0o700 });
  if (!existsSync(layout.secret))
    writePrivate(layout.secret, `${randomBytes(32).toString("hex")}\n`);
  if (!existsSync(layout.ca)) {
    const { certificate, signer } = await createAuthority(clusterName);
    writePrivate(layout.caKey, signer);
    writePrivate(layout.ca, certificate);
  }
  for (const role of certificateRoles) {
    if (existsSync(layout.certificate(role))) continue;
    const signer = readFileSync(layout.caKey, "utf8");
    writePrivate(layout.certificate(role), await issueCertificate(signer, { clusterName, role }));
  }
}

/** Atomically writes a file that only its owner can read. */
function writePrivate(path: string, text: string): void {
  writeFileSync(`${path}.new`, text, { mode: 0o600, flush: true });
  renameSync(`${path}.new`, path);
}

/**
 * The cluster's certificate authority. Keys are ECDSA P-256. Keys and certificates are passed as
 * PEM.
 */
import {
  createPrivateKey,
  createPublicKey,
  KeyObject,
  randomBytes,
  webcrypto,
  type X509Certificate,
} from "node:crypto";
import { existsSync, mkdirSync, appendFileSync } from "node:fs";
import { createRequire } from "node:module";
import { isIP } from "node:net";
import type * as X509 from "@peculiar/x509";
import { WeirError } from "../../lib/errors.ts";
import { replaceFile } from "../../lib/os/private-files.ts";
import {
  certificatesIn,
  dayMs,
  identityIn,
  isSignedBy,
  remainingMs,
  certificateId,
} from "./certificates.ts";
import { certsLayout, credentialsError } from "./credentials.ts";
import { type CertificateRole, certificateRoles } from "../principal.ts";
import { keepsNewestSecret } from "../../lib/config/cluster-secret.ts";
import { hostsIn, isValidFor } from "../../lib/os/url-host.ts";
import { readTextFile } from "../../lib/user-text.ts";

const algorithm = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" };
const yearMs = 365 * dayMs;
/** Certificates are backdated by this much, for machines whose clocks are behind. */
const clockSkewMs = 3_600_000;
/** The organization in the subject of a certificate that its holder may renew. */
const renewableMark = "joined host";

/**
 * Loads the library on first use, because that is slow. It always uses the CommonJS build: the ES
 * build shares a global registry with it, and a process that has both cannot sign.
 */
function loadX509(): typeof X509 {
  const load = createRequire(import.meta.url);
  load("reflect-metadata");
  return load("@peculiar/x509") as typeof X509;
}

const newKeys = () => webcrypto.subtle.generateKey(algorithm, true, ["sign", "verify"]);
const keyText = (key: webcrypto.CryptoKey) =>
  KeyObject.from(key).export({ type: "pkcs8", format: "pem" });
const validity = (lifetimeMs: number) => ({
  notBefore: new Date(Date.now() - clockSkewMs),
  notAfter: new Date(Date.now() + lifetimeMs),
});

/** Creates a CA that is valid for ten years. `signer` holds both its certificate and its key. */
export async function createAuthority(
  clusterName: string,
): Promise<{ certificate: string; signer: string }> {
  const x509 = loadX509();
  const keys = await newKeys();
  const created = await x509.X509CertificateGenerator.createSelfSigned({
    // The random part distinguishes the old and the new CA during a rotation.
    name: `CN=${clusterName} CA ${randomBytes(4).toString("hex")}`,
    ...validity(10 * yearMs),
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
  /** The name that identifies the certificate's owner in logs. Default: the role. */
  readonly name?: string | undefined;
  /**
   * Host names and addresses to put in the certificate. Weir itself does not check them, but other
   * TLS clients do.
   */
  readonly hosts?: readonly string[] | undefined;
  /** Default: one year. */
  readonly lifetimeMs?: number | undefined;
  /** Lets the holder renew it. Otherwise a lifetime that an admin has chosen would mean nothing. */
  readonly isRenewable?: boolean | undefined;
}

/** Returns whether half of the lifetime of a certificate from this CA has passed. */
export function isDueForRenewal({ validFrom, validTo }: X509Certificate): boolean {
  return Date.now() > (Date.parse(validFrom) + clockSkewMs + Date.parse(validTo)) / 2;
}

/** Returns a new private key. */
export async function createKey(): Promise<string> {
  return keyText((await newKeys()).privateKey);
}

const spkiOf = (publicKey: KeyObject) => publicKey.export({ type: "spki", format: "der" });
function importPrivateKey(pem: string) {
  const der = createPrivateKey(pem).export({ type: "pkcs8", format: "der" });
  return webcrypto.subtle.importKey("pkcs8", der, algorithm, false, ["sign"]);
}

/** Returns a PKCS #10 request, which proves that the host `name` has the private `key`. */
export async function createRequest(key: string, name: string): Promise<string> {
  const spki = spkiOf(createPublicKey(key));
  const request = await loadX509().Pkcs10CertificateRequestGenerator.create({
    name: [{ CN: [name] }],
    keys: {
      privateKey: await importPrivateKey(key),
      publicKey: await webcrypto.subtle.importKey("spki", spki, algorithm, true, ["verify"]),
    },
    signingAlgorithm: algorithm,
  });
  return request.toString("pem");
}

/**
 * Returns the public key of a request. Without the check of its signature, a host could claim
 * another's key, which the host's removal would then revoke.
 * @throws WeirError `InvalidArgument`
 */
export async function keyOfRequest(pem: string, name: string): Promise<KeyObject> {
  let cause: unknown;
  try {
    const request = new (loadX509().Pkcs10CertificateRequest)(pem);
    const der = Buffer.from(request.publicKey.rawData);
    const key = createPublicKey({ key: der, type: "spki", format: "der" });
    const isSupported = key.asymmetricKeyDetails?.namedCurve === "prime256v1";
    if (isSupported && request.subject === `CN=${name}` && (await request.verify())) return key;
  } catch (error) {
    cause = error;
  }
  const expected = `expected a signed PKCS #10 request for "CN=${name}" with a P-256 key`;
  throw new WeirError("InvalidArgument", `Cannot issue a certificate: ${expected}`, { cause });
}

/**
 * Returns the request that renews a certificate. Returns undefined unless a CA in `ca` has issued it
 * as renewable. It may have expired.
 */
export function renewableRequest(
  pem: string,
  { ca, clusterName }: Readonly<Record<"ca" | "clusterName", string>>,
): { id: string; publicKey: KeyObject; request: CertificateRequest } | undefined {
  let certificate;
  try {
    [certificate] = certificatesIn(pem);
  } catch {
    return undefined;
  }
  if (certificate === undefined || !isSignedBy([certificate], ca)) return undefined;
  const identity = identityIn(certificate.toLegacyObject(), clusterName);
  const isRenewable = certificate.subject.split("\n").includes(`O=${renewableMark}`);
  if (identity?.kind !== "certificate" || !isRenewable) return undefined;
  const { id, role, name } = identity;
  const hosts = hostsIn(certificate);
  const request = { clusterName, role, name, hosts, isRenewable };
  return { id, publicKey: certificate.publicKey, request };
}

/** Issues a certificate with a new private key, and returns both in one PEM string. */
export async function issueCertificate(
  signer: string,
  request: CertificateRequest,
): Promise<string> {
  const key = await createKey();
  return (await certifyKey(signer, createPublicKey(key), request)) + key;
}

/** Issues a certificate for a public key. */
export async function certifyKey(
  signer: string,
  publicKey: KeyObject,
  request: CertificateRequest,
): Promise<string> {
  const { clusterName, role, name = role, hosts = [], lifetimeMs = yearMs } = request;
  if (!/^[\w.-]{1,64}$/.test(name)) {
    throw new WeirError(
      "InvalidArgument",
      `Cannot issue a certificate for "${name}": expected up to 64 letters, digits, ".", "_" or "-"`,
    );
  }
  const x509 = loadX509();
  const issuer = new x509.X509Certificate(x509.PemConverter.decodeFirst(signer));
  const { serverAuth, clientAuth } = x509.ExtendedKeyUsage;
  const certificate = await x509.X509CertificateGenerator.create({
    subject: [
      ...(request.isRenewable ? [{ O: [renewableMark] }] : []),
      { OU: [role] },
      { CN: [name] },
    ],
    issuer: issuer.subjectName,
    ...validity(lifetimeMs),
    publicKey: spkiOf(publicKey),
    signingKey: await importPrivateKey(signer),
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
  return `${certificate.toString("pem")}\n`;
}

/**
 * Creates a CA in a directory, and the cluster secret unless it exists. Returns the paths written.
 * @throws WeirError `AlreadyExists`
 */
export async function initAuthority(directory: string, clusterName: string): Promise<string[]> {
  const { ca, caKey } = certsLayout(directory);
  if (existsSync(ca) || existsSync(caKey)) {
    throw new WeirError(
      "AlreadyExists",
      `Cannot create a CA: "${directory}" already has one. Hint: replace it with weir cert rotate-ca`,
    );
  }
  return [...ensureSecret(directory), ...(await addAuthority(directory, clusterName))];
}

/**
 * Creates a new CA to sign future certificates. Earlier CAs stay trusted, and their private keys
 * are not needed for this. Returns the paths written.
 * @throws WeirError `NotFound`
 */
export async function rotateAuthority(directory: string, clusterName: string): Promise<string[]> {
  readAuthorityFile(certsLayout(directory).ca);
  return await addAuthority(directory, clusterName);
}

/**
 * Completes a CA rotation by removing the old CAs from the trusted list. Returns the paths written.
 * @throws WeirError `NotFound`; `Busy` if a certificate in the directory still needs an old CA
 */
export function retireAuthorities(directory: string): string[] {
  const layout = certsLayout(directory);
  const current = certificatesIn(readSigner(directory))[0]!.toString();
  for (const role of certificateRoles) {
    const path = layout.certificate(role);
    if (!existsSync(path) || isSignedBy(certificatesAt(path), current)) continue;
    throw new WeirError(
      "Busy",
      `Cannot retire the old CA: it signed "${path}". Hint: first run weir cert issue ${role}`,
    );
  }
  replaceFile(layout.ca, current);
  return [layout.ca];
}

/**
 * Writes the files that a process of the requested role needs to `out`, and returns their paths.
 * @throws WeirError `NotFound` without a CA; `AlreadyExists` if `out` has a different secret
 */
export async function issueFiles(
  { caDir, out }: { readonly caDir: string; readonly out: string },
  request: CertificateRequest,
): Promise<string[]> {
  const [from, to] = [certsLayout(caDir), certsLayout(out)];
  const files = new Map([
    [to.ca, readAuthorityFile(from.ca)],
    [to.certificate(request.role), await issueCertificate(readSigner(caDir), request)],
  ]);
  if (request.role === "master" || request.role === "worker") {
    const secret = readAuthorityFile(from.secret);
    // Never overwrite a different secret. It may be the last copy of the key that decrypts another
    // cluster's UFS credentials.
    if (
      existsSync(to.secret) &&
      !keepsNewestSecret({ before: readTextFile(to.secret), after: secret })
    ) {
      throw new WeirError(
        "AlreadyExists",
        `Cannot overwrite "${to.secret}": it is another cluster's secret, or has missed a rotation. Hint: choose another --out`,
      );
    }
    files.set(to.secret, secret);
  }
  if (existsSync(from.revoked)) files.set(to.revoked, readAuthorityFile(from.revoked));
  // Record the id, so that the certificate can be revoked after its file is lost or replaced.
  const issued = certificatesIn(files.get(to.certificate(request.role))!)[0]!;
  const { role, name = role } = request;
  const line = [certificateId(issued), role, name, new Date(issued.validTo).toISOString()];
  try {
    appendFileSync(from.issued, `${line.join(" ")}\n`, { mode: 0o600 });
  } catch {
    process.emitWarning(`Cannot add to "${from.issued}": ${line.join(" ")}`);
  }
  mkdirSync(out, { recursive: true, mode: 0o700 });
  for (const [path, text] of files) replaceFile(path, text);
  return [...files.keys()];
}

/**
 * Maintains a certificate directory that serves every role. Creates missing files, and replaces
 * certificates that are unusable or expire within half a year, or are not valid for their role's
 * `hosts`. Returns whether it issued any.
 */
export async function ensureCredentials(
  certsDir: string,
  clusterName: string,
  hosts: Partial<Record<CertificateRole, readonly string[]>> = {},
): Promise<boolean> {
  const layout = certsLayout(certsDir);
  const lasts = (path: string, durationMs: number) =>
    certificatesAt(path).some((each) => remainingMs(each) > durationMs);
  const hostsOf = (role: CertificateRole) => hosts[role] ?? [];
  const names = (role: CertificateRole, host: string) =>
    isValidFor(certificatesAt(layout.certificate(role))[0]!, host);
  ensureSecret(certsDir);
  const due = certificateRoles.filter(
    (role) =>
      credentialsError({ certsDir }, clusterName, role) !== undefined ||
      !lasts(layout.certificate(role), yearMs / 2) ||
      !hostsOf(role).every((host) => names(role, host)),
  );
  if (due.length === 0) return false;
  if (!existsSync(layout.ca) || !lasts(layout.caKey, yearMs)) {
    await addAuthority(certsDir, clusterName);
  }
  const signer = readSigner(certsDir);
  for (const role of due) {
    const request = { clusterName, role, hosts: hostsOf(role) };
    replaceFile(layout.certificate(role), await issueCertificate(signer, request));
  }
  return true;
}

function ensureSecret(directory: string): string[] {
  const { secret } = certsLayout(directory);
  if (existsSync(secret)) return [];
  mkdirSync(directory, { recursive: true, mode: 0o700 });
  replaceFile(secret, `${randomBytes(32).toString("hex")}\n`);
  return [secret];
}

async function addAuthority(directory: string, clusterName: string): Promise<string[]> {
  const { ca, caKey } = certsLayout(directory);
  const { certificate, signer } = await createAuthority(clusterName);
  // Add the new CA to the trusted list before installing its key, so that a crash between the two
  // writes cannot leave a signing key whose certificates are not trusted.
  replaceFile(ca, certificatesAt(ca).join("") + certificate);
  replaceFile(caKey, signer);
  return [ca, caKey];
}

function certificatesAt(path: string) {
  return existsSync(path) ? certificatesIn(readTextFile(path)) : [];
}

/** Returns whether a PEM text has a certificate and its key, of the type that Weir signs with. */
export function canSign(signer: string): boolean {
  try {
    const key = createPrivateKey(signer);
    const isPair = certificatesIn(signer)[0]?.checkPrivateKey(key) === true;
    return isPair && key.asymmetricKeyDetails?.namedCurve === "prime256v1";
  } catch {
    return false;
  }
}

function readSigner(directory: string): string {
  const { caKey } = certsLayout(directory);
  const signer = readAuthorityFile(caKey);
  if (canSign(signer)) return signer;
  throw new WeirError(
    "InvalidArgument",
    `Cannot sign with "${caKey}": weir cert init did not create it. Hint: use that CA's own tools`,
  );
}

function readAuthorityFile(path: string): string {
  if (existsSync(path)) return readTextFile(path);
  throw new WeirError(
    "NotFound",
    `Cannot find "${path}". Hint: pass the CA's directory as --dir, or run weir cert init`,
  );
}

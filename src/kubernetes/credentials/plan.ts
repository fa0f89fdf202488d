/**
 * Decides the content of a Helm release's Secrets. Each Secret has the layout of a certificate
 * directory (`certsLayout`), so pods mount it as `security.certsDir`.
 *
 * Invariants
 * 1. The CA is never replaced, and the newest cluster secret is never dropped. It decrypts the UFS
 *    credentials in the journal and in backups. Earlier secrets stay in the masters' Secret.
 * 2. A plan is empty once the previous plan is stored, until a certificate is due.
 */
import { randomBytes } from "node:crypto";
import { isIP } from "node:net";
import {
  keepsNewestSecret,
  parseClusterSecrets,
  secretLines,
} from "../../lib/config/cluster-secret.ts";
import { WeirError } from "../../lib/errors.ts";
import { canSign, createAuthority, issueCertificate } from "../../security/tls/authority.ts";
import {
  certificateError,
  certificatesIn,
  isSignedBy,
  remainingMs,
} from "../../security/tls/certificates.ts";
import { type CertificateRole, certificateRoles } from "../../security/principal.ts";

/** The keys and values of one Secret. */
export type Files = Readonly<Record<string, string>>;

/** A worker's NATS server uses the worker's certificate. */
const issuedRoles = certificateRoles.filter((role) => role !== "nats");

/** The Secrets besides the CA's, by the suffix of their names. */
export const secretRoles = [...issuedRoles, "metrics"] as const;
export type SecretRole = (typeof secretRoles)[number];
export type RoleSecrets = ReadonlyMap<SecretRole, Files>;

export interface CredentialSettings {
  readonly clusterName: string;
  /** The name of the CA's Secret, for error messages. */
  readonly caSecret: string;
  readonly lifetimeMs: number;
  /** Names and addresses that a role's certificate must have. */
  readonly hosts: Partial<Record<CertificateRole, readonly string[]>>;
}

const randomText = () => randomBytes(32).toString("hex");

/**
 * Creates the CA and the cluster secret of a new cluster.
 * @throws WeirError `NotFound` if `existing` shows that the cluster already had them
 */
export async function newAuthority(
  { clusterName, caSecret }: CredentialSettings,
  existing: RoleSecrets,
): Promise<Files> {
  if (issuedRoles.some((role) => existing.has(role))) {
    throw new WeirError(
      "NotFound",
      `Cannot find the CA in the Secret "${caSecret}", but certificates have been issued. ` +
        "Hint: restore it; see docs/operations/kubernetes.md#credentials",
    );
  }
  const { certificate, signer } = await createAuthority(clusterName);
  return { "ca.crt": certificate, "ca.key": signer, secret: `${randomText()}\n` };
}

/**
 * Returns the new content of each Secret that is missing or out of date.
 * @throws WeirError `ConfigInvalid` if `authority` is unusable or belongs to another cluster
 */
export async function planSecrets(
  settings: CredentialSettings,
  authority: Files,
  existing: RoleSecrets,
): Promise<RoleSecrets> {
  const { clusterName, lifetimeMs, hosts } = settings;
  const { "ca.crt": ca = "", "ca.key": signer = "", secret = "", revoked } = authority;
  const operation = `Cannot use the Secret "${settings.caSecret}"`;
  const problem = authorityProblem({ ca, signer, secret }, existing);
  if (problem !== undefined) throw new WeirError("ConfigInvalid", `${operation}: ${problem}`);
  parseClusterSecrets(secret, `${operation}, key "secret"`);
  const changes = new Map<SecretRole, Files>();
  for (const role of issuedRoles) {
    const old = existing.get(role) ?? {};
    const pem = old[`${role}.pem`] ?? "";
    const files = {
      "ca.crt": ca,
      [`${role}.pem`]: isCurrent({ pem, signer }, role, settings)
        ? pem
        : await issueCertificate(signer, { clusterName, role, hosts: hosts[role], lifetimeMs }),
      ...(role === "master" || role === "worker" ? { secret } : {}),
      ...(role === "master" ? retiredSecrets(old, authority) : {}),
      ...(revoked === undefined ? {} : { revoked }),
    };
    if (Object.entries(files).some(([key, text]) => old[key] !== text)) changes.set(role, files);
  }
  if (!existing.has("metrics")) changes.set("metrics", { token: randomText() });
  return changes;
}

/** Returns the file with all secrets but the newest, which older backups need, if there are any. */
function retiredSecrets(old: Files, authority: Files): Files {
  const texts = [old, authority].flatMap((files) => [files["secret.retired"], files["secret"]]);
  const lines = secretLines(texts.join("\n"));
  const retired = [...new Set(lines)].filter((each) => each !== lines.at(-1));
  return retired.length === 0 ? {} : { "secret.retired": `${retired.join("\n")}\n` };
}

function authorityProblem(
  { ca, signer, secret }: Record<"ca" | "signer" | "secret", string>,
  existing: RoleSecrets,
): string | undefined {
  if (!canSign(signer) || !isSignedBy(certificatesIn(signer), ca)) {
    return "expected ca.crt, ca.key and secret as weir cert init writes them";
  }
  if (remainingMs(certificatesIn(signer)[0]!) < 0) return "its CA has expired. Hint: rotate the CA";
  for (const [role, files] of existing) {
    if (!keepsNewestSecret({ before: files["secret"] ?? secret, after: secret })) {
      return `its cluster secret differs from the ${role}s'. Hint: copy the key "secret" from their Secret`;
    }
  }
  return undefined;
}

/** Returns whether the current CA signed a certificate, and half of its lifetime remains. */
function isCurrent(
  { pem, signer }: Record<"pem" | "signer", string>,
  role: CertificateRole,
  { clusterName, lifetimeMs, hosts }: CredentialSettings,
): boolean {
  try {
    const error = certificateError({ ca: signer, cert: pem, key: pem }, clusterName, role);
    if (error !== undefined) return false;
    const own = certificatesIn(pem)[0]!;
    const covers = (host: string) =>
      (isIP(host) === 0 ? own.checkHost(host) : own.checkIP(host)) !== undefined;
    return remainingMs(own) > lifetimeMs / 2 && (hosts[role] ?? []).every(covers);
  } catch {
    // Replace a malformed certificate like a missing one.
    return false;
  }
}

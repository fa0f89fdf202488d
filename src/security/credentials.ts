/**
 * The credentials of this process: the CAs that it trusts, and its certificate or token. The files
 * are read again for each new connection, so replacing them needs no restart.
 */
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { createSecureContext, type SecureContext, type SecureContextOptions } from "node:tls";
import { decodeJwt } from "jose/jwt/decode";
import type { Config } from "../lib/config/config.ts";
import { toWeirError, WeirError } from "../lib/errors.ts";
import type { CertificateRole, TokenPrincipal } from "./principal.ts";
import { type ClusterSecret, readClusterSecret } from "../lib/config/cluster-secret.ts";

/** Returns the paths of the files in a certificate directory (`security.certsDir`). */
export function certsLayout(directory: string) {
  return {
    ca: join(directory, "ca.crt"),
    caKey: join(directory, "ca.key"),
    secret: join(directory, "secret"),
    /** One file holds a certificate and its key, so that they are replaced atomically. */
    certificate: (role: CertificateRole) => join(directory, `${role}.pem`),
  };
}

type Settings = Pick<Config, "clusterName" | "security">;

/**
 * Loads the credentials for a process of the given role. Clients (`admin` and `mount`) use a token
 * instead of a certificate if one is configured. Returns undefined with `security.insecure`.
 * @throws WeirError `Unauthenticated` if a file is missing or unusable
 */
export function loadCredentials(config: Settings, role: CertificateRole): Credentials | undefined {
  return config.security.insecure ? undefined : new Credentials(config, role);
}

/**
 * Loads the secret of masters and workers. It is optional with `security.insecure`, where it only
 * encrypts UFS credentials.
 * @throws WeirError `ConfigInvalid`
 */
export function loadSecret({ security }: Settings): ClusterSecret | undefined {
  const { secretFile, certsDir, insecure } = security;
  const path = secretFile ?? certsLayout(certsDir).secret;
  return insecure && secretFile === undefined && !existsSync(path)
    ? undefined
    : readClusterSecret(path);
}

interface TlsSettings {
  readonly options: SecureContextOptions;
  readonly context: SecureContext;
}

export class Credentials {
  readonly clusterName: string;
  /** The role of the certificate, or undefined if this process uses a token. */
  readonly role: CertificateRole | undefined;
  /** The user that the token claims to belong to. Only servers verify the claim. */
  readonly user: TokenUser | undefined;
  readonly #security: Config["security"];
  #tls: TlsSettings;

  constructor({ clusterName, security }: Settings, role: CertificateRole) {
    const hasToken = (security.token ?? security.tokenFile) !== undefined;
    this.clusterName = clusterName;
    this.role = hasToken && (role === "admin" || role === "mount") ? undefined : role;
    this.#security = security;
    this.#tls = this.#load(undefined);
    this.user = claimedUser(this.token());
  }

  /** Returns the user's token, or undefined if this process uses a certificate. */
  token(): string | undefined {
    if (this.role !== undefined) return undefined;
    return (this.#security.token ?? read(this.#security.tokenFile!)).trim();
  }

  /** Returns the current TLS settings. The object is the same until a file changes. */
  tls(): TlsSettings {
    try {
      this.#tls = this.#load(this.#tls);
    } catch {
      // A file may be in the middle of being replaced. Keep the last usable settings.
    }
    return this.#tls;
  }

  #load(known: TlsSettings | undefined): TlsSettings {
    const { certsDir, caFile, certFile, keyFile } = this.#security;
    const layout = certsLayout(certsDir);
    const ca = read(caFile ?? layout.ca);
    const cert = this.role && read(certFile ?? layout.certificate(this.role));
    const key = cert && (keyFile === undefined ? cert : read(keyFile));
    if (known?.options.ca === ca && known.options.cert === cert) return known;
    const options: SecureContextOptions = { ca, cert, key, minVersion: "TLSv1.3" };
    return { options, context: createSecureContext(options) };
  }
}

export type TokenUser = Pick<TokenPrincipal, "name" | "role" | "uid" | "gid" | "groups">;

function claimedUser(token: string | undefined): TokenUser | undefined {
  if (token === undefined) return undefined;
  try {
    const { sub = "", role, uid, gid, groups } = decodeJwt<TokenUser>(token);
    return [uid, gid, ...groups].every(Number.isInteger)
      ? { name: sub, role, uid, gid, groups }
      : undefined;
  } catch {
    // The first call fails with the master's explanation.
    return undefined;
  }
}

function read(path: string): string {
  try {
    return readFileSync(path, "utf8");
  } catch (cause) {
    throw new WeirError(
      "Unauthenticated",
      `${toWeirError(cause, `Cannot read the credential "${path}"`).message}. ` +
        "Hint: set WEIR_TOKEN (see weir token create) or security.certsDir (see weir cert issue)",
      { cause },
    );
  }
}

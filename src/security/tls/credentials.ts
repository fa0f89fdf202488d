/**
 * The credentials of this process: the CAs that it trusts, and its certificate or token. The files
 * are read again for each new connection, so replacing them needs no restart.
 */
import { hkdfSync } from "node:crypto";
import { accessSync, constants, existsSync, statSync } from "node:fs";
import { dirname, join } from "node:path";
import { createSecureContext, type SecureContext, type SecureContextOptions } from "node:tls";
import { isDeepStrictEqual } from "node:util";
import { decodeJwt } from "jose/jwt/decode";
import { type Access, accessIn } from "../../lib/config/access.ts";
import type { Config } from "../../lib/config/config.ts";
import { WeirError } from "../../lib/errors.ts";
import { isPrivate } from "../../lib/os/private-files.ts";
import { loginFile } from "../login-file.ts";
import type { CertificateRole, TokenPrincipal } from "../principal.ts";
import { sharedFilesPath } from "../joining/shared-files.ts";
import { certificateError, certificatesIn, certificateId } from "./certificates.ts";
import { type ClusterSecret, readClusterSecrets } from "../../lib/config/cluster-secret.ts";
import { readTextFile } from "../../lib/user-text.ts";
import { readRevokedFile, type Revocations, sharedRevocations } from "../revocations.ts";

/** Returns the paths of the files in a certificate directory (`security.certsDir`). */
export function certsLayout(directory: string) {
  return {
    ca: join(directory, "ca.crt"),
    caKey: join(directory, "ca.key"),
    secret: join(directory, "secret"),
    /** The CA's record of the certificates that it has issued. */
    issued: join(directory, "issued"),
    /** An optional list of revoked certificates, which applies before a master is reached. */
    revoked: join(directory, "revoked"),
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
 * Loads the secrets of masters and workers. They are optional with `security.insecure`, where they
 * only encrypt UFS credentials.
 * @throws WeirError `ConfigInvalid`
 */
export function loadSecrets({ security }: Settings): ClusterSecret[] {
  const { path } = secretPaths(security);
  const isOptional = security.insecure && security.secretFile === undefined;
  return isOptional && !existsSync(path) ? [] : readClusterSecrets(path);
}

/** Returns the paths of the secret file, and of the retired secrets that older backups need. */
export function secretPaths({ secretFile, certsDir }: Config["security"]) {
  const path = secretFile ?? certsLayout(certsDir).secret;
  return { path, retired: `${path}.retired` };
}

/** Returns a value that shows whether two processes have the same secret, without revealing it. */
export function secretFingerprint(secret: ClusterSecret | undefined): string {
  if (secret === undefined) return "none";
  return Buffer.from(hkdfSync("sha256", secret, "", "weir secret fingerprint", 16)).toString("hex");
}

type Files = Pick<Config["security"], "certsDir" | "caFile" | "certFile" | "keyFile">;

interface TlsSettings {
  readonly options: SecureContextOptions & { ca: string; cert: string | undefined };
  readonly context: SecureContext;
}

/** Returns the file in which `weir login` keeps this cluster's token. */
export function loginFileOf({ clusterName, security }: Settings): string {
  return loginFile(clusterName, security.caFile ?? certsLayout(security.certsDir).ca);
}

/**
 * Returns a client's token file: the configured one, or that of `weir login`. A certificate comes
 * before a login, so that signing in does not change the identity of an admin's tools and mounts.
 */
export function tokenFileOf(config: Settings, role: "admin" | "mount"): string | undefined {
  const { tokenFile, certFile, certsDir } = config.security;
  if (tokenFile !== undefined || certFile !== undefined) return tokenFile;
  if (ifReadable(() => certsLayout(certsDir).certificate(role))) return undefined;
  return ifReadable(() => loginFileOf(config));
}

function ifReadable(path: () => string): string | undefined {
  try {
    accessSync(path(), constants.R_OK);
    return path();
  } catch {
    return undefined;
  }
}

export class Credentials {
  readonly clusterName: string;
  /** The role of the certificate, or undefined if this process uses a token. */
  readonly role: CertificateRole | undefined;
  /** Every version of the CA file that this process has used for a connection. */
  readonly caHistory = new Set<string>();
  readonly revocations: Revocations;
  /** The source of the token, if that can be replaced while this process runs. */
  readonly tokenFile: string | undefined;
  readonly #fixedToken: string | undefined;
  readonly #security: Config["security"];
  #user: TokenUser | undefined;
  #tls: TlsSettings;
  #lastWarning: string | undefined;

  /** An `anonymous` client verifies servers, and can call only their public methods. */
  constructor({ clusterName, security }: Settings, role: CertificateRole | "anonymous") {
    if (role === "admin" || role === "mount") {
      this.#fixedToken = security.token;
      if (security.token === undefined)
        this.tokenFile = tokenFileOf({ clusterName, security }, role);
    }
    const hasToken = (this.#fixedToken ?? this.tokenFile) !== undefined;
    this.clusterName = clusterName;
    this.role = hasToken || role === "anonymous" ? undefined : role;
    this.#security = security;
    this.#tls = loadTls(security, clusterName, this.role);
    this.revocations = sharedRevocations({ clusterName, ca: this.#tls.options.ca });
    this.revocations.add(readTrust(security).revoked);
    this.#user = claimedUser(this.token());
  }

  /**
   * The token's user: the one that a master has last reported, or else the one that the token claims.
   * The object is the same until the user changes.
   */
  get user(): TokenUser | undefined {
    return this.#user;
  }

  /**
   * Records the user that a master sees, and returns whether it has changed. Single sign-on changes
   * groups without a new token, and a token file can be replaced by anybody's token.
   */
  updateUser({ name, role, uid, gid, groups }: TokenUser): boolean {
    const user = { name, role, uid, gid, groups };
    if (isDeepStrictEqual(user, this.#user)) return false;
    this.#user = user;
    return true;
  }

  /** The id of the current certificate, or undefined if this process uses a token. */
  get certificateId(): string | undefined {
    const { cert } = this.tls().options;
    return cert && certificateId(certificatesIn(cert)[0]!);
  }

  /** Returns the user's token, or undefined if this process uses a certificate. */
  token(): string | undefined {
    if (this.tokenFile === undefined) return this.#fixedToken?.trim();
    const token = readPart(this.tokenFile, "token").trim();
    if (!/^[!#-&(-~]+$/.test(token)) {
      const reason =
        token === "" ? "it has no token" : "expected one token, without quotes or comments";
      throw new WeirError("Unauthenticated", `Cannot use "${this.tokenFile}": ${reason}`);
    }
    // A login as someone else must not take over running mounts, or end their sessions.
    const name = this.#security.tokenFile === undefined ? this.user?.name : undefined;
    if (name === undefined || name === claimedUser(token)?.name) return token;
    const reason = `"${name}" is no longer signed in. Hint: run weir login as that user`;
    throw new WeirError("Unauthenticated", `Cannot authenticate: ${reason}`);
  }

  get settings(): Settings {
    return { clusterName: this.clusterName, security: this.#security };
  }

  anonymous(): Credentials {
    return new Credentials(this.settings, "anonymous");
  }

  /** Returns the current TLS settings. The object is the same until a file changes. */
  tls(): TlsSettings {
    try {
      this.#tls = loadTls(this.#security, this.clusterName, this.role, this.#tls);
      this.#lastWarning = undefined;
    } catch (error) {
      // If the files were replaced by unusable ones, warn and keep the previous settings, so that
      // the running process continues to work.
      const warning = `Keeping the previous certificate. ${(error as Error).message}`;
      if (warning !== this.#lastWarning) process.emitWarning(warning);
      this.#lastWarning = warning;
    }
    this.caHistory.add(this.#tls.options.ca);
    return this.#tls;
  }
}

/** Returns why a process of the role could not start with these files, or undefined. */
export function credentialsError(
  files: Files,
  clusterName: string,
  role: CertificateRole,
): string | undefined {
  try {
    loadTls(files, clusterName, role);
    return undefined;
  } catch (error) {
    return (error as Error).message;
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
    // Ignore a malformed token here. The master rejects it on the first call and explains why.
    return undefined;
  }
}

/** Reads and checks the files. Returns `known` if they have not changed. */
function loadTls(
  files: Files,
  clusterName: string,
  role: CertificateRole | undefined,
  known?: TlsSettings,
): TlsSettings {
  const layout = certsLayout(files.certsDir);
  const { caFile = layout.ca, keyFile } = files;
  const certFile = role && (files.certFile ?? layout.certificate(role));
  const ca = readPart(caFile, "ca");
  const cert = certFile && read(certFile);
  if (known?.options.ca === ca && known.options.cert === cert) return known;
  const key = cert && (keyFile === undefined ? cert : read(keyFile));
  // Reject a CA file without certificates, because Node treats an empty `ca` option as a request to
  // trust the public CAs.
  check(caFile, () =>
    certificatesIn(ca).length > 0
      ? undefined
      : "it holds no PEM certificate. Hint: copy ca.crt from the cluster's CA",
  );
  if (role !== undefined) {
    check(certFile!, () => certificateError({ ca, cert: cert!, key: key! }, clusterName, role));
    check(keyFile ?? certFile!, (path) =>
      isPrivate(statSync(path))
        ? undefined
        : `other users can access its private key. Hint: chmod 600 "${path}"`,
    );
  }
  const options = { ca, cert, key, minVersion: "TLSv1.3" } as const;
  return { options, context: createSecureContext(options) };
}

function check(path: string, findError: (path: string) => string | undefined): void {
  let reason: string | undefined;
  try {
    reason = findError(path);
  } catch (error) {
    reason = `${(error as Error).message}. Hint: use intact PEM files, and a key without a passphrase`;
  }
  if (reason === undefined) return;
  throw new WeirError("Unauthenticated", `Cannot use "${path}": ${reason}`);
}

/** Returns a file's text, or the given part if it is a user's configuration file. */
function readPart(path: string, part: "ca" | "token"): string {
  const text = read(path);
  const access = accessIn({ path, text });
  return access === undefined ? text : (access[part] ?? "");
}

/** Returns the trusted CAs, and the revocations that apply before a master is reached. */
export function readTrust(files: Files): Pick<Access, "ca" | "revoked"> {
  const layout = certsLayout(files.certsDir);
  const { caFile: path = layout.ca } = files;
  const text = read(path);
  const { ca, revoked } = accessIn({ path, text }) ?? { ca: text, revoked: [] };
  return { ca, revoked: [...revoked, ...readRevokedFile(layout.revoked)] };
}

function read(path: string): string {
  try {
    return readTextFile(path, `Cannot read the credential "${path}"`);
  } catch (cause) {
    const { code, message } = cause as WeirError;
    if (code === "InvalidArgument") throw new WeirError("Unauthenticated", message, { cause });
    const directory = dirname(path);
    const isAdminOfHost =
      path === certsLayout(directory).certificate("admin") &&
      existsSync(sharedFilesPath(directory));
    const hint = isAdminOfHost
      ? "run this on a master's host, as the user who joined it, or set WEIR_TOKEN (see weir token create)"
      : "set WEIR_TOKEN (see weir token create) or security.certsDir (see weir cert issue)";
    throw new WeirError("Unauthenticated", `${message}. Hint: ${hint}, or run weir login`, {
      cause,
    });
  }
}

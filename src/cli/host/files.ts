/**
 * Writes a joined host's credentials and configuration. Each file is replaced atomically, and
 * running processes use a new credential for their next connection.
 */
import { createPrivateKey } from "node:crypto";
import { chmodSync, existsSync, mkdirSync, readFileSync, rmSync, statSync } from "node:fs";
import { join } from "node:path";
import { secretLines } from "../../lib/config/cluster-secret.ts";
import { type Config, loadConfig, type MasterAddress } from "../../lib/config/config.ts";
import { WeirError } from "../../lib/errors.ts";
import { makePrivateDirectory, replaceFile } from "../../lib/os/private-files.ts";
import type { HostRole } from "../../security/joining/join-token.ts";
import { knownMastersPath, readKnownMasters } from "../../security/joining/known-masters.ts";
import {
  readSharedFiles,
  type SharedFiles,
  sharedFilesPath,
  supersedes,
} from "../../security/joining/shared-files.ts";
import { readRevokedFile } from "../../security/revocations.ts";
import { createKey } from "../../security/tls/authority.ts";
import { certsLayout } from "../../security/tls/credentials.ts";
import { type HostLayout, requireRecord } from "./layout.ts";
import { generateConfig, readLocalSettings } from "./settings.ts";

export class HostFiles {
  readonly layout: HostLayout;
  readonly #certs: ReturnType<typeof certsLayout>;

  constructor(layout: HostLayout) {
    this.layout = layout;
    this.#certs = certsLayout(layout.certs);
  }

  /** @throws WeirError `PermissionDenied` if another user owns one */
  makeDirectories(): void {
    const { home, certs, run, logs } = this.layout;
    for (const each of [home, certs]) {
      if (mkdirSync(each, { recursive: true }) !== undefined) chmodSync(each, 0o755);
    }
    for (const each of [run, logs]) makePrivateDirectory(each);
  }

  /** The host's configuration, without overrides from the environment. */
  get config(): Config {
    const path = this.layout.config;
    return loadConfig({ file: { path, text: readFileSync(path, "utf8") } });
  }

  /** @throws WeirError `NotFound` */
  get shared(): SharedFiles {
    const files = readSharedFiles(this.layout.certs);
    if (files !== undefined) return files;
    const path = sharedFilesPath(this.layout.certs);
    throw new WeirError("NotFound", `Cannot find "${path}". Hint: run weir join with a new token`);
  }

  /** Returns the file of a role: its key, after its certificate if it has one yet. */
  pemOf(role: HostRole): string | undefined {
    const path = this.#certs.certificate(role);
    return existsSync(path) ? readFileSync(path, "utf8") : undefined;
  }

  /**
   * Returns the private key of a role, and creates it if needed. It is saved before its first use,
   * so that an interrupted join can prove that the name is its own.
   */
  async keyOf(role: HostRole, { isNew = false } = {}): Promise<string> {
    const pem = isNew ? undefined : this.pemOf(role);
    if (pem?.includes("PRIVATE KEY")) {
      return createPrivateKey(pem).export({ type: "pkcs8", format: "pem" });
    }
    const key = await createKey();
    this.#writePem(role, key);
    return key;
  }

  /** Deletes the key of a role that the cluster has refused. */
  removeKey(role: HostRole): void {
    rmSync(this.#certs.certificate(role), { force: true });
  }

  async saveCertificate(role: HostRole, certificate: string): Promise<void> {
    this.#writePem(role, certificate + (await this.keyOf(role)));
  }

  /** Installs shared files unless this host has newer ones. Returns whether it did. */
  saveShared(files: SharedFiles): boolean {
    if (!supersedes(files, readSharedFiles(this.layout.certs))) return false;
    const { secret: secretPath } = this.#certs;
    const { secret, signer, retiredSecrets = "" } = files;
    if (signer !== undefined) {
      // Earlier backups need the secrets that this revision drops.
      const retiredPath = `${secretPath}.retired`;
      const old = [retiredSecrets, textOf(retiredPath), textOf(secretPath)].flatMap(secretLines);
      const retired = new Set(old.filter((each) => each && each !== secretLines(secret!).at(-1)));
      if (retired.size > 0) write(retiredPath, `${[...retired].join("\n")}\n`, this.#serverMode);
    }
    write(this.#certs.ca, files.ca, 0o644);
    if (secret !== undefined) write(secretPath, secret, this.#serverMode);
    if (signer !== undefined) write(this.#certs.caKey, signer, 0o600);
    // Last, so that the revision is fetched again after a crash.
    write(sharedFilesPath(this.layout.certs), JSON.stringify(files), this.#serverMode);
    return true;
  }

  saveMasters(masters: readonly MasterAddress[]): void {
    const plain = masters.map(({ name, host, rpcPort, raftPort }) => ({
      name,
      host,
      rpcPort,
      raftPort,
    }));
    write(knownMastersPath(this.layout.certs), `${JSON.stringify(plain)}\n`, 0o644);
  }

  /** Adds to the revoked certificates. None is dropped, as a restored backup may have lost some. */
  saveRevoked(ids: readonly string[]): void {
    const all = new Set([...readRevokedFile(this.#certs.revoked), ...ids]);
    if (all.size > 0) write(this.#certs.revoked, `${[...all].join("\n")}\n`, 0o644);
  }

  /** Generates weir.yaml. Returns whether it has changed. @throws WeirError `ConfigInvalid` */
  saveConfig(): boolean {
    const { layout } = this;
    const record = requireRecord(layout);
    const { text } = generateConfig(layout, {
      record,
      settings: this.shared.settings,
      local: readLocalSettings(layout),
      masters: readKnownMasters(layout.certs),
    });
    // Only a master's settings can hold secrets.
    return write(layout.config, text, record.roles.includes("master") ? this.#serverMode : 0o644);
  }

  /** The files that the servers read, besides public ones. */
  get serverFiles(): string[] {
    const { secret, certificate } = this.#certs;
    const pems = (["master", "worker", "gateway"] as const).map(certificate);
    const { config, certs } = this.layout;
    const all = [...pems, secret, join(certs, "secret.retired"), sharedFilesPath(certs), config];
    return all.filter((each) => existsSync(each));
  }

  /** Under systemd, root owns the files, and the servers' group inherits them from the directory. */
  get #serverMode(): number {
    return this.layout.isSystem && statSync(this.layout.certs).mode & 0o2000 ? 0o640 : 0o600;
  }

  #writePem(role: HostRole, text: string): void {
    const mode = role === "admin" || role === "mount" ? 0o600 : this.#serverMode;
    write(this.#certs.certificate(role), text, mode);
  }
}

const textOf = (path: string) => (existsSync(path) ? readFileSync(path, "utf8") : "");

function write(path: string, text: string, mode: number): boolean {
  if (textOf(path) === text) return false;
  replaceFile(path, text, mode);
  return true;
}

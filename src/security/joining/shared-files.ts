/**
 * The credentials and settings that the hosts of a joined cluster share. Each host keeps its part
 * in one file, and masters serve the others from theirs.
 *
 * They are not in the replicated state. A backup would then hold the signing key, and restoring an
 * old one would bring back a CA and a secret that the hosts have retired.
 *
 * Invariants
 * 1. A host replaces its copy only with a higher revision, or with a larger part.
 * 2. `partFor` is the only way in which the files leave a master.
 */
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { parseDocument } from "yaml";
import { certificateId, certificatesIn } from "../tls/certificates.ts";
import type { CertificateRole } from "../principal.ts";

export interface SharedFiles {
  /** Increases with each change. It follows the clock, so that two masters never choose the same. */
  readonly revision: number;
  /** The trusted CAs, as in `ca.crt`. */
  readonly ca: string;
  /** The `certificateId` of the CA that signs. */
  readonly issuerId: string;
  /** The settings of all hosts, as YAML. */
  readonly settings: string;
  /** The text of the file `secret`. Only for masters and workers. */
  readonly secret?: string | undefined;
  /** The signing CA's certificate and key, as in `ca.key`. This and the rest are only for masters. */
  readonly signer?: string | undefined;
  /** During a rotation, the CA that takes over once every host trusts it. */
  readonly nextSigner?: string | undefined;
  /** The text of the file `secret.retired`. */
  readonly retiredSecrets?: string | undefined;
}

/** Settings that may hold secrets, and that only masters use. */
const masterSettings = [
  ["master", "rootOptions"],
  ["master", "openLineage"],
  ["security", "oidc"],
] as const;

export const sharedFilesPath = (certsDir: string) => join(certsDir, "shared.json");

/** Returns undefined unless the directory is that of a joined host. */
export function readSharedFiles(certsDir: string): SharedFiles | undefined {
  const path = sharedFilesPath(certsDir);
  return existsSync(path) ? (JSON.parse(readFileSync(path, "utf8")) as SharedFiles) : undefined;
}

export function issuerIdOf(signer: string): string {
  return certificateId(certificatesIn(signer)[0]!);
}

/** Returns the part that a holder of these roles may see. */
export function partFor(files: SharedFiles, roles: readonly CertificateRole[]): SharedFiles {
  if (roles.includes("master")) return files;
  const settings = parseDocument(files.settings);
  for (const path of masterSettings) if (settings.hasIn(path)) settings.deleteIn(path);
  const { revision, ca, issuerId } = files;
  const secret = roles.includes("worker") ? files.secret : undefined;
  return { revision, ca, issuerId, settings: settings.toString(), secret };
}

/** Returns whether `received` should replace a host's copy (invariant 1). */
export function supersedes(received: SharedFiles, own: SharedFiles | undefined): boolean {
  if (own === undefined) return true;
  const sizeOf = ({ secret, signer }: SharedFiles) => [secret, signer].filter(Boolean).length;
  const growth = sizeOf(received) - sizeOf(own);
  return growth > 0 || (growth === 0 && received.revision > own.revision);
}

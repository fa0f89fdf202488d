/**
 * The trust file of a tier directory, which names the cluster that the tier belongs to.
 *
 * A privileged mount can open the tiers of every container on its machine, but an untrusted tenant
 * may choose its servers and CAs. A forged master could then direct it to any block file of a real
 * worker. The mount therefore uses a tier only if the tier's worker trusts every CA that the mount
 * has ever trusted, which means that all of the mount's servers were genuine.
 */
import { temporaryPrefix } from "../lib/reserved-names.ts";
import type { Credentials } from "./tls/credentials.ts";

/**
 * The name is reserved, so users cannot create it through Weir. Otherwise they could make a
 * directory of a local UFS, which is in the worker's container too, look like a tier.
 */
export const trustFileName = `${temporaryPrefix}trust`;

export type TrustHistory = Pick<Credentials, "clusterName" | "caHistory">;

const certificatePattern = /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g;

/** Returns the content of a trust file: the cluster's name on one line, then its CAs as PEM. */
export function trustFileText(credentials: Credentials): string {
  return `${credentials.clusterName}\n${credentials.tls().options.ca}`;
}

/** Returns whether a client may use the tier whose trust file contains `text`. */
export function isTrustedBy(text: string, { clusterName, caHistory }: TrustHistory): boolean {
  if (!text.startsWith(`${clusterName}\n`)) return false;
  const known = new Set(text.match(certificatePattern));
  // Remove the known certificates and check that no PEM block is left. Comparing parsed
  // certificates would miss blocks with other PEM labels, which OpenSSL also accepts.
  const unknownIn = (ca: string) =>
    ca.replace(certificatePattern, (block) => (known.has(block) ? "" : block));
  return [...caHistory].every((ca) => !unknownIn(ca).includes("-----"));
}

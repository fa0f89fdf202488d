/**
 * Short texts that only who has the secret of the cluster can read: AES-256-GCM under a key of their own that HKDF-SHA256
 * derives from the secret. Each is sealed for a purpose, and opens for no other.
 *
 * `weir-sealed:1:` and, in base64, the nonce (12 bytes), the tag (16) and the text.
 */
import { createCipheriv, createDecipheriv, hkdfSync, randomBytes } from "node:crypto";
import type { ClusterSecret } from "./config/cluster-secret.ts";

const prefix = "weir-sealed:1:";
const cipher = "aes-256-gcm";
const nonceBytes = 12;
const tagBytes = 16;

function keyOf(secret: ClusterSecret): Uint8Array {
  return new Uint8Array(hkdfSync("sha256", secret, "", "weir sealed text 1", 32));
}

/** Differs each time: the nonce is random. */
export function sealText(secret: ClusterSecret, text: string, purpose: string): string {
  const nonce = randomBytes(nonceBytes);
  const sealing = createCipheriv(cipher, keyOf(secret), nonce, { authTagLength: tagBytes });
  sealing.setAAD(Buffer.from(purpose));
  const sealed = Buffer.concat([sealing.update(text, "utf8"), sealing.final()]);
  return prefix + Buffer.concat([nonce, sealing.getAuthTag(), sealed]).toString("base64");
}

export function isSealed(text: string): boolean {
  return text.startsWith(prefix);
}

/** Undefined for what was sealed with another secret or for another purpose, or was changed since. */
export function openText(
  secret: ClusterSecret,
  sealed: string,
  purpose: string,
): string | undefined {
  const bytes = Buffer.from(sealed.slice(prefix.length), "base64");
  if (bytes.length < nonceBytes + tagBytes) return undefined;
  const nonce = bytes.subarray(0, nonceBytes);
  const opening = createDecipheriv(cipher, keyOf(secret), nonce, { authTagLength: tagBytes });
  opening.setAAD(Buffer.from(purpose));
  opening.setAuthTag(bytes.subarray(nonceBytes, nonceBytes + tagBytes));
  const text = opening.update(bytes.subarray(nonceBytes + tagBytes));
  try {
    return Buffer.concat([text, opening.final()]).toString("utf8");
  } catch {
    return undefined;
  }
}

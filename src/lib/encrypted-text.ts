/**
 * Encrypts short strings with AES-256-GCM, using a key derived from the cluster secret with
 * HKDF-SHA256. A purpose string is authenticated as associated data.
 *
 * Format: `weir-sealed:1:`, then base64 of the nonce (12 bytes), tag (16) and ciphertext.
 */
import { createCipheriv, createDecipheriv, createHmac, hkdfSync, randomBytes } from "node:crypto";
import type { ClusterSecret } from "./config/cluster-secret.ts";

const prefix = "weir-sealed:1:";
const cipher = "aes-256-gcm";
const nonceBytes = 12;
const tagBytes = 16;

function keyOf(secret: ClusterSecret, use = "weir sealed text 1"): Uint8Array {
  return new Uint8Array(hkdfSync("sha256", secret, "", use, 32));
}

/**
 * Encrypts `text` with a random nonce. With `scope`, the nonce is a keyed hash of all arguments
 * instead, so that equal calls give equal results.
 */
export function sealText(
  secret: ClusterSecret,
  text: string,
  purpose: string,
  scope?: string,
): string {
  const nonce =
    scope === undefined
      ? randomBytes(nonceBytes)
      : createHmac("sha256", keyOf(secret, "weir sealed text nonce"))
          .update(JSON.stringify([text, purpose, scope]))
          .digest()
          .subarray(0, nonceBytes);
  const sealing = createCipheriv(cipher, keyOf(secret), nonce, { authTagLength: tagBytes });
  sealing.setAAD(Buffer.from(purpose));
  const sealed = Buffer.concat([sealing.update(text, "utf8"), sealing.final()]);
  return prefix + Buffer.concat([nonce, sealing.getAuthTag(), sealed]).toString("base64");
}

export function isSealed(text: string): boolean {
  return text.startsWith(prefix);
}

/** Decrypts a string. Returns undefined for a wrong secret or purpose, or modified data. */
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

/** Like `openText`, with the first of `secrets` that fits. */
export function openWithAny(
  secrets: readonly ClusterSecret[],
  sealed: string,
  purpose: string,
): string | undefined {
  return secrets.map((each) => openText(each, sealed, purpose)).find((text) => text !== undefined);
}

/** Encrypts a value with `current` if another known secret encrypted it. Otherwise returns it. */
export function resealText(
  { current, known }: { readonly current: ClusterSecret; readonly known: readonly ClusterSecret[] },
  value: string,
  purpose: string,
): string {
  if (!isSealed(value) || openText(current, value, purpose) !== undefined) return value;
  const text = openWithAny(known, value, purpose);
  return text === undefined ? value : sealText(current, text, purpose);
}

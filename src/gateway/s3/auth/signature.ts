/** The parts that both versions of AWS's request signatures share. */
import { timingSafeEqual } from "node:crypto";
import { S3Error } from "../errors.ts";

/** A well-formed and unexpired signature, which is not verified yet. */
export interface Signature {
  readonly accessKeyId: string;
  /** @throws S3Error `SignatureDoesNotMatch` */
  verify(secret: string): ChunkVerifier;
}

/**
 * Verifies the signature of the next chunk, or of the trailer. `sha256` is its content's, in hex.
 * @throws S3Error `SignatureDoesNotMatch`
 */
export type ChunkVerifier = (kind: "PAYLOAD" | "TRAILER", sha256: string, sent: string) => void;

export const maxLifetimeSeconds = 7 * 24 * 3600;

/**
 * Accepts a presigned URL only in the seven days before it expires, whenever it claims to have
 * been signed. @throws S3Error `AccessDenied`
 */
export function checkExpiry(expiresInMs: number): void {
  if (expiresInMs <= 0) throw deniedError("the URL has expired");
  if (expiresInMs > maxLifetimeSeconds * 1000) {
    throw deniedError("the URL expires in more than seven days. Hint: sign it for a shorter time");
  }
}

/** Compares in constant time. */
export function isSameSignature(expected: string, sent: string): boolean {
  const [left, right] = [Buffer.from(expected), Buffer.from(sent)];
  return left.length === right.length && timingSafeEqual(left, right);
}

export function mismatchError(): S3Error {
  return new S3Error(
    "SignatureDoesNotMatch",
    "Cannot authenticate: the signature is wrong. " +
      "Hint: check the secret key, and that no proxy changes the Host header or the path",
  );
}

export function deniedError(reason: string): S3Error {
  return new S3Error("AccessDenied", `Cannot authenticate: ${reason}`);
}

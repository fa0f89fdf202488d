/**
 * Challenge-response authentication of workers. The master sends a single-use nonce, and the worker
 * returns its HMAC-SHA256 under the cluster secret, so a proof cannot be replayed.
 *
 * This authenticates only the start of a connection. The network must prevent tampering.
 */
import { createHmac, randomBytes, timingSafeEqual } from "node:crypto";
import type { ClusterSecret } from "../../lib/config/cluster-secret.ts";
import { hasCode } from "../../lib/errors.ts";
import type { Handshake } from "../transport/client.ts";
import { masterApi } from "./master-api.ts";

/** Domain separation from other uses of the secret. */
const purpose = "weir worker proof 1\n";
const nonceBytes = 32;

/** Returns 256 random bits in hex. */
export function newNonce(): string {
  return randomBytes(nonceBytes).toString("hex");
}

/** Returns the HMAC of `nonce` in hex. */
export function proofOf(secret: ClusterSecret, nonce: string): string {
  return createHmac("sha256", secret).update(purpose).update(nonce).digest("hex");
}

/** Verifies a proof in constant time. */
export function isProof(secret: ClusterSecret, nonce: string, proof: string): boolean {
  const wanted = Buffer.from(proofOf(secret, nonce));
  const given = Buffer.from(proof);
  return given.length === wanted.length && timingSafeEqual(given, wanted);
}

/** Returns the handshake for a worker's connections. It sends a proof only if one is required. */
export function proveWorker(secret: ClusterSecret): Handshake {
  return async (call) => {
    let nonce: string | undefined;
    try {
      ({ nonce } = await call(masterApi.workerChallenge, {}));
    } catch (thrown) {
      if (hasCode(thrown, "NotSupported")) return;
      throw thrown;
    }
    if (nonce !== undefined) await call(masterApi.workerProof, { proof: proofOf(secret, nonce) });
  };
}

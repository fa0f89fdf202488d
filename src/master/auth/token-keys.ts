/**
 * Signs and verifies users' tokens: JWTs (RFC 7519) signed with Ed25519 (RFC 8037). The public key
 * suffices to check a token's claims. Only the replicated state shows whether it was revoked.
 */
import {
  createHash,
  createPrivateKey,
  createPublicKey,
  hkdfSync,
  type KeyObject,
  randomBytes,
} from "node:crypto";
import type { ClusterSecret } from "../../lib/config/cluster-secret.ts";
import type { User } from "../../rpc/protocol/users.ts";
import { tokenIssuer, verifyClaims } from "../../security/token-claims.ts";

/** Prepended to a 32-byte Ed25519 seed to form a PKCS #8 private key (RFC 8410, section 7). */
const pkcs8Prefix = Buffer.from("302e020100300506032b657004220420", "hex");

export class TokenKeys {
  readonly publicKey: KeyObject;
  readonly #privateKey: KeyObject;
  readonly #clusterName: string;

  constructor(secret: ClusterSecret, clusterName: string) {
    const seed = hkdfSync("sha256", secret, "", "weir user tokens", 32);
    const key = Buffer.concat([pkcs8Prefix, Buffer.from(seed)]);
    this.#privateKey = createPrivateKey({ key, format: "der", type: "pkcs8" });
    this.publicKey = createPublicKey(this.#privateKey);
    this.#clusterName = clusterName;
  }

  /** Returns a new token and the record to store. The expiry is rounded up to a second. */
  async sign({ name, ...claims }: User, untilMs: number) {
    const { SignJWT } = await import("jose/jwt/sign");
    const id = `${name}-${randomBytes(6).toString("hex")}`;
    const exp = Math.ceil(untilMs / 1000);
    const iss = tokenIssuer(this.#clusterName);
    const token = await new SignJWT({ ...claims, iss, sub: name, jti: id, exp })
      .setProtectedHeader({ alg: "EdDSA" })
      .sign(this.#privateKey);
    return { token, stored: { id, expiresAtMs: exp * 1000, hash: hashOf(token) } };
  }

  /** Checks signature and expiry. Returns the user's name. @throws WeirError `Unauthenticated` */
  async verify(token: string): Promise<string> {
    return (await verifyClaims(token, this.publicKey, this.#clusterName)).name;
  }
}

export function hashOf(token: string): string {
  return createHash("sha256").update(token).digest("base64url");
}

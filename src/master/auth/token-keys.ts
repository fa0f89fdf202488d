/**
 * Signs and verifies users' tokens: JWTs (RFC 7519) signed with Ed25519 (RFC 8037). The public key
 * suffices to check a token's claims. Only the replicated state shows whether it was revoked.
 *
 * Each token has a random part, and is valid only if the state has its hash. The cluster secret alone
 * therefore yields no token, and tokens can stay valid after their secret is retired.
 *
 * An S3 access key is stored as an encrypted token whose id is the access key id. The user gets
 * only a secret that is derived from the token. Gateways get the secret and the token.
 */
import {
  createHash,
  createHmac,
  createPrivateKey,
  createPublicKey,
  hkdfSync,
  randomBytes,
} from "node:crypto";
import type { User } from "../../rpc/protocol/users.ts";
import { tokenIssuer, verifyClaims, type PublicTokenKeys } from "../../security/token-claims.ts";
import { sealText } from "../../lib/encrypted-text.ts";
import { type Keyring, oncePerSecret } from "../../security/keyring.ts";
import { isAccessKeyId } from "../../security/principal.ts";
import type { PointReader } from "../metastore/types.ts";
import { revocationsOf } from "../state/access/revocations.ts";

/** Prepended to a 32-byte Ed25519 seed to form a PKCS #8 private key (RFC 8410, section 7). */
const pkcs8Prefix = Buffer.from("302e020100300506032b657004220420", "hex");

const privateKeyOf = oncePerSecret((secret) => {
  const seed = hkdfSync("sha256", secret, "", "weir user tokens", 32);
  const key = Buffer.concat([pkcs8Prefix, Buffer.from(seed)]);
  return createPrivateKey({ key, format: "der", type: "pkcs8" });
});

/** Returns the key that verifies the tokens of a secret, as PEM. */
export const publicTokenKey = oncePerSecret((secret) =>
  createPublicKey(privateKeyOf(secret)).export({ type: "spki", format: "pem" }),
);

export class TokenKeys {
  readonly #keyring: Keyring;
  readonly #clusterName: string;

  constructor(keyring: Keyring, clusterName: string) {
    this.#keyring = keyring;
    this.#clusterName = clusterName;
  }

  /**
   * Returns a token and the record to store. The expiry is rounded up to a second. With `isSealed`,
   * the record has the token too, encrypted with the cluster secret.
   */
  async sign(
    { name, ...claims }: User,
    untilMs: number,
    id = newTokenId(name),
    { isSealed = isAccessKeyId(id) } = {},
  ) {
    const { SignJWT } = await import("jose/jwt/sign");
    const exp = Math.ceil(untilMs / 1000);
    const iss = tokenIssuer(this.#clusterName);
    const nonce = randomBytes(16).toString("base64url");
    const token = await new SignJWT({ ...claims, iss, sub: name, jti: id, exp, nonce })
      .setProtectedHeader({ alg: "EdDSA" })
      .sign(privateKeyOf(this.#keyring.current));
    const sealed = isSealed ? sealText(this.#keyring.current, token, id) : undefined;
    return { token, stored: { id, expiresAtMs: exp * 1000, hash: hashOf(token), sealed } };
  }

  publicKeys(reader: PointReader): PublicTokenKeys {
    return {
      accepted: this.#keyring.accepted.map(publicTokenKey),
      retired: revocationsOf(reader)
        .flatMap(({ tokenKey }) => tokenKey ?? [])
        .reverse(),
    };
  }

  /** Checks signature and expiry. Returns the user's name. @throws WeirError `Unauthenticated` */
  async verify(reader: PointReader, token: string): Promise<string> {
    const { accepted, retired } = this.publicKeys(reader);
    // After a restart, this master may know of a retirement that it has not applied again yet.
    const all = new Set([...accepted, ...retired, ...this.#keyring.known.map(publicTokenKey)]);
    return (await verifyClaims(token, [...all], this.#clusterName)).user.name;
  }
}

/** Returns the secret of an S3 access key: 40 hex digits, which need no quoting anywhere. */
export function s3SecretOf(token: string): string {
  // The token must not be the key: HMAC replaces a long key with its hash, which the state shows.
  return createHmac("sha256", "weir s3 access keys").update(token).digest("hex").slice(0, 40);
}

export function newTokenId(userName: string): string {
  return `${userName}-${randomBytes(6).toString("hex")}`;
}

export function newAccessKeyId(userName: string): string {
  return `${userName}-S3${randomBytes(8).toString("hex")}`;
}

export function hashOf(token: string): string {
  return createHash("sha256").update(token).digest("base64url");
}

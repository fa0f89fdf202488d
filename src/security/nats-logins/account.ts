/**
 * Issues NATS logins (user JWTs).
 *
 * Each server has its own account, with one signing key per cluster secret, which is derived from
 * that secret and the server's name. A server gets only the public keys and trusts no others, so a
 * login that was shown to one server is useless at the rest.
 *
 * nats-server cannot change its operator or an account's identity without a restart, so neither
 * depends on a secret. The account's identity is a hash, for which nobody has a private key. The
 * operator's key is public. It grants nothing, because a server with the memory resolver and no
 * system account takes accounts only from its configuration file.
 *
 * The permissions refer to the subjects in blocks/messages.ts.
 *
 * Source: https://docs.nats.io/running-a-nats-service/nats_admin/security/jwt
 */
import { createHash, createPrivateKey, hkdfSync, randomBytes, sign } from "node:crypto";
import { encodeAccount, encodeOperator, encodeUser, type User } from "@nats-io/jwt";
import { type KeyPair, Prefix } from "@nats-io/nkeys";
import { decodeJwt } from "jose/jwt/decode";
import type { ClusterSecret } from "../../lib/config/cluster-secret.ts";
import type { LoopbackListener } from "../../lib/os/loopback-listener.ts";
import { publicNkey } from "./nkey.ts";

export interface NatsLogin {
  /** A random id that is part of the NATS subjects of this login's inboxes and streams. */
  readonly connectionId: string;
  /** A bearer JWT: send it only to a verified server. */
  readonly jwt: string;
  /** If set, the login is for this listener without TLS, and not valid at the public port. */
  readonly loopback?: LoopbackListener;
  /** Each connection attempt needs a new login, because the listener may have changed. */
  readonly isSingleUse?: true;
}

/**
 * The maximum number of NATS subscriptions per client. A client needs only one, and the limit is
 * low because the server sends a copy of each message for every matching subscription.
 */
const clientSubscriptions = 2;
const unlimited = -1;
/** The fixed bytes that precede the 32-byte seed in a PKCS #8 Ed25519 key (RFC 8410, section 7). */
const pkcs8Prefix = Buffer.from("302e020100300506032b657004220420", "hex");

interface AccountName {
  readonly clusterName: string;
  readonly server: string;
}

/** Returns the public material with which nats-server verifies logins. */
export async function natsTrust(
  of: AccountName,
  secrets: readonly ClusterSecret[],
  revokedCertificates: readonly string[] = [],
): Promise<{ operatorJwt: string; accountKey: string; accountJwt: string }> {
  const claims = {
    // Leave these unlimited for the account, because the nats-server configuration file limits
    // them. Limits that are omitted here, such as the one for leaf nodes, default to zero.
    limits: { conn: unlimited, subs: unlimited, data: unlimited, payload: unlimited },
    signing_keys: secrets.map((each) => signingKey(each, of).getPublicKey()).sort(),
    revocations: Object.fromEntries(revokedCertificates.map((id) => [userKey(id), endOfTime])),
  };
  const signer = deriveKey(of.clusterName, "weir nats operator 2", Prefix.Operator);
  const account = await encodeAccount(of.clusterName, accountKey(of), claims, { signer });
  return {
    operatorJwt: withoutIssueTime(await encodeOperator(of.clusterName, signer), signer),
    accountKey: accountKey(of),
    accountJwt: withoutIssueTime(account, signer),
  };
}

/** A revocation covers the logins issued before this time, in seconds since the Unix epoch. */
const endOfTime = 2 ** 36;

function accountKey({ clusterName, server }: AccountName): string {
  return hashedNkey(Prefix.Account, `${clusterName}/${server}`);
}

/** A client with a bearer JWT never signs anything, so its key is only a name for revocations. */
function userKey(id: string): string {
  return hashedNkey(Prefix.User, id);
}

function hashedNkey(prefix: Prefix, text: string): string {
  return publicNkey(prefix, createHash("sha256").update(text).digest());
}

function signingKey(secret: ClusterSecret, { server }: AccountName): KeyPair {
  return deriveKey(secret, `weir nats account 2 ${server}`, Prefix.Account);
}

export class NatsAccount {
  readonly #clusterName: string;
  readonly #accountKey: string;
  readonly #signer: KeyPair;
  readonly #certificateId: string | undefined;

  /** @param certificateId The certificate whose revocation ends the logins. */
  constructor(secret: ClusterSecret, of: AccountName, certificateId?: string) {
    this.#clusterName = of.clusterName;
    this.#accountKey = accountKey(of);
    this.#signer = signingKey(secret, of);
    this.#certificateId = certificateId;
  }

  /**
   * Issues a login that can only send on its own streams and receive in its own inboxes. Workers
   * use such logins too, at the servers of other workers.
   */
  clientLogin(name: string, expiresAtMs: number): Promise<NatsLogin> {
    const root = `weir.${this.#clusterName}`;
    return this.#login(name, { exp: Math.floor(expiresAtMs / 1000) }, (id) => ({
      pub: { allow: [`${root}.w.*.*.${id}.*`] },
      sub: { allow: [`${root}.r.${id}.*`] },
      subs: clientSubscriptions,
    }));
  }

  /** Issues the login with which a worker serves requests. Like its secret, it does not expire. */
  async workerLogin(name: string, loopback?: LoopbackListener): Promise<NatsLogin> {
    const root = `weir.${this.#clusterName}`;
    const login = await this.#login(name, {}, () => ({
      pub: { allow: [`${root}.r.*.*`] },
      sub: { allow: [`${root}.w.>`] },
      ...(loopback && { allowed_connection_types: ["WEBSOCKET"] }),
    }));
    return { ...login, ...(loopback && { loopback }) };
  }

  async #login(
    name: string,
    validity: { exp?: number },
    permissionsOf: (connectionId: string) => Partial<User>,
  ): Promise<NatsLogin> {
    const connectionId = randomBytes(16).toString("base64url");
    const key = userKey(this.#certificateId ?? connectionId);
    const options = { ...validity, signer: this.#signer };
    const user: Partial<User> = {
      allowed_connection_types: ["STANDARD"],
      ...permissionsOf(connectionId),
      bearer_token: true,
    };
    return { connectionId, jwt: await encodeUser(name, key, this.#accountKey, user, options) };
  }
}

/**
 * Signs a JWT again without the claims that depend on the time. nats-server refuses to reload its
 * configuration, and so its certificate, if the operator's JWT has changed.
 */
function withoutIssueTime(jwt: string, signer: KeyPair): string {
  const claims = JSON.stringify({ ...decodeJwt(jwt), iat: undefined, jti: undefined });
  const signed = `${jwt.split(".")[0]!}.${Buffer.from(claims).toString("base64url")}`;
  return `${signed}.${Buffer.from(signer.sign(Buffer.from(signed))).toString("base64url")}`;
}

/**
 * Derives a NATS signing key from the cluster secret. The key signs with node:crypto, because the
 * NATS library's pure JavaScript implementation would stall the event loop.
 */
function deriveKey(secret: ClusterSecret | string, purpose: string, prefix: Prefix): KeyPair {
  const seed = Buffer.from(hkdfSync("sha256", secret, "", purpose, 32));
  const der = Buffer.concat([pkcs8Prefix, seed]);
  const key = createPrivateKey({ key: der, format: "der", type: "pkcs8" });
  const publicKey = publicNkey(prefix, Buffer.from(key.export({ format: "jwk" }).x!, "base64url"));
  const signer: Partial<KeyPair> = {
    getPublicKey: () => publicKey,
    // The JWT library calls this only to check that the key can sign, so an empty result is enough.
    getPrivateKey: () => new Uint8Array(),
    sign: (input) => sign(undefined, input, key),
  };
  return signer as KeyPair;
}

/**
 * Block access tokens, modelled on those of HDFS. A master checks file permissions and signs a list
 * of block files with HMAC-SHA256. Workers share the key, so they verify tokens by themselves.
 */
import { createHmac, createSecretKey, hash, hkdfSync, timingSafeEqual } from "node:crypto";
import { fieldSince } from "../lib/codec/additions.ts";
import type { Clock } from "../lib/clock.ts";
import {
  appended,
  boolean,
  encode,
  type Infer,
  list,
  optional,
  pair,
  struct,
  text,
  unsigned,
  word,
} from "../lib/codec/schema.ts";
import type { ClusterSecret } from "../lib/config/cluster-secret.ts";
import type { Config } from "../lib/config/config.ts";
import { WeirError } from "../lib/errors.ts";
import { type InodeId, isDataSetId, type MountId, type WriteId } from "../lib/ids.ts";
import { type Keyring, oncePerSecret } from "./keyring.ts";
import { blockFileOfObject, objectId, sealedPartId, tagOfBlockFile } from "./object-ids.ts";
import { shifted, unmarked } from "./public-copies.ts";
import { rowProof, splitSealed } from "./sealed-rows.ts";

/** Access to one block file. Its write id and size identify the bytes of one file version. */
const grant = struct({
  inode: unsigned<InodeId>(),
  writeId: unsigned<WriteId>(),
  /**
   * The number of committed bytes in the block file. A read token allows access only below this
   * offset, and a write token only at or after it. In a `create` token, this is instead the number
   * of consecutive inode ids that the grant covers.
   */
  size: unsigned(),
  /** The `locationDigest` of the UFS object from which the block file may be loaded. */
  ufs: optional(text),
  /**
   * If set, a read must lie within one of these byte ranges [from, to) of the block file. They are
   * sorted and do not touch.
   */
  ranges: appended(list(pair(unsigned(), unsigned()))),
});
export type Grant = Infer<typeof grant>;

const claimFields = {
  /**
   * The permitted access. `write` is for a client with a write lease, and `rewrite` for a worker
   * that compacts a file. `create` allows only storing the data of new files under reserved inode
   * ids.
   */
  mode: word("read", "write", "rewrite", "create"),
  /** `CLUSTER/UID`, `CLUSTER/ROLE` or `CLUSTER/ROLE:UID`: who may renew it. Empty for a worker. */
  owner: text,
  grants: list(grant),
  /** Times are in milliseconds since the Unix epoch. */
  issuedAtMs: unsigned(),
  expiresAtMs: unsigned(),
  /** Also allows an explicit load, which evicts other data without passing admission. */
  mayLoad: appended(boolean),
  /**
   * The start of the latest leader term that the issuer knew. After a rollback of the masters, it
   * tells the old owner of a write id from the new one (rpc/protocol/cluster-history.ts).
   */
  termStartedMs: appended(unsigned()),
  /**
   * Allows reading all objects of this data set. The client fills in `grants`, which are not signed:
   * the id of each one proves it (object-ids.ts). Such a token is never extended.
   */
  dataSet: appended(unsigned<MountId>()),
};
/** A claim with `dataSet`: of its objects, only the public copies may be read (public-copies.ts). */
const isPublicOnly = fieldSince(18, boolean);
/**
 * A claim with `dataSet`: only the rows of a sealed index prove anything (sealed-rows.ts). A user could
 * otherwise send the digest of a guessed ETag, and learn from the response whether the guess is right.
 */
const isSealedOnly = fieldSince(18, boolean);
/** The signature also covers the `Origin`, which the token itself does not carry. */
const claims = struct({
  clusterId: text,
  restoredAt: unsigned(),
  claims: struct({ ...claimFields, isPublicOnly, isSealedOnly }),
});

/**
 * The cluster and the restore in which a token's ids have their meaning. A new cluster often has the
 * old one's secret. A client of the old one could otherwise read whatever now has the ids it remembers.
 */
type Origin = () =>
  | { readonly clusterId: string; readonly restoredAt?: number; readonly termStartedMs?: number }
  | undefined;

/** Keeps one read token valid until `expiresAtMs`. See `withExtension`. */
const extension = struct({ expiresAtMs: unsigned(), signature: text });
const extensionClaims = struct({ owner: text, expiresAtMs: unsigned() });

export const blockToken = struct({
  ...claimFields,
  signature: text,
  extension: appended(extension),
  isPublicOnly,
  isSealedOnly,
});
export type BlockToken = Infer<typeof blockToken>;

/**
 * Signs extensions until `expiresAtMs` for all read tokens of one owner, which masters would renew
 * without a further check. It must not be sent to workers: a NATS server could then extend every
 * token of that owner that it has ever seen.
 */
const extensionKey = struct({ expiresAtMs: unsigned(), key: text });
type ExtensionKey = Infer<typeof extensionKey>;

/** A renewed token. A read token comes with the key of its extension. */
export const tokenRenewal = struct({ token: blockToken, extensionKey: appended(extensionKey) });
export type TokenRenewal = Infer<typeof tokenRenewal>;

/** Returns a read token with an extension that is valid for no other token. */
export function withExtension(token: BlockToken, { expiresAtMs, key }: ExtensionKey) {
  const signature = createHmac("sha256", key).update(token.signature).digest("base64");
  return { ...token, extension: { expiresAtMs, signature } };
}

/**
 * Returns a 132-bit digest of a UFS location, so that long paths do not enlarge tokens. That of a public
 * copy is the object's own, from which a worker recomputes its id, followed by the time in its mark.
 * That of a sealed fingerprint begins with its proof.
 */
export function locationDigest(location: {
  readonly mountId: MountId;
  readonly path: string;
  readonly fingerprint: string;
}): string {
  const { mountId, path, fingerprint } = location;
  const plain = unmarked(fingerprint);
  if (plain !== undefined)
    return `${locationDigest({ mountId, path, fingerprint: plain.fingerprint })}@${plain.writtenSec}`;
  const sealed = splitSealed(fingerprint);
  if (sealed !== undefined) return `${sealed.proof}:${digestOf(mountId, path, sealed.unproven)}`;
  return digestOf(mountId, path, fingerprint);
}

/** The `locationDigest` of a fingerprint without a mark or a proof. */
export function digestOf(mountId: MountId, path: string, fingerprint: string): string {
  const text = `${mountId} ${path.length} ${path}${fingerprint}`;
  return hash("sha256", text, "base64").slice(0, 22);
}

/** Returns the token's grant for a block file, if it has one. Does not verify the token. */
export function grantFor(
  token: BlockToken,
  { inode, writeId }: Pick<Grant, "inode" | "writeId">,
): Grant | undefined {
  if (token.mode === "create") return undefined;
  return token.grants.find((each) => each.writeId === writeId && each.inode === inode);
}

/** Returns whether the token allows storing this new block file. Does not verify the token. */
export function allowsCreate(
  { mode, grants }: BlockToken,
  { inode, writeId }: Pick<Grant, "inode" | "writeId">,
): boolean {
  const covers = (each: Grant) =>
    each.writeId === writeId && inode >= each.inode && inode < each.inode + each.size;
  return mode === "create" && grants.some(covers);
}

type Rights = Pick<
  BlockToken,
  | "mode"
  | "owner"
  | "grants"
  | "mayLoad"
  | "termStartedMs"
  | "dataSet"
  | "isPublicOnly"
  | "isSealedOnly"
>;

/** Remembers the last signature, because consecutive checks usually concern the same token. */
function signer(secret: ClusterSecret, purpose: string) {
  const key = createSecretKey(Buffer.from(hkdfSync("sha256", secret, "", purpose, 32)));
  let last: { message: Buffer; signature: string } | undefined;
  return (message: Buffer): string => {
    if (last?.message.equals(message) !== true) {
      last = { message, signature: createHmac("sha256", key).update(message).digest("base64") };
    }
    return last.signature;
  };
}
const tokenSigner = oncePerSecret((secret) => signer(secret, "weir block tokens"));
const extensionSigner = oncePerSecret((secret) => signer(secret, "weir block token extensions"));

/** Returns the user in a token's `owner`. A certificate's own tokens name none. */
export function uidOfOwner(owner: string): number | undefined {
  const uid = /[/:](\d+)$/.exec(owner)?.[1];
  return uid === undefined ? undefined : Number(uid);
}

function extensionKeyOf(secret: ClusterSecret, owner: string, expiresAtMs: number): ExtensionKey {
  const key = extensionSigner(secret)(encode(extensionClaims, { owner, expiresAtMs }));
  return { expiresAtMs, key };
}

/** Signs and verifies block tokens. */
export class BlockTokens {
  readonly lifetimeMs: number;
  /** The key of object ids. Without it, no token for a data set is authentic. */
  objectKey: string | undefined;
  /** A token is checked at least twice: for its user, and for its rights. */
  readonly #signers = new WeakMap<BlockToken, ClusterSecret>();
  readonly #keyring: Keyring;
  readonly #origin: Origin;
  readonly #clock: Pick<Clock, "wallMs">;

  /** Returns undefined with `security.insecure`, where no tokens are used. */
  static of(
    { security }: Config,
    keyring: Keyring | undefined,
    clock: Clock,
    origin: Origin,
  ): BlockTokens | undefined {
    return security.insecure
      ? undefined
      : new BlockTokens(keyring!, security.blockTokenLifetimeMs, clock, origin);
  }

  constructor(keyring: Keyring, lifetimeMs: number, clock: Pick<Clock, "wallMs">, origin: Origin) {
    this.#origin = origin;
    this.lifetimeMs = lifetimeMs;
    this.#keyring = keyring;
    this.#clock = clock;
  }

  /** Signs a token that expires `lifetimeMs` from now. `issuedAtMs` defaults to now. */
  issue(rights: Rights, issuedAtMs?: number): BlockToken {
    return this.#issue(this.#keyring.current, rights, issuedAtMs);
  }

  #issue(secret: ClusterSecret, rights: Rights, issuedAtMs?: number): BlockToken {
    const { mode, owner, grants, mayLoad, termStartedMs = this.#origin()?.termStartedMs } = rights;
    const nowMs = Math.floor(this.#clock.wallMs());
    const expiresAtMs = nowMs + this.lifetimeMs;
    const token = {
      mode,
      owner,
      grants,
      issuedAtMs: issuedAtMs ?? nowMs,
      expiresAtMs,
      mayLoad,
      termStartedMs,
      dataSet: rights.dataSet,
      signature: "",
      ...(rights.isPublicOnly === true && { isPublicOnly: true }),
      ...(rights.isSealedOnly === true && { isSealedOnly: true }),
    };
    token.signature = this.#sign(token, secret);
    return token;
  }

  /**
   * Like `issue`, for rights that only `proof` vouches for. The token is signed with the same secret,
   * or a forger could exchange tokens during a rotation for ones that outlive the stolen secret.
   * @throws WeirError `Unauthenticated` if that secret is not accepted
   */
  reissue(proof: BlockToken, rights: Rights = proof, issuedAtMs?: number): BlockToken {
    const secret = this.#signerOf(proof);
    if (secret === undefined) {
      throw new WeirError(
        "Unauthenticated",
        "Cannot renew the block token: its secret was retired",
      );
    }
    return this.#issue(secret, rights, issuedAtMs);
  }

  /** Adds an extension of `lifetimeMs` from now. The caller must have authenticated the owner. */
  extend(token: BlockToken): TokenRenewal {
    const expiresAtMs = Math.floor(this.#clock.wallMs()) + this.lifetimeMs;
    const key = extensionKeyOf(this.#keyring.current, token.owner, expiresAtMs);
    return { token: withExtension(token, key), extensionKey: key };
  }

  #isExtended(token: BlockToken): boolean {
    if (token.mode !== "read" || token.extension === undefined) return false;
    if (token.dataSet !== undefined) return false;
    const { expiresAtMs, signature } = token.extension;
    if (expiresAtMs <= this.#clock.wallMs()) return false;
    const sign = (secret: ClusterSecret) =>
      withExtension(token, extensionKeyOf(secret, token.owner, expiresAtMs)).extension.signature;
    return this.#secretOf(signature, sign) !== undefined;
  }

  /** Returns whether this cluster signed the token, which may have expired. */
  isAuthentic(token: BlockToken): boolean {
    return this.#signerOf(token) !== undefined;
  }

  #signerOf(token: BlockToken): ClusterSecret | undefined {
    const known = this.#signers.get(token);
    if (known !== undefined && this.#keyring.accepted.includes(known)) return known;
    const signed = token.dataSet === undefined ? token : { ...token, grants: [] };
    const signer = this.#secretOf(token.signature, (secret) => this.#sign(signed, secret));
    if (signer !== undefined && signed !== token && !this.#hasOwnObjects(token)) return undefined;
    if (signer !== undefined) this.#signers.set(token, signer);
    return signer;
  }

  #hasOwnObjects(token: BlockToken): boolean {
    const [{ objectKey }, dataSet] = [this, token.dataSet!];
    if (objectKey === undefined) return false;
    return token.grants.every(({ size, ufs = "", ...copy }) => {
      const [digest = "", writtenSec] = ufs.split("@");
      const isPart = tagOfBlockFile(copy.inode) === 0;
      if (writtenSec === undefined && token.isPublicOnly === true && !isPart) return false;
      if (!isDataSetId(copy.writeId)) return false;
      const plain = writtenSec === undefined ? copy : shifted(copy, Number(writtenSec), -1);
      const [proof, proven] = digest.split(":");
      if (proven !== undefined)
        return proof === rowProof(objectKey, dataSet, { ...plain, size, ufs: proven });
      const hasId = (idOf: typeof objectId) => {
        const id = idOf(objectKey, dataSet, size, digest);
        const { inode, writeId } = blockFileOfObject(id, isPart ? undefined : dataSet);
        return inode === plain.inode && writeId === plain.writeId;
      };
      return (isPart && hasId(sealedPartId)) || (token.isSealedOnly !== true && hasId(objectId));
    });
  }

  #secretOf(signature: string, sign: (secret: ClusterSecret) => string): ClusterSecret | undefined {
    const given = Buffer.from(signature);
    return this.#keyring.accepted.find((secret) => {
      const expected = Buffer.from(sign(secret));
      return given.length === expected.length && timingSafeEqual(given, expected);
    });
  }

  /** Returns the token. @throws WeirError `Unauthenticated` if it is missing, forged or expired */
  verify(token: BlockToken | undefined): BlockToken {
    if (token === undefined) throw rejected("none was sent");
    if (!this.isAuthentic(token)) {
      throw rejected(
        "its signature is wrong, or from another cluster or restore. Hint: give masters and workers the same secret",
      );
    }
    if (token.expiresAtMs <= this.#clock.wallMs() && !this.#isExtended(token)) {
      throw rejected("it has expired. Hint: synchronize the clocks of masters and workers");
    }
    return token;
  }

  #sign(token: Infer<typeof claims>["claims"], secret: ClusterSecret): string {
    const { clusterId = "", restoredAt = 0 } = this.#origin() ?? {};
    return tokenSigner(secret)(encode(claims, { clusterId, restoredAt, claims: token }));
  }
}

function rejected(reason: string): WeirError {
  return new WeirError("Unauthenticated", `Cannot accept the block token: ${reason}`);
}

/** Users and their tokens. */
import {
  appended,
  boolean,
  type Infer,
  list,
  optional,
  struct,
  text,
  unsigned,
  word,
} from "../../lib/codec/schema.ts";
import { userRoles } from "../../security/principal.ts";

export const userFields = {
  name: text,
  role: word(...userRoles),
  uid: unsigned(),
  gid: unsigned(),
  /** Supplementary groups. */
  groups: list(unsigned()),
};
export const user = struct(userFields);
export type User = Infer<typeof user>;

/** `id` is the user's name, a hyphen and a random suffix. `expiresAtMs` is Unix time. */
const tokenFields = { id: text, expiresAtMs: unsigned() };
export const tokenInfo = struct(tokenFields);

/** Returns whether the tokens of one of these users are wrong for the other. */
export function differsBeyondGroups(a: User, b: User): boolean {
  return a.name !== b.name || a.role !== b.role || a.uid !== b.uid || a.gid !== b.gid;
}

/** The origin of a token from single sign-on. */
export const login = struct({
  flow: word("browser", "device"),
  issuer: text,
  subject: text,
  /** Unix time at which the provider last confirmed the user. */
  renewedAtMs: unsigned(),
  /** The provider's refresh token as a JWE, under a key that is derived from the Weir token. */
  refreshToken: optional(text),
});
export type Login = Infer<typeof login>;

/** Masters store only the SHA-256 hash of a token, so journals and backups do not reveal it. */
export const storedToken = struct({
  ...tokenFields,
  hash: text,
  /** For an S3 access key or a login with a refresh token: the token, encrypted with the cluster secret. */
  sealed: appended(text),
  login: appended(login),
});
export type StoredToken = Infer<typeof storedToken>;

export const userInfo = struct({ ...userFields, tokens: list(tokenInfo) });
export type UserInfo = Infer<typeof userInfo>;

/** The largest valid uid or gid. The kernel reserves 0xffffffff. */
export const maxId = 0xffff_fffe;

/** The terms on which `holdSession` renews a session. */
export const sessionHold = struct({
  user: text,
  /** The SHA-256 hash of the hold key. */
  keyHash: text,
  graceMs: unsigned(),
  /** Cluster time at which the key last renewed the session. */
  usedAtMs: appended(unsigned()),
  /** `addedAt` of the user's account. */
  userAddedAt: appended(unsigned()),
  /** The token that opened the session, or that sent its last keep-alive. */
  token: appended(tokenInfo),
  /** That token had been revoked when the key last renewed the session. */
  isRevoked: appended(boolean),
});

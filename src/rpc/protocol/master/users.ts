/** The master's RPC methods for users and their tokens. */
import {
  appended,
  boolean,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import { method } from "../../tcp/method.ts";
import { userIds } from "../namespace.ts";
import { userFields, userInfo } from "../users.ts";
import { nothing, optionalCaller } from "./fields.ts";

export const userMethods = {
  /** Describes the credential of this connection. Only a token has `user` and `tokenId`. */
  whoami: method(
    "whoami",
    nothing,
    struct({
      kind: word("certificate", "token", "insecure"),
      name: text,
      role: text,
      expiresAtMs: appended(unsigned()),
      tokenId: appended(text),
      user: appended(struct(userIds)),
    }),
  ),
  /** Lets a follower have the leader renew a token from single sign-on, if that is due. */
  renewToken: method("renewToken", struct({ token: text }), nothing),
  /** Lists one page of users in the order of their names. */
  users: method(
    "users",
    struct({ after: optional(name), caller: optionalCaller }),
    struct({ users: list(userInfo), more: boolean }),
  ),
  createToken: method(
    "createToken",
    struct({ name: text, ttlMs: unsigned(), caller: optionalCaller }),
    struct({ id: text, token: text, expiresAtMs: unsigned() }),
  ),
  createS3Key: method(
    "createS3Key",
    struct({ name: text, ttlMs: unsigned(), caller: optionalCaller }),
    struct({ accessKeyId: text, secretAccessKey: text, expiresAtMs: unsigned() }),
  ),
  /** Gives a gateway the secret of a valid S3 access key, and a token for its user's files. */
  findS3Key: method(
    "findS3Key",
    struct({ id: text }),
    struct({ key: optional(struct({ user: struct(userFields), secret: text, token: text })) }),
  ),
  /** Returns the public keys (PEM) that verify users' tokens. Needs no leader. */
  tokenKey: method("tokenKey", nothing, struct({ accepted: list(text), retired: list(text) })),
  /** Checks a token for a worker or gateway. Returns the user, or fails with `Unauthenticated`. */
  verifyToken: method(
    "verifyToken",
    struct({ token: text }),
    struct({ ...userFields, tokenId: text, expiresAtMs: unsigned() }),
  ),
};

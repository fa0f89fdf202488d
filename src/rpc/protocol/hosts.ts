/** Joined hosts and join tokens, and the master's RPC methods for them. */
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
import { hostRoles } from "../../security/joining/join-token.ts";
import { method } from "../tcp/method.ts";
import { nothing, optionalCaller } from "./master/fields.ts";

const role = word(...hostRoles);

const joinTokenFields = {
  id: text,
  roles: list(role),
  /** Unix time. */
  expiresAtMs: unsigned(),
  isRevoked: boolean,
};
export const storedJoinToken = struct({ ...joinTokenFields, hash: text });
export type StoredJoinToken = Infer<typeof storedJoinToken>;
export const storedJoinTokens = list(storedJoinToken);

/** A certificate of a host. Renewal keeps the key, and so the `certificateId`. */
export const hostKey = struct({ role, id: text });

export const joinedHost = struct({
  name: text,
  /** The address that the host has reported. It grants nothing. */
  address: text,
  keys: list(hostKey),
  /** The revision of the shared files that the host has applied, and renewed its certificates for. */
  revision: unsigned(),
});
export type JoinedHost = Infer<typeof joinedHost>;

/** `SharedFiles`. */
const sharedFiles = struct({
  revision: unsigned(),
  ca: text,
  issuerId: text,
  settings: text,
  secret: appended(text),
  signer: appended(text),
  nextSigner: appended(text),
  retiredSecrets: appended(text),
});

const masters = list(struct({ name: text, host: text, rpcPort: unsigned(), raftPort: unsigned() }));

/** Exchanges a join token for certificates. It needs no other credential, and can be repeated. */
export const joinCluster = method(
  "joinCluster",
  struct({
    token: struct({ id: text, secret: text }),
    name: text,
    address: text,
    /** Further host names and addresses for a gateway's certificate. */
    aliases: list(text),
    /** A PKCS #10 request (PEM) for each role. */
    requests: list(struct({ role, request: text })),
    /** A request with a key that the host already has. It proves the right to a taken name. */
    proof: optional(text),
    /** The cluster that the host has joined before. */
    clusterId: optional(text),
  }),
  /** The certificates are in the order of the requests. */
  struct({ clusterId: text, certificates: list(text), files: sharedFiles, masters }),
);

export const hostMethods = {
  createJoinToken: method(
    "createJoinToken",
    struct({ roles: list(role), ttlMs: unsigned(), caller: optionalCaller }),
    struct({ id: text, token: text, expiresAtMs: unsigned(), masters }),
  ),
  joinTokens: method(
    "joinTokens",
    struct({ caller: optionalCaller }),
    struct({ tokens: list(struct(joinTokenFields)) }),
  ),
  revokeJoinToken: method("revokeJoinToken", struct({ id: text, caller: optionalCaller }), nothing),
  /** Lists one page of hosts in the order of their names. `revision` is that of the leader's files. */
  hosts: method(
    "hosts",
    struct({ after: optional(text), caller: optionalCaller }),
    struct({ hosts: list(joinedHost), more: boolean, revision: unsigned() }),
  ),
  /**
   * Revokes a host's certificates and frees its name. Its master must have left the Raft group. Forgets
   * its worker if that has stopped and no data is lost with it.
   */
  removeHost: method("removeHost", struct({ name: text, caller: optionalCaller }), nothing),
  /**
   * Returns what a joined host must follow. `files` is absent unless it is newer than `revision`.
   * `keyIds` and `address` are those recorded for the host. Leader only.
   */
  pollHost: method(
    "pollHost",
    /** `isSettled`: the host has renewed its certificates as that revision requires. */
    struct({ revision: unsigned(), isSettled: boolean }),
    struct({
      files: optional(sharedFiles),
      masters,
      keyIds: list(text),
      revoked: list(text),
      address: appended(text),
    }),
  ),
  /** Returns this master's shared files to another one, if they are newer. Needs no leader. */
  sharedFiles: method(
    "sharedFiles",
    struct({ revision: unsigned() }),
    struct({ files: optional(sharedFiles) }),
  ),
  /** Renews the certificate of this connection, with the same key, role and names. */
  renewCertificate: method(
    "renewCertificate",
    struct({ certificate: text, address: text }),
    struct({ certificate: text }),
  ),
};

/** The authenticated party at the other end of a connection. */
import { WeirError } from "../lib/errors.ts";

/** Roles that a certificate can carry. */
export const certificateRoles = ["master", "worker", "mount", "gateway", "admin", "nats"] as const;
export type CertificateRole = (typeof certificateRoles)[number];

/** Roles that a user's token can carry. A `notifier` may only send bucket notifications. */
export const userRoles = ["admin", "user", "read-only", "notifier"] as const;
export type UserRole = (typeof userRoles)[number];

export type Principal =
  | {
      readonly kind: "certificate";
      readonly role: CertificateRole;
      readonly name: string;
      /** The `certificateId`. */
      readonly id: string;
      /** Expiry in milliseconds since the Unix epoch. */
      readonly expiresAtMs: number;
    }
  | {
      readonly kind: "token";
      readonly role: UserRole;
      /** The user's name. */
      readonly name: string;
      readonly expiresAtMs: number;
      readonly tokenId: string;
      readonly uid: number;
      readonly gid: number;
      readonly groups: readonly number[];
    }
  /** Any peer of a server that runs with `security.insecure`. It may do everything. */
  | { readonly kind: "insecure"; readonly role: "admin"; readonly name: "anonymous" };

export type TokenPrincipal = Extract<Principal, { kind: "token" }>;

/** Returns the name of the user that a token or S3 access key with this id belongs to. */
export function userNameOf(tokenId: string): string {
  return tokenId.slice(0, tokenId.lastIndexOf("-"));
}

/**
 * Returns whether `id` has the form of an S3 access key id. The id of an ordinary token cannot have
 * this form, because only hex digits follow its last hyphen.
 */
export function isAccessKeyId(id: string): boolean {
  return /^[\w.-]{1,64}-S3[0-9a-f]{16}$/.test(id);
}

/** Starts the names of the users that single sign-on creates. Only their groups can change. */
export const signOnPrefix = "sso.";

/**
 * Returns whether the principal is a gateway that acts for the holder of an S3 access key. Any
 * gateway can obtain a key's token, so that token must never allow more than the role `gateway`.
 */
export function isAccessKey(principal: Principal): boolean {
  return principal.kind === "token" && isAccessKeyId(principal.tokenId);
}

/**
 * Returns whether two principals are the same token-authenticated user. Only then may one token
 * replace the other on renewal.
 */
export function isSameUser(a: Principal, b: Principal): boolean {
  if (a.kind !== "token" || b.kind !== "token") return false;
  if (isAccessKey(a) !== isAccessKey(b)) return false;
  return a.name === b.name && a.uid === b.uid && a.role === b.role;
}

/** Returns the error for an unusable token. `reason` completes "the token …". */
export function refusedToken(reason: string): WeirError {
  return new WeirError(
    "Unauthenticated",
    `Cannot authenticate: the token ${reason}. Hint: an admin can issue a new one with ` +
      "weir token create; put it in WEIR_TOKEN or security.tokenFile. If it came in a weir.yaml, ask " +
      "for a new one (weir cert issue client). With single sign-on, run weir login",
  );
}

export const insecurePrincipal = { kind: "insecure", role: "admin", name: "anonymous" } as const;

/**
 * Returns whether the principal has one of the roles. An S3 access key has the role `gateway`.
 * Always true if security is disabled.
 */
export function hasRole(principal: Principal, ...roles: Principal["role"][]): boolean {
  if (isAccessKey(principal)) return roles.includes("gateway");
  return principal.kind === "insecure" || roles.includes(principal.role);
}

/**
 * Returns the principal if it is a token user without the admin role, otherwise undefined. Servers
 * must not trust anything that such a user claims in a request.
 */
export function ordinaryUserOf(principal: Principal): TokenPrincipal | undefined {
  return principal.kind === "token" && principal.role !== "admin" ? principal : undefined;
}

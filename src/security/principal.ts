/** The authenticated party at the other end of a connection. */

/** Roles that a certificate can carry. */
export const certificateRoles = ["master", "worker", "mount", "gateway", "admin", "nats"] as const;
export type CertificateRole = (typeof certificateRoles)[number];

/** Roles that a user's token can carry. */
export const userRoles = ["admin", "user", "read-only"] as const;
export type UserRole = (typeof userRoles)[number];

export type Principal =
  | {
      readonly kind: "certificate";
      readonly role: CertificateRole;
      readonly name: string;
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

export const insecurePrincipal: Principal = { kind: "insecure", role: "admin", name: "anonymous" };

/** Returns whether the principal has one of the roles. Without security, everyone has them all. */
export function hasRole(principal: Principal, ...roles: Principal["role"][]): boolean {
  return principal.kind === "insecure" || roles.includes(principal.role);
}

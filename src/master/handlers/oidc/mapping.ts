/**
 * Maps a provider's claims to a user.
 *
 * Invariants
 * 1. Only the issuer and the subject identify a person. The name is a label, and its prefix keeps
 *    it apart from the users that admins, `weir start` and the operator create.
 * 2. No claim yields a reserved id, and only a rule yields the role `admin`.
 */
import { createHash } from "node:crypto";
import type { SecurityConfig } from "../../../lib/config/config.ts";
import { WeirError } from "../../../lib/errors.ts";
import { maxId, type User } from "../../../rpc/protocol/users.ts";
import { signOnPrefix, userRoles } from "../../../security/principal.ts";

export type Claims = Readonly<Record<string, unknown>> & { readonly sub: string };

/** Derived ids are in [2^30, 2^31), above local accounts and within a signed 32-bit integer. */
const firstDerivedId = 2 ** 30;

/** Returns a claim. An email address or phone number counts only if it is verified. */
export function claimOf(claims: Claims, name: string): unknown {
  const needsProof = name === "email" || name === "phone_number";
  if (needsProof && claims[`${name}_verified`] !== true) return undefined;
  const below = (value: unknown, key: string) =>
    typeof value === "object" && value !== null && Object.hasOwn(value, key)
      ? (value as Claims)[key]
      : undefined;
  return below(claims, name) ?? name.split(".").reduce(below, claims);
}

/**
 * Returns the user that the claims describe. Its name leaves room for a uid as a suffix.
 * @param own The ids of the masters' process.
 * @throws WeirError `Unauthenticated`
 */
export function userOfClaims(
  claims: Claims,
  security: SecurityConfig,
  own: Pick<User, "uid" | "gid">,
): User {
  const { oidc } = security;
  const rules = oidc.rules.filter(({ claim, value }) =>
    [claimOf(claims, claim)].flat().includes(value),
  );
  const role =
    userRoles.find((each) => rules.some(({ role }) => role === each)) ?? oidc.defaultRole;
  if (role === "none") {
    throw denial(claims, "no rule grants a role. Hint: an admin can extend security.oidc.rules");
  }
  const hash = createHash("sha256").update(`${oidc.issuer} ${claims.sub}`).digest();
  const idOf = (claim: string | undefined) => {
    if (claim === undefined) return firstDerivedId + (hash.readUInt32BE() % firstDerivedId);
    const value = claimOf(claims, claim);
    const id = typeof value === "string" && /^\d+$/.test(value) ? Number(value) : value;
    if (typeof id === "number" && Number.isInteger(id) && id >= oidc.minId && id <= maxId)
      return id;
    throw denial(claims, `expected an id of at least ${oidc.minId} in the claim "${claim}"`);
  };
  const [uid, gid] = [idOf(oidc.uidClaim), idOf(oidc.gidClaim)];
  const groups = [...new Set(rules.flatMap((rule) => rule.groups))].sort((a, b) => a - b);
  if ([own.uid, security.anonymousUid, ...security.superusers].includes(uid)) {
    throw denial(claims, `uid ${uid} is reserved`);
  }
  const reservedGids = [own.gid, security.anonymousGid, security.supergroup];
  const reserved = [gid, ...groups].find((each) => reservedGids.includes(each));
  if (reserved !== undefined) throw denial(claims, `gid ${reserved} is reserved`);
  const label = [oidc.nameClaim, "email"]
    .map((name) => claimOf(claims, name))
    .find((each) => typeof each === "string");
  const name = `${signOnPrefix}${(label || claims.sub).replace(/[^\w.]/g, "_").slice(0, 48)}`;
  return { name, role, uid, gid, groups };
}

export function denial({ sub }: Claims, reason: string): WeirError {
  const operation = `Cannot sign in the subject ${JSON.stringify(sub)}`;
  return new WeirError("Unauthenticated", `${operation}: ${reason}`);
}

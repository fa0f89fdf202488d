/**
 * Join tokens, whose text is `weir1.ID.SECRET.PIN`. The pin is the `certificateId` of the cluster's
 * CA. The secret is random, and masters store only its hash, so neither the cluster secret nor a
 * backup reveals or creates a token.
 */
import { hash, randomBytes } from "node:crypto";
import { WeirError } from "../../lib/errors.ts";

/** The roles that a host can obtain by joining, the most privileged first. */
export const hostRoles = ["master", "worker", "gateway", "mount", "admin"] as const;
export type HostRole = (typeof hostRoles)[number];

/** Host names follow the rule for the names of masters. */
export const hostNamePattern = /^[a-z0-9-]{1,32}$/;

export interface JoinToken {
  readonly id: string;
  readonly secret: string;
  readonly pin: string;
}

export function newJoinToken(pin: string): JoinToken {
  return { id: randomBytes(4).toString("hex"), secret: randomBytes(16).toString("hex"), pin };
}

export function joinTokenText({ id, secret, pin }: JoinToken): string {
  return `weir1.${id}.${secret}.${pin}`;
}

/** @throws WeirError `InvalidArgument`, without quoting the text */
export function parseJoinToken(text: string): JoinToken {
  const match = /^weir1\.([0-9a-f]{8})\.([0-9a-f]{32})\.([0-9a-f]{32})$/.exec(text.trim());
  if (match !== null) return { id: match[1]!, secret: match[2]!, pin: match[3]! };
  throw new WeirError(
    "InvalidArgument",
    'Cannot join: the token is malformed, expected 80 characters that start with "weir1.". ' +
      "Hint: copy all of it from the output of weir join-token create",
  );
}

export function hashOfSecret({ secret }: Pick<JoinToken, "secret">): string {
  return hash("sha256", secret);
}

/**
 * Checks users' tokens against the replicated state, which shows whether they were revoked.
 *
 * Invariant: a user from single sign-on has access only while the provider confirms a login. That
 * includes the tokens and S3 keys that an admin has created for the user, and a local user to whom
 * `security.oidc.localUsers` maps a subject.
 */
import { decodeJwt } from "jose/jwt/decode";
import { toWeirError, WeirError } from "../../../lib/errors.ts";
import type { StoredToken, User } from "../../../rpc/protocol/users.ts";
import {
  isAccessKeyId,
  refusedToken,
  type TokenPrincipal,
  userNameOf,
} from "../../../security/principal.ts";
import { type MasterParts, readBarrier } from "../context.ts";
import type { PointReader } from "../../metastore/types.ts";
import { accountOf } from "../../state/access/users.ts";
import type { Account } from "../../state/core/model.ts";
import { hashOf, type TokenKeys, s3SecretOf } from "../../auth/token-keys.ts";
import type { CallContext } from "../../../rpc/tcp/calls.ts";
import { openWithAny } from "../../../lib/encrypted-text.ts";

interface TokenRecord {
  readonly account: Account;
  readonly stored: StoredToken;
}

/** The texts of the tokens from single sign-on that connections use. A renewal needs them. */
const loginTokens = new WeakMap<TokenPrincipal, string>();

/**
 * Verifies a token and returns the user that it authenticates.
 * @throws WeirError `Unauthenticated`; `Unavailable` if this master does not know the token and
 *   cannot reach the leader to catch up. `Unauthenticated` has the outcome `unknown` if a later
 *   renewal may make the token valid again.
 */
export async function verifyToken(
  parts: MasterParts,
  token: string,
  signal: AbortSignal,
): Promise<TokenPrincipal> {
  const name = await requireTokenKeys(parts).verify(parts.metastore, token);
  const found = recordOfToken(parts.metastore, token);
  if (found !== undefined) await renewIfDue(parts, found, token);
  const known = holderOf(parts, name, token);
  if (known !== undefined) return known;
  // The token may be so new that this master has not applied its creation yet. Catch up with the
  // leader before rejecting it.
  await readBarrier(parts, "linearizable", { signal }).catch((cause: unknown) => {
    const { message } = toWeirError(cause, "Cannot check the token");
    throw new WeirError("Unavailable", message, { cause, outcome: "unknown" });
  });
  const holder = holderOf(parts, name, token);
  if (holder === undefined) throw refusedToken("was revoked, or its user was removed");
  return holder;
}

/**
 * Returns an S3 access key, or undefined if it is unknown, revoked or expired, or if the provider no
 * longer confirms its user.
 */
export async function findS3Key(
  parts: MasterParts,
  id: string,
): Promise<{ user: User; secret: string; token: string } | undefined> {
  // Serve only S3 access keys. Ordinary tokens are stored in the same way, so without this check a
  // gateway could obtain an admin's token by asking for its id.
  if (!isAccessKeyId(id)) return undefined;
  const before = recordWithId(parts.metastore, id);
  if (before === undefined || before.stored.expiresAtMs <= parts.clock.wallMs()) return undefined;
  await renewIfDue(parts, before, undefined);
  const found = recordWithId(parts.metastore, id);
  if (found === undefined || isUnconfirmed(parts, found)) return undefined;
  const token = unseal(parts, found.stored);
  // The key is invalid if the cluster secret was lost and replaced.
  if (token === undefined) return undefined;
  return { user: found.account.user, secret: s3SecretOf(token), token };
}

function recordWithId(reader: PointReader, id: string): TokenRecord | undefined {
  const account = accountOf(reader, userNameOf(id));
  const stored = account?.tokens.find((each) => each.id === id);
  return account && stored && { account, stored };
}

function unseal({ keyring }: MasterParts, { id, sealed }: StoredToken): string | undefined {
  return openWithAny(keyring?.known ?? [], sealed ?? "", id);
}

/** Returns the logins that can confirm a token, most recently renewed first. Undefined if it needs none. */
function loginsBehind({ clock, config }: MasterParts, { account, stored }: TokenRecord) {
  if (stored.login !== undefined) return [stored];
  const { issuer, localUsers } = config.security.oidc;
  const isMapped = issuer !== undefined && Object.values(localUsers).includes(account.user.name);
  if (account.subject === undefined && !isMapped) return undefined;
  return account.tokens
    .filter(({ login, expiresAtMs }) => login !== undefined && expiresAtMs > clock.wallMs())
    .sort((a, b) => b.login!.renewedAtMs - a.login!.renewedAtMs);
}

function isUnconfirmed(parts: MasterParts, record: TokenRecord): boolean {
  return loginsBehind(parts, record)?.every((login) => isOverdue(parts, login)) === true;
}

/**
 * Renews the login that confirms a token, if that is due. Never rejects. When the provider has
 * removed a user, each of the user's logins must be refused before an S3 key ends.
 */
async function renewIfDue(parts: MasterParts, record: TokenRecord, token: string | undefined) {
  for (const login of loginsBehind(parts, record) ?? []) {
    if (!isDue(parts, login)) {
      if (isOverdue(parts, login)) continue;
      return;
    }
    const text = login === record.stored ? token : unseal(parts, login);
    if (text === undefined) continue;
    await parts.renewToken(text);
    if (recordWithId(parts.metastore, login.id) !== undefined) return;
  }
}

export function isRevoked(reader: PointReader, { name, tokenId }: TokenPrincipal): boolean {
  return accountOf(reader, name)?.tokens.some(({ id }) => id === tokenId) !== true;
}

/**
 * Returns whether a connection must authenticate again, because its token has ended or its user's
 * groups have changed. Also renews a token from single sign-on in the background.
 */
export function isOutdated(parts: MasterParts, principal: TokenPrincipal): boolean {
  const account = accountOf(parts.metastore, principal.name);
  const stored = account?.tokens.find(({ id }) => id === principal.tokenId);
  if (account === undefined || stored === undefined) return true;
  if (isUnconfirmed(parts, { account, stored })) return true;
  void renewIfDue(parts, { account, stored }, loginTokens.get(principal));
  return account.subject !== undefined && account.user.groups.join() !== principal.groups.join();
}

/** Returns whether a token from single sign-on should be renewed now. */
export function isDue({ clock, config }: MasterParts, { login }: StoredToken): boolean {
  if (login?.refreshToken === undefined) return false;
  // A renewal time in the future comes from a wrong clock, and must not suspend the checks.
  return Math.abs(clock.wallMs() - login.renewedAtMs) >= config.security.oidc.renewIntervalMs;
}

function isOverdue({ clock, config }: MasterParts, { login }: StoredToken): boolean {
  if (login === undefined) return false;
  return clock.wallMs() - login.renewedAtMs >= config.security.oidc.tokenLifetimeMs;
}

/** Finds a token by its hash, even if it has expired. */
export function recordOfToken(reader: PointReader, token: string) {
  let name: unknown;
  try {
    name = decodeJwt(token).sub;
  } catch {
    return undefined;
  }
  const account = typeof name === "string" ? accountOf(reader, name) : undefined;
  const hash = hashOf(token);
  const stored = account?.tokens.find((each) => each.hash === hash);
  return account && stored && { account, stored };
}

/**
 * Runs a handler. After a read on a follower, checks the token again, because the follower may have
 * applied its revocation only while the read waited for the read index.
 */
export function unlessRevoked(
  parts: MasterParts,
  request: object,
  { principal }: CallContext,
  run: () => unknown,
): unknown {
  const isFollowerRead = "consistency" in request && parts.leading() === undefined;
  if (principal.kind !== "token" || !isFollowerRead) return run();
  return (async () => run())().finally(() => {
    if (isRevoked(parts.metastore, principal)) throw refusedToken("was revoked");
  });
}

export function requireTokenKeys({ tokenKeys }: MasterParts): TokenKeys {
  if (tokenKeys !== undefined) return tokenKeys;
  throw new WeirError("NotSupported", "Cannot use tokens: the cluster has security.insecure set");
}

function holderOf(parts: MasterParts, name: string, token: string): TokenPrincipal | undefined {
  const found = recordOfToken(parts.metastore, token);
  if (found?.account.user.name !== name) return undefined;
  const { account, stored } = found;
  if (isUnconfirmed(parts, found)) {
    const what = stored.login === undefined ? "a login of the token's user" : "the token";
    throw new WeirError(
      "Unauthenticated",
      `Cannot authenticate: the identity provider has not renewed ${what}. ` +
        "Hint: try again later, or run weir login",
      { outcome: "unknown" },
    );
  }
  const { id: tokenId, expiresAtMs } = stored;
  const principal = { kind: "token", ...account.user, tokenId, expiresAtMs } as const;
  if (stored.login !== undefined) loginTokens.set(principal, token);
  return principal;
}

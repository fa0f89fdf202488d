/**
 * Issues and renews the tokens of single sign-on. As with Hadoop's delegation tokens, a renewal
 * extends the token's record, and its text stays the same. Clients therefore need no logic for it,
 * and any number of processes can share a token.
 *
 * Invariants
 * 1. Only the leader uses a refresh token, one request at a time. A provider that rotates refresh
 *    tokens ends the login if it sees one twice.
 * 2. A refresh token is stored encrypted with the Weir token, and that with the cluster secret. The
 *    use of an S3 key can thus renew its user's login (../access/tokens.ts).
 * 3. Only a denial revokes a token. After any other failure, a later renewal can succeed.
 */
import { hkdfSync } from "node:crypto";
import { timeoutSignal, waitAtMost } from "../../../lib/clock.ts";
import { hasCode, undefinedOn } from "../../../lib/errors.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import { differsBeyondGroups, type Login, type User } from "../../../rpc/protocol/users.ts";
import { type MasterParts, readBarrier } from "../context.ts";
import type { LeaderLink } from "../../runtime/leader-link.ts";
import { execute } from "../../runtime/leader-loop.ts";
import { accountOf } from "../../state/access/users.ts";
import { allAccounts } from "../../auth/accounts.ts";
import type { Account } from "../../state/core/model.ts";
import { isDue, recordOfToken, requireTokenKeys } from "../access/tokens.ts";
import { type Claims, denial, userOfClaims } from "./mapping.ts";
import { type Grant, Provider } from "./provider.ts";

const timeoutMs = 60_000;
/** How long a slow provider may delay the use of a token. It is below a worker's timeout. */
const renewalWaitMs = 4000;
const longestRetryPauseMs = 10_000;

export class Logins {
  readonly provider: Provider;
  readonly #parts: MasterParts;
  readonly #leader: LeaderLink;
  /** The running and the recent renewals, by token. */
  readonly #renewals = new Map<string, Promise<void>>();
  /** Logins are added one at a time, so that two new users cannot take the same uid. */
  #adding: Promise<unknown> = Promise.resolve();

  constructor(parts: MasterParts, leader: LeaderLink) {
    this.provider = new Provider(parts.config.security.oidc);
    this.#parts = parts;
    this.#leader = leader;
  }

  /**
   * Returns a new token for a grant, and creates or updates its user.
   * @throws WeirError `Unauthenticated` if the claims do not map to a user
   */
  async add(grant: Grant, flow: Login["flow"]) {
    const claims = await this.provider.claimsOf(grant);
    const added = this.#adding.then(() => this.#add(claims, grant.refresh_token, flow));
    this.#adding = added.catch(() => undefined);
    return added;
  }

  /** Starts a renewal unless one is running or recent, and waits briefly for it. Never rejects. */
  renew(token: string): Promise<void> {
    const known = this.#renewals.get(token);
    if (known !== undefined) return known;
    const { config, logger, metastore } = this.#parts;
    const pauseMs = Math.min(longestRetryPauseMs, config.security.oidc.renewIntervalMs / 4);
    const tokenId = recordOfToken(metastore, token)?.stored.id;
    const renewal = this.#renewAtLeader(token)
      .catch((error: unknown) =>
        logger.warn({ tokenId, error: String(error) }, "token not renewed"),
      )
      .finally(() => setTimeout(() => this.#renewals.delete(token), pauseMs).unref());
    const wait = waitAtMost(renewalWaitMs, renewal, this.#parts.clock);
    this.#renewals.set(token, wait);
    return wait;
  }

  /** Revokes a token if it comes from single sign-on. */
  async end(token: string): Promise<void> {
    const stored = recordOfToken(this.#parts.metastore, token)?.stored;
    if (stored?.login === undefined) return;
    await this.#execute({ kind: "revokeToken", id: stored.id }).catch(undefinedOn("NotFound"));
  }

  async #add(claims: Claims, refreshToken: string | undefined, flow: Login["flow"]) {
    const { config, clock, metastore } = this.#parts;
    const { issuer, tokenLifetimeMs, maxLifetimeMs, uidClaim, gidClaim } = config.security.oidc;
    await this.#catchUp();
    const local = this.#localUser(claims);
    const subject = local === undefined ? `${issuer} ${claims.sub}` : undefined;
    const user = local ?? (await this.#ownUser(claims, subject!));
    const isNewUser = accountOf(metastore, user.name) === undefined;
    const isRenewable = flow === "device" && refreshToken !== undefined;
    const nowMs = Math.floor(clock.wallMs());
    const untilMs = nowMs + Math.min(maxLifetimeMs, isRenewable ? Infinity : tokenLifetimeMs);
    const isSealed = refreshToken !== undefined;
    const keys = requireTokenKeys(this.#parts);
    const { token, stored } = await keys.sign(user, untilMs, undefined, { isSealed });
    const login = {
      flow,
      issuer: issuer!,
      subject: claims.sub,
      renewedAtMs: nowMs,
      refreshToken: refreshToken && (await encrypt(refreshToken, token)),
    };
    const derivedGid = gidClaim === undefined ? user.gid : undefined;
    const derivedId = uidClaim === undefined ? user.uid : derivedGid;
    await this.#execute({
      kind: "addLogin",
      user,
      subject,
      token: { ...stored, login },
      nowMs,
      derivedId,
    });
    return { token, id: stored.id, user, subject: claims.sub, isRenewable, isNewUser };
  }

  /** Returns the user that `security.oidc.localUsers` names for the subject, if any. */
  #localUser(claims: Claims): User | undefined {
    const { localUsers } = this.#parts.config.security.oidc;
    if (!Object.hasOwn(localUsers, claims.sub)) return undefined;
    const name = localUsers[claims.sub]!;
    const found = accountOf(this.#parts.metastore, name);
    if (found !== undefined && found.subject === undefined) return found.user;
    throw denial(claims, `there is no local user "${name}". Hint: see weir user add`);
  }

  #mappedUser(claims: Claims): User {
    const own = { uid: process.geteuid?.() ?? 0, gid: process.getegid?.() ?? 0 };
    return userOfClaims(claims, this.#parts.config.security, own);
  }

  /** Maps the claims, and finds the name of the subject's account or a free one. */
  async #ownUser(claims: Claims, subject: string): Promise<User> {
    const user = this.#mappedUser(claims);
    const named = accountOf(this.#parts.metastore, user.name);
    let isUidTaken = false;
    // There is no index by subject or uid, because only new and renamed users need a scan.
    for await (const each of named?.subject === subject
      ? [named]
      : allAccounts(this.#parts.metastore)) {
      const { name, uid } = each.user;
      isUidTaken ||= uid === user.uid;
      if (each.subject !== subject) continue;
      if (uid === user.uid) return { ...user, name };
      throw denial(claims, `its uid has changed. Hint: an admin can run weir user rm ${name}`);
    }
    if (isUidTaken) {
      const hint = "Hint: an admin can map the subject in security.oidc.localUsers";
      throw denial(claims, `uid ${user.uid} belongs to another user. ${hint}`);
    }
    return named === undefined ? user : { ...user, name: `${user.name}-${user.uid}` };
  }

  async #renewAtLeader(token: string): Promise<void> {
    if (this.#parts.leading() === undefined) {
      await this.#leader.client().call(masterApi.renewToken, { token }, { deadlineMs: timeoutMs });
      return this.#catchUp();
    }
    await this.#catchUp();
    // A deposed leader could not store the next refresh token.
    if (this.#parts.leading() === undefined) return;
    await this.#refresh(token).catch(async (error: unknown) => {
      if (hasCode(error, "Unauthenticated")) await this.end(token);
      throw error;
    });
  }

  async #refresh(token: string): Promise<void> {
    const { config, clock, metastore } = this.#parts;
    const found = recordOfToken(metastore, token);
    if (found === undefined || !isDue(this.#parts, found.stored)) return;
    const { id } = found.stored;
    let login = found.stored.login!;
    if (login.issuer !== config.security.oidc.issuer) return this.end(token);
    const refreshToken = await decrypt(login.refreshToken!, token);
    const grant = await this.provider.refresh(refreshToken);
    if ((grant.refresh_token ?? refreshToken) !== refreshToken) {
      // Store it before anything else can fail, because the previous one is used up.
      login = { ...login, refreshToken: await encrypt(grant.refresh_token!, token) };
      await this.#execute({ kind: "updateLogin", id, login });
    }
    const claims = await this.provider.claimsOf(grant, login.subject);
    const user = await this.#confirmedUser(claims, found.account, id);
    login = { ...login, renewedAtMs: Math.floor(clock.wallMs()) };
    await this.#execute({ kind: "updateLogin", id, login, groups: user.groups });
  }

  /** Returns the account's user with the current groups. Throws a denial if more has changed. */
  async #confirmedUser(claims: Claims, { user: before, subject }: Account, id: string) {
    try {
      const user =
        this.#localUser(claims) ?? (subject && { ...this.#mappedUser(claims), name: before.name });
      if (user && !differsBeyondGroups(user, before)) return user;
      throw denial(claims, "its role or ids have changed");
    } catch (error) {
      // The other tokens have the former role too, and the user need never sign in again.
      if (subject !== undefined && hasCode(error, "Unauthenticated")) {
        await this.#execute({ kind: "revokeAllTokens", id });
      }
      throw error;
    }
  }

  async #catchUp(): Promise<void> {
    await readBarrier(this.#parts, "linearizable", {
      signal: timeoutSignal(timeoutMs, this.#parts.clock),
    });
  }

  async #execute(command: Command): Promise<void> {
    const signal = timeoutSignal(timeoutMs, this.#parts.clock);
    await execute(this.#parts.proposer, command, "Cannot store the login", signal);
  }
}

function keyOf(token: string): Uint8Array {
  return new Uint8Array(hkdfSync("sha256", token, "", "weir-refresh-token", 32));
}

async function encrypt(text: string, token: string): Promise<string> {
  const { CompactEncrypt } = await import("jose/jwe/compact/encrypt");
  const header = { alg: "dir", enc: "A256GCM" };
  return new CompactEncrypt(Buffer.from(text)).setProtectedHeader(header).encrypt(keyOf(token));
}

async function decrypt(encrypted: string, token: string): Promise<string> {
  const { compactDecrypt } = await import("jose/jwe/compact/decrypt");
  return Buffer.from((await compactDecrypt(encrypted, keyOf(token))).plaintext).toString();
}

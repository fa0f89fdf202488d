/**
 * Authenticates bearer tokens before a client is created for them. The signature is checked with
 * the masters' public key, so a forged token costs the masters nothing, and a genuine one is
 * recognized without a quorum. Only the masters know whether a token was revoked.
 */
import { LRUCache } from "lru-cache";
import { type Clock, systemClock, waitAtMost } from "../lib/clock.ts";
import type { Config } from "../lib/config/config.ts";
import { hasCode, undefinedOn, WeirError } from "../lib/errors.ts";
import type { MasterConnection } from "../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../rpc/protocol/master-api.ts";
import type { RpcClient } from "../rpc/tcp/client.ts";
import { isRemote } from "../rpc/tcp/wire.ts";
import type { TokenPrincipal } from "../security/principal.ts";
import { verifyClaims, type PublicTokenKeys } from "../security/token-claims.ts";
import type { QuorumWatch } from "./quorum-watch.ts";
import { SharedMap } from "./shared-map.ts";

/** How long a successful signature check is cached. */
const recheckMs = 1000;
/** How long a request for the cluster's health waits for the revocation check. */
const healthCheckMs = 1000;
const masterTimeoutMs = 10_000;
const maxRemembered = 4096;

export class TokenVerifier {
  readonly #masters: MasterConnection;
  readonly #quorum: QuorumWatch;
  readonly #clusterName: string;
  readonly #accepted: LRUCache<string, TokenPrincipal>;
  /** Tokens that the masters have rejected for good, each with the error's message. */
  readonly #revoked: SharedMap;
  /** Tokens that are refused only until the identity provider renews them. */
  readonly #lapsed = new LRUCache<string, WeirError>({ max: maxRemembered });
  /** For each token, the running revocation check and the one that is waiting for it. */
  readonly #checks = new Map<string, { readonly running: Promise<void>; next?: Promise<void> }>();
  /**
   * Tokens that the masters have accepted at least once, and that are therefore not forged. Each has
   * its user's latest groups, which single sign-on changes without a new token.
   */
  readonly #confirmed = new LRUCache<string, readonly number[]>({ max: maxRemembered });
  #keys: PublicTokenKeys | undefined;
  /** The masters that have sent their keys since these last changed. */
  #asked = new WeakSet<RpcClient>();
  #keyLoad: Promise<void> | undefined;

  constructor(
    masters: MasterConnection,
    quorum: QuorumWatch,
    config: Config,
    clock: Pick<Clock, "monotonicMs"> = systemClock,
    revoked = new SharedMap(),
  ) {
    this.#revoked = revoked;
    const perf = { now: () => clock.monotonicMs() };
    this.#accepted = new LRUCache({ max: maxRemembered, ttl: recheckMs, perf });
    this.#masters = masters;
    this.#quorum = quorum;
    this.#clusterName = config.clusterName;
    if (config.security.insecure) return;
    // Fetch the public keys again after a step of a rotation, and after an outage, since the masters
    // may have restarted with another cluster secret.
    const forget = () => (this.#asked = new WeakSet());
    quorum.on("change", forget);
    masters.credentials?.revocations.onChange(() => {
      forget();
      this.#keyLoad = this.#loadKeys(masters.leader);
    });
    quorum.on("contact", (master) => {
      // A follower may lag, so the leader has the last word.
      const isBetter = this.#keys === undefined || master === masters.leader;
      if (isBetter && !this.#asked.has(master)) this.#keyLoad ??= this.#loadKeys(master);
    });
  }

  /**
   * Returns the token's user.
   * @param asksLeader The request itself will present the token to an up-to-date master.
   * @param needsQuorum Waits for a running election or a slow leader, so that the revocation check
   *   is not skipped.
   * @throws WeirError `Unauthenticated`; `Unavailable` if no master has answered since the start,
   *   or if a needed quorum is lost
   */
  async verify(
    token: string,
    { asksLeader = false, needsQuorum = false } = {},
  ): Promise<TokenPrincipal> {
    let user = this.#accepted.get(token);
    const isRecent = user !== undefined;
    if (user === undefined) {
      user = await this.#authenticate(token);
      this.#accepted.set(token, user);
    }
    // Skip the revocation check only if the leader will see the token anyway, or has already
    // rejected it. A request served from the gateway's cache never reaches the masters.
    const known = this.#refusalOf(token);
    // A refusal with an unknown outcome lasts only until the identity provider renews the token.
    const needsCheck = known ? known.outcome === "unknown" : !(asksLeader && isRecent);
    if (needsCheck && needsQuorum) {
      if (this.#quorum.state !== "present") await this.#quorum.require();
      await this.#checkRevocation(token);
    } else if (needsCheck && this.#quorum.state === "present") {
      await waitAtMost(healthCheckMs, this.#checkRevocation(token)).catch(() => undefined);
    }
    const refusal = this.#refusalOf(token);
    if (refusal !== undefined) throw refusal;
    return { ...user, groups: this.#confirmed.get(token) ?? user.groups };
  }

  #refusalOf(token: string): WeirError | undefined {
    const message = this.#revoked.get(token);
    if (message === undefined) return this.#lapsed.get(token);
    return new WeirError("Unauthenticated", message, { outcome: "notApplied" });
  }

  async #authenticate(token: string): Promise<TokenPrincipal> {
    const check = async () => {
      const { accepted, retired } = await this.#publicKeys();
      const { user, key } = await verifyClaims(token, [...accepted, ...retired], this.#clusterName);
      return { user, isRetired: retired.includes(key) };
    };
    const loading = this.#keyLoad;
    const { user, isRetired } = await check().catch(async (error: unknown) => {
      if (loading === undefined) throw error;
      // The token may be signed with a secret that has just become active.
      await loading;
      return check();
    });
    if (isRetired && !this.#confirmed.has(token) && this.#refusalOf(token) === undefined) {
      await this.#quorum.require();
      await this.#checkRevocation(token);
    }
    return user;
  }

  /**
   * Asks the masters whether a token was revoked. Concurrent requests share a check, but never one
   * that was sent before they arrived: its answer could predate a revocation.
   */
  #checkRevocation(token: string): Promise<void> {
    const check = this.#checks.get(token);
    if (check !== undefined) {
      const again = () => this.#checkRevocation(token);
      return (check.next ??= check.running.then(again, again));
    }
    const running = this.#askMasters(token).finally(() => this.#checks.delete(token));
    this.#checks.set(token, { running });
    return running;
  }

  async #askMasters(token: string): Promise<void> {
    const options = { deadlineMs: this.#quorum.maxWaitMs, idempotent: true };
    const answer = this.#masters.call(masterApi.verifyToken, { token }, options);
    await this.#quorum.unlessLost(answer).then(
      ({ groups }) => {
        this.#confirmed.set(token, groups);
        this.#lapsed.delete(token);
      },
      (error: unknown) => {
        if (!hasCode(error, "Unauthenticated") || !isRemote(error)) throw error;
        if (error.outcome === "unknown") this.#lapsed.set(token, error);
        else this.#revoked.set(token, error.message);
      },
    );
  }

  async #publicKeys(): Promise<PublicTokenKeys> {
    if (this.#keys === undefined) {
      await this.#quorum.require().catch(undefinedOn("Unavailable"));
      await this.#keyLoad;
    }
    if (this.#keys !== undefined) return this.#keys;
    throw new WeirError(
      "Unavailable",
      "Cannot check the token: no master has answered since this gateway started. " +
        "Hint: run weir doctor",
    );
  }

  async #loadKeys(master: RpcClient): Promise<void> {
    const asked = this.#asked;
    const response = await master
      .call(masterApi.tokenKey, {}, { deadlineMs: masterTimeoutMs })
      .catch(() => undefined);
    this.#keyLoad = undefined;
    if (response === undefined) return;
    this.#keys = response;
    asked.add(master);
  }
}
